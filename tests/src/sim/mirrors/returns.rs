//! Scenarios in which a copy returns without writes that DRBD's metadata says it has. Each panics if
//! an invariant is violated.

use std::time::Duration;

use shoal_core::mirror;
use shoal_proto::v1::{MirrorDisk, MirrorState, VolumeProtection};

use super::Simulation;
use super::availability::MAX_PAUSE;
use super::world::Fault;

/// How long the service writes after a snapshot.
const SNAPSHOT_AGE: Duration = Duration::from_secs(5);
const REBOOT_DURATION: Duration = Duration::from_secs(5);

/// The way in which a copy loses writes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Loss {
    /// The standby loses its power before a resync has been flushed.
    CutInResync,
    /// The standby boots from a snapshot.
    StandbyDisk,
    /// The primary boots from a snapshot.
    PrimaryDisk,
    /// Both nodes lose their power, and the standby boots from a snapshot.
    StandbyDiskInBlackout,
    /// Both nodes lose their power, and the primary boots from a snapshot.
    PrimaryDiskInBlackout,
    /// The standby continues from a snapshot that includes its memory.
    StandbyMemory,
    /// The primary continues from a snapshot that includes its memory.
    PrimaryMemory,
}

impl Loss {
    const ALL: [Self; 7] = [
        Self::CutInResync,
        Self::StandbyDisk,
        Self::PrimaryDisk,
        Self::StandbyDiskInBlackout,
        Self::PrimaryDiskInBlackout,
        Self::StandbyMemory,
        Self::PrimaryMemory,
    ];
}

/// Suffers each [`Loss`] in turn.
pub fn every_loss(seed: u64) {
    let mut sim = Simulation::protected(seed);
    for loss in Loss::ALL {
        sim.suffer(loss);
    }
}

/// Boots a primary that has run alone from an earlier snapshot. Neither copy has every write, so the
/// service waits until the operator adopts one of them.
pub fn reverted_last_copy(seed: u64) {
    for adopts_primary in [true, false] {
        let mut sim = Simulation::protected(seed);
        let (primary, standby) = sim.roles();
        let snapshot = sim.snapshot(primary);
        sim.fail(standby, Fault::PowerCut);
        sim.run_for(MAX_PAUSE);

        sim.boot_from(&snapshot, REBOOT_DURATION);
        sim.world.repair(standby, Fault::PowerCut);
        sim.expect_outage();
        sim.expect_protection(VolumeProtection::Waiting);

        sim.adopt(if adopts_primary { primary } else { standby });
        sim.heal();
    }
}

/// Fails the primary's disk at the end of a resync, and cuts the standby's power before its flush.
/// DRBD takes the standby's copy for the newer one, so the service waits for the operator.
pub fn unflushed_successor(seed: u64) {
    let mut sim = Simulation::protected(seed);
    let (primary, standby) = sim.roles();
    sim.begin_unflushed_resync(standby);
    sim.fail(standby, Fault::AgentCrash);
    sim.run_for(REBOOT_DURATION);

    sim.fail(primary, Fault::DiskFailure);
    sim.run_for(REBOOT_DURATION);
    sim.fail(standby, Fault::PowerCut);
    sim.run_for(MAX_PAUSE);
    sim.world.repair_all();
    sim.expect_outage();
    sim.expect_protection(VolumeProtection::Waiting);

    sim.adopt(primary);
    sim.run_for(MAX_PAUSE);
    sim.verify();
    sim.heal();
}

/// Cuts the power of both nodes just after an admission, and boots the primary from a snapshot of the
/// resync. The record does not know a later epoch of that node, so only its position shows that.
pub fn snapshot_from_resync(seed: u64) {
    let mut sim = Simulation::protected(seed);
    let (primary, standby) = sim.roles();
    sim.begin_unflushed_resync(standby);
    let snapshot = sim.snapshot(primary);
    sim.world.write_rate = 100;
    sim.run_until("the admission", |sim| sim.mirror().state() == MirrorState::Protected);

    sim.boot_from(&snapshot, REBOOT_DURATION);
    sim.world.inject(standby, Fault::PowerCut, REBOOT_DURATION);
    sim.expect_outage();
    sim.expect_protection(VolumeProtection::Waiting);
    sim.adopt(standby);
    sim.heal();
}

/// Continues the primary from a snapshot while the standby cannot report. The primary runs alone,
/// but the standby keeps the lost writes until the operator has chosen.
pub fn unnoticed_resume(seed: u64) {
    let mut sim = Simulation::protected(seed);
    let (primary, standby) = sim.roles();
    sim.fail(standby, Fault::SessionCut);
    sim.revert_memory(primary, Duration::ZERO);
    sim.keep_writing(MAX_PAUSE, MAX_PAUSE);

    sim.world.repair_all();
    sim.run_until("the question", |sim| mirror::awaits_choice(sim.volume()));
    sim.keep_writing(MAX_PAUSE, MAX_PAUSE);
    sim.expect_protection(VolumeProtection::Degraded);
    sim.choose(primary);
    sim.heal();
}

impl Simulation {
    /// Causes `loss`, and waits for protection. The service stops writing, which would hide the loss.
    fn suffer(&mut self, loss: Loss) {
        let (primary, standby) = self.roles();
        match loss {
            Loss::CutInResync => {
                self.begin_unflushed_resync(standby);
                self.world.inject(standby, Fault::PowerCut, REBOOT_DURATION);
            }
            Loss::StandbyDisk => self.revert_disk(standby),
            Loss::PrimaryDisk => self.revert_disk(primary),
            Loss::StandbyDiskInBlackout => {
                self.revert_disk(standby);
                self.world.inject(primary, Fault::PowerCut, REBOOT_DURATION);
            }
            Loss::PrimaryDiskInBlackout => {
                self.revert_disk(primary);
                self.world.inject(standby, Fault::PowerCut, REBOOT_DURATION);
            }
            Loss::StandbyMemory => self.revert_memory(standby, MAX_PAUSE),
            Loss::PrimaryMemory => {
                self.revert_memory(primary, Duration::ZERO);
                self.run_until("the failover", |sim| sim.primary() == standby);
            }
        }

        self.world.write_rate = 0;
        self.run_for(REBOOT_DURATION);
        self.heal();
        self.world.write_rate = 100;
    }

    fn begin_unflushed_resync(&mut self, standby: usize) {
        self.fail(standby, Fault::Partition);
        self.run_for(MAX_PAUSE);
        self.world.write_rate = 0;
        self.world.repair(standby, Fault::Partition);

        self.run_until("the resync", |sim| {
            let resource = &sim.resources[0].drbd;
            resource.disk(standby) == MirrorDisk::Inconsistent && resource.is_unflushed(standby)
        });
    }

    /// Boots `host` from a snapshot of the present epoch. An older one would be a question.
    fn revert_disk(&mut self, host: usize) {
        self.run_for(SNAPSHOT_AGE);
        let snapshot = self.snapshot(host);
        self.run_for(SNAPSHOT_AGE);
        self.boot_from(&snapshot, REBOOT_DURATION);
    }

    /// Continues `host` from a snapshot after `downtime`.
    fn revert_memory(&mut self, host: usize, downtime: Duration) {
        // A snapshot from the middle of a transition would also need the agent's memory.
        self.run_for(SNAPSHOT_AGE);
        let snapshot = self.snapshot(host);
        self.run_for(SNAPSHOT_AGE);

        self.world.inject(host, Fault::Pause, downtime);
        self.run_for(downtime);
        self.resume_from(&snapshot);
        self.run_for(MAX_PAUSE);
    }
}
