//! Random, overlapping faults and commands.

use std::time::Duration;

use shoal_proto::v1::{NodeAvailability, StoreSnapshot};

use super::availability::MAX_FAILOVER;
use super::world::Fault;
use super::{HOSTS, Simulation, TICK};

/// Number of bursts of faults. The cluster must heal after each.
const ROUNDS: usize = 3;
const ROUND_DURATION: Duration = Duration::from_secs(60);
/// How long faults interrupt the creation of the volumes.
const CREATION_DURATION: Duration = Duration::from_secs(10);

/// Runs the scenario that `seed` determines.
///
/// # Panics
///
/// Panics if an invariant is violated, or the volumes do not become protected without a command.
pub fn run(seed: u64) {
    let mut sim = Simulation::deployed(seed, None);
    sim.world.interruption_rate = sim.world.pick(&[0, 15]);
    sim.run_for(CREATION_DURATION);
    sim.world.repair_all();
    sim.run_until("the first write", |sim| sim.pause().is_zero());
    let mut backup = sim.store.snapshot();
    for _ in 0..ROUNDS {
        // A low rate lets long transitions finish, and a high rate makes faults overlap.
        let rate = sim.world.pick(&[1, 2, 4]);
        sim.world.interruption_rate = sim.world.pick(&[0, 2, 8]);
        let end = sim.world.now + ROUND_DURATION;
        while sim.world.now < end {
            let is_in_transition = sim.world.now <= sim.last_transition + 2 * TICK;
            if sim.world.rng.chance(if is_in_transition { 4 * rate } else { rate }) {
                sim.disturb(&mut backup);
            }
            sim.step();
        }
        (0..HOSTS).for_each(|host| sim.set_availability(host, NodeAvailability::Active));
        sim.heal();
    }
    // Nothing that the faults have left behind may weaken the guarantee.
    sim.run_for(2 * ROUND_DURATION);
    sim.heal();
    let (fault, is_primary) = (sim.world.pick(&Fault::ALL), sim.world.rng.chance(70));
    sim.survive(fault, is_primary, MAX_FAILOVER + 2 * TICK);
}

impl Simulation {
    fn disturb(&mut self, backup: &mut StoreSnapshot) {
        let any = self.world.rng.below(HOSTS as u64) as usize;
        let (primary, standby) =
            (self.primary(), self.volume().standby().map_or(any, super::host_of));
        let host = self.world.pick(&[primary, primary, standby, standby, any]);
        match self.world.rng.below(if self.has_leader { 44 } else { 28 }) {
            0..28 => self.world.inject_random(host),
            28..32 => self.move_to(standby),
            32 => self.set_availability(host, NodeAvailability::Drain),
            33 => self.set_availability(host, NodeAvailability::Active),
            34 => self.grow(),
            35..37 => self.move_to(any),
            37 => *backup = self.store.snapshot(),
            38 => self.restore(backup.clone()),
            39 => self.has_leader = false,
            40..42 => self.agents[host].begin_shutdown(&mut self.world),
            _ => self.repeat_old_report(),
        }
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
}
