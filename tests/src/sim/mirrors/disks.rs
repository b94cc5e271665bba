//! Scenarios with a disk that stalls, cannot be read, or returns wrong data. Each panics if an
//! invariant is violated.

use std::time::Duration;

use shoal_core::mirror;
use shoal_proto::v1::{MirrorState, MirrorVerificationResult, VolumeProtection};

use super::Simulation;
use super::availability::{MAX_FAILOVER, MAX_PAUSE, MAX_STALL};
use super::ledger::COLD_BLOCK;
use super::world::Fault;

/// Long enough for several retries of a failed resync.
const RETRY_DURATION: Duration = Duration::from_secs(120);

/// Stalls the primary's disk until the service runs on the standby.
pub fn stalled_primary(seed: u64) {
    let mut sim = Simulation::protected(seed);
    let (primary, standby) = sim.roles();
    sim.fail(primary, Fault::Stall);
    sim.keep_writing(MAX_STALL + MAX_PAUSE, MAX_STALL);
    sim.world.require(sim.primary() == standby, "the service stayed on the stalled disk");
    sim.heal();
}

/// Fails the primary's disk while only the second volume of a group has its standby, so that neither
/// node has every write. Each volume continues on its newer copy, and the group gathers by itself.
pub fn failed_disk_of_partly_protected_group(seed: u64) {
    // Only an odd seed has a second volume.
    let mut sim = Simulation::protected(seed | 1);
    let primary = sim.primary();
    sim.grow();
    sim.run_until("the exclusion", |sim| sim.mirror().state() == MirrorState::Standalone);

    sim.fail(primary, Fault::DiskFailure);
    sim.run_for(MAX_PAUSE);
    sim.world.repair_all();
    sim.run_until("the split", |sim| sim.store.volumes().any(|own| own.node != sim.volume().node));
    sim.heal();
}

/// Lets a resync read a bad sector of the primary. That looks like a failed write, which only the
/// incomplete standby has, so the service waits for the operator. No further resync begins until the
/// operator asks for it.
pub fn bad_sector(seed: u64) {
    let mut sim = Simulation::protected(seed);
    let (primary, standby) = sim.roles();
    sim.resources[0].drbd.set_bad_sector(primary, true);
    sim.world.inject(standby, Fault::PowerCut, MAX_PAUSE);
    sim.run_until("the question", |sim| mirror::awaits_adoption(&sim.store, sim.volume()));
    sim.expect_protection(VolumeProtection::Waiting);

    sim.adopt(primary);
    sim.run_until("the service", |sim| sim.pause().is_zero());
    sim.keep_writing(RETRY_DURATION, MAX_PAUSE);
    sim.world.require(sim.mirror().primary_unreadable, "the record does not blame the primary");
    sim.expect_protection(VolumeProtection::Degraded);

    sim.resources[0].drbd.set_bad_sector(primary, false);
    sim.verify();
    sim.heal();
}

/// Lets a comparison read a bad sector of the standby, which then creates its copy again.
pub fn unreadable_standby(seed: u64) {
    let mut sim = Simulation::protected(seed);
    let (primary, standby) = sim.roles();
    sim.resources[0].drbd.set_bad_sector(standby, true);
    sim.survive(Fault::PowerCut, false, MAX_PAUSE);
    sim.world.require(sim.roles() == (primary, standby), "the roles have changed");
}

/// Finds a difference between copies that have kept their roles.
pub fn difference(seed: u64) {
    expect_choice(|| Simulation::protected(seed));
}

/// Finds a difference after a switch.
pub fn difference_after_switch(seed: u64) {
    expect_choice(|| {
        let mut sim = Simulation::protected(seed);
        let (_, standby) = sim.roles();
        sim.move_to(standby);
        sim.run_until("the move", |sim| sim.is_healthy() && sim.primary() == standby);
        sim
    });
}

/// Damages each copy in turn. Neither copy is overwritten until the operator chooses one.
fn expect_choice(protected: impl Fn() -> Simulation) {
    for chooses_primary in [true, false] {
        let mut sim = protected();
        let (primary, standby) = sim.roles();
        let (chosen, other) = if chooses_primary { (primary, standby) } else { (standby, primary) };
        sim.resources[0].drbd.damage(other);
        let contents = |sim: &Simulation| {
            [chosen, other].map(|host| sim.resources[0].drbd.block(host, COLD_BLOCK))
        };
        let before = contents(&sim);
        sim.verify();
        sim.run_until("the difference", |sim| mirror::awaits_choice(sim.volume()));

        // Only a connected standby has every write, and can be chosen.
        if chooses_primary {
            sim.world.inject(standby, Fault::PowerCut, MAX_PAUSE);
        }
        sim.keep_writing(2 * MAX_FAILOVER, MAX_PAUSE);
        sim.world.require(contents(&sim) == before, "a copy was overwritten");
        sim.expect_protection(VolumeProtection::Degraded);

        sim.choose(chosen);
        sim.expect_repair(before[0]);
    }
}

impl Simulation {
    fn expect_repair(&mut self, intact: u16) {
        self.heal();
        let is_intact = self.resources[0].drbd.block(self.primary(), COLD_BLOCK) == intact;
        self.world.require(is_intact, "the damaged copy has overwritten the other");

        let result = self.mirror().verification.as_ref().map(|last| last.result());
        let is_recorded = result == Some(MirrorVerificationResult::Repaired);
        self.world.require(is_recorded, format_args!("unexpected result {result:?}"));
    }
}
