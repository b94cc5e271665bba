//! Random, overlapping faults and commands.

use std::ops::ControlFlow::{self, Break, Continue};
use std::time::Duration;

use shoal_core::mirror;
use shoal_core::store::Volume;
use shoal_proto::v1::{MirrorDisk, MirrorState, NodeAvailability, StoreSnapshot};

use super::availability::{MAX_FAILOVER, MAX_PAUSE};
use super::ledger::COLD_BLOCK;
use super::snapshot::Snapshot;
use super::world::Fault;
use super::{HOSTS, Simulation, TICK, roles};

/// Number of bursts of faults. The cluster must heal after each.
const ROUNDS: usize = 3;
const ROUND_DURATION: Duration = Duration::from_secs(60);
/// How long faults interrupt the creation of the volumes.
const CREATION_DURATION: Duration = Duration::from_secs(10);
/// Number of commands with which the operator may help the cluster to heal.
const MAX_COMMANDS: usize = 6;

/// An event that destroys information. A round has only one kind, because a second could destroy the
/// evidence of the first.
#[derive(Clone, Copy)]
enum Accident {
    ClusterRestore,
    DiskRevert,
    MemoryRevert,
    SilentDamage,
}

/// The earlier states that an accident can bring back.
struct Archive {
    backup: StoreSnapshot,
    snapshots: Vec<Snapshot>,
}

/// Runs the scenario that `seed` determines.
///
/// # Panics
///
/// Panics if an invariant is violated, or the volumes do not become protected again.
pub fn run(seed: u64) {
    let mut sim = Simulation::deployed(seed);

    sim.world.interruption_rate = sim.world.pick(&[0, 15]);
    sim.run_for(CREATION_DURATION);
    sim.world.repair_all();
    sim.run_until("the first write", |sim| sim.pause().is_zero() || sim.needs_operator());

    let mut archive = Archive { backup: sim.store.snapshot(), snapshots: Vec::new() };
    if sim.needs_operator() && sim.heal_with_operator(&mut archive).is_break() {
        return;
    }
    for _ in 0..ROUNDS {
        sim.run_round(&mut archive);
        (0..HOSTS).for_each(|host| sim.set_availability(host, NodeAvailability::Active));
        if sim.heal_with_operator(&mut archive).is_break() {
            return;
        }
    }

    // Nothing that the faults have left behind may weaken the guarantee.
    sim.world.write_rate = 100;
    sim.run_for(2 * ROUND_DURATION);
    sim.heal();
    let (fault, is_primary) = (sim.world.pick(&Fault::ALL), sim.world.rng.chance(70));
    sim.survive(fault, is_primary, MAX_FAILOVER + 2 * TICK);
}

impl Simulation {
    fn run_round(&mut self, archive: &mut Archive) {
        use Accident::{ClusterRestore, DiskRevert, MemoryRevert, SilentDamage};
        // A low rate lets long transitions finish, and a high rate makes faults overlap.
        let rate = self.world.pick(&[1, 2, 4]);
        self.world.interruption_rate = self.world.pick(&[0, 2, 8]);
        // Every write flushes the disks, and replaces a block that a copy may have lost.
        self.world.write_rate = self.world.pick(&[100, 100, 20, 2]);
        let mut accident = Some(self.world.pick(&[
            ClusterRestore,
            DiskRevert,
            DiskRevert,
            MemoryRevert,
            SilentDamage,
        ]));

        let end = self.world.now + ROUND_DURATION;
        while self.world.now < end {
            let is_in_transition = self.world.now <= self.last_transition + 2 * TICK;
            if self.world.rng.chance(if is_in_transition { 4 * rate } else { rate }) {
                self.disturb(&mut accident, archive);
            }
            self.step();
        }
    }

    fn disturb(&mut self, accident: &mut Option<Accident>, archive: &mut Archive) {
        let any = self.world.rng.below(HOSTS as u64) as usize;
        let (primary, standby) =
            (self.primary(), self.volume().standby().map_or(any, super::host_of));
        let host = self.world.pick(&[primary, primary, standby, standby, any]);
        archive.snapshots.push(self.snapshot(host));

        match accident {
            Some(Accident::DiskRevert) if self.revert_any(&archive.snapshots) => *accident = None,
            Some(Accident::MemoryRevert) if self.resume_any(&archive.snapshots) => *accident = None,
            Some(Accident::SilentDamage) if self.world.rng.chance(30) => {
                self.world.log(format_args!("host-{host}: a block is damaged"));
                self.resources[0].drbd.damage(host);
                self.verify();
                *accident = None;
            }
            _ => {}
        }

        let may_restore = matches!(accident, Some(Accident::ClusterRestore));
        match self.world.rng.below(if self.has_leader { 50 } else { 28 }) {
            0..28 => self.world.inject_random(host),
            28..32 => self.move_to(standby),
            32 => self.set_availability(host, NodeAvailability::Drain),
            33 => self.set_availability(host, NodeAvailability::Active),
            34 => self.grow(),
            35..37 => self.move_to(any),
            37 => archive.backup = self.store.snapshot(),
            38..41 if may_restore => self.restore(archive.backup.clone()),
            41 => self.has_leader = false,
            42..44 => self.agents[host].begin_shutdown(&mut self.world),
            44 => self.verify(),
            45 => self.repair_filesystems(),
            _ => self.repeat_old_report(),
        }
    }

    /// Boots a host from one of the `snapshots`, unless that leaves no evidence. Returns whether it did.
    fn revert_any(&mut self, snapshots: &[Snapshot]) -> bool {
        let noticeable: Vec<_> =
            snapshots.iter().filter(|snapshot| self.would_notice_boot(snapshot)).collect();
        if noticeable.is_empty() || self.world.rng.chance(50) {
            return false;
        }

        let (snapshot, downtime) = (self.world.pick(&noticeable), self.world.random_duration());
        self.boot_from(snapshot, downtime);
        if self.world.rng.chance(30) {
            let (primary, standby) = self.roles();
            self.world.inject(primary, Fault::PowerCut, downtime);
            self.world.inject(standby, Fault::PowerCut, downtime);
        }
        true
    }

    /// Continues the primary from one of the `snapshots`, unless that leaves no evidence. Returns
    /// whether it did.
    fn resume_any(&mut self, snapshots: &[Snapshot]) -> bool {
        let snapshot = snapshots.iter().find(|snapshot| self.would_notice_resume(snapshot));
        snapshot.map(|snapshot| self.resume_from(snapshot)).is_some()
    }

    /// Delivers a report from an earlier epoch again. The node's present report follows.
    fn repeat_old_report(&mut self) {
        let index = self.world.rng.below(self.old_reports.len() as u64) as usize;
        let Some((host, old)) = self.old_reports.get(index).cloned() else { return };
        let mut inventory = self.agents[host].status.inventory.clone();
        for (id, report) in old.mirrors.into_iter().filter(|(_, report)| report.roles.is_none()) {
            if inventory.mirrors.get(&id).is_some_and(|present| present.epoch > report.epoch) {
                self.world.log(format_args!("host-{host} repeats epoch {}", report.epoch));
                inventory.mirrors.insert(id, report);
            }
        }
        self.ingest(host, inventory);
        self.agents[host].has_news = true;
    }

    /// Ends all faults. The operator acts only on the questions that the product asks. Breaks if the
    /// accidents have left no consistent copy, so that only a backup could help.
    fn heal_with_operator(&mut self, archive: &mut Archive) -> ControlFlow<()> {
        self.step();
        self.world.repair_all();
        for _ in 0..MAX_COMMANDS {
            self.run_until("protection", |sim| sim.is_healthy() || sim.needs_operator());
            // Reports from before the repair may still be on their way.
            self.run_for(MAX_PAUSE);

            if let Some(volume) = self.awaiting_adoption().cloned() {
                self.adopt_best_copy(&volume)?;
                self.run_for(MAX_PAUSE);
                *archive = Archive { backup: self.store.snapshot(), snapshots: Vec::new() };
            } else if self.needs_verification() {
                self.verify();
            } else if self.needs_choice() {
                self.choose(self.primary());
            } else if let Some(other) = self.scattered_volume().cloned() {
                self.move_beside(&other);
            } else if self.is_healthy() {
                return Continue(());
            }
            self.run_for(MAX_PAUSE);
        }
        self.heal();
        Continue(())
    }

    /// Adopts a complete copy if there is one, and otherwise prefers one that has a filesystem.
    fn adopt_best_copy(&mut self, volume: &Volume) -> ControlFlow<()> {
        let roles = roles(volume).expect("the volume should have a mirror");
        let mut hosts = Vec::from_iter([Some(roles.primary), roles.standby].into_iter().flatten());
        hosts.sort_by_key(|host| {
            let is_complete = self.resources.iter().all(|own| own.drbd.is_durable(*host));
            let is_blank = self.resources.iter().any(|own| own.drbd.block(*host, COLD_BLOCK) == 0);
            (!is_complete, is_blank)
        });
        if hosts.iter().any(|host| self.try_adopt(&volume.name, *host).is_ok()) {
            return Continue(());
        }

        let is_whole = |host: &usize| {
            let mut disks = self.resources.iter().map(|resource| resource.drbd.disk(*host));
            disks.all(|disk| matches!(disk, MirrorDisk::Consistent | MirrorDisk::UpToDate))
        };
        self.world.require(!hosts.iter().any(is_whole), "a consistent copy cannot be adopted");
        Break(())
    }

    /// Returns a volume that has no node in common with the first, as after two adoptions.
    fn scattered_volume(&self) -> Option<&Volume> {
        let first = self.volume();
        let is_apart = |other: &&Volume| {
            other.node != first.node
                && other.node != first.standby()
                && other.standby() != first.node
        };
        let are_protected = self.store.volumes().all(|own| mirror::can_switch(&self.store, own));
        self.store.volumes().map(|volume| &**volume).find(is_apart).filter(|_| are_protected)
    }

    /// Moves the first volume to the primary of `other` or, if that is refused, to its standby.
    fn move_beside(&mut self, other: &Volume) {
        for node in [other.node, other.standby()].into_iter().flatten() {
            self.move_to(super::host_of(node));
        }
    }

    fn needs_operator(&self) -> bool {
        let needs_move = self.scattered_volume().is_some();
        self.awaiting_adoption().is_some()
            || self.needs_verification()
            || self.needs_choice()
            || needs_move
    }

    fn awaiting_adoption(&self) -> Option<&Volume> {
        let mut volumes = self.store.volumes().map(|volume| &**volume);
        volumes.find(|volume| mirror::awaits_adoption(&self.store, volume))
    }

    fn needs_choice(&self) -> bool {
        self.store.volumes().any(|volume| mirror::awaits_choice(volume))
    }

    fn needs_verification(&self) -> bool {
        let mut mirrors = self.store.volumes().flat_map(|volume| &volume.mirror);
        mirrors.any(|mirror| mirror.primary_unreadable) || self.has_hidden_damage()
    }

    /// Returns whether the copies differ, so that the weekly verification would find that.
    fn has_hidden_damage(&self) -> bool {
        let (mirror, drbd) = (self.mirror(), &self.resources[0].drbd);
        let is_requested = mirror.verification.as_ref().is_some_and(|last| last.requested);
        if mirror.state() != MirrorState::Protected || is_requested || self.has_known_difference() {
            return false;
        }

        let (primary, standby) = self.roles();
        drbd.block(primary, COLD_BLOCK) != drbd.block(standby, COLD_BLOCK)
    }
}
