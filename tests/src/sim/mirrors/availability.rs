//! Scenarios that limit how long writes may pause. Each panics if an invariant is violated.

use std::time::Duration;

use shoal_proto::v1::{NodeAvailability, VolumeProtection};

use super::world::Fault;
use super::{Simulation, TICK};

/// The documented limit for a failover.
pub(super) const MAX_FAILOVER: Duration = Duration::from_secs(30);
/// The documented limit for a failover from a stalled disk.
pub(super) const MAX_STALL: Duration = Duration::from_secs(60);
/// Limit for an exclusion or a switch.
pub(super) const MAX_PAUSE: Duration = Duration::from_secs(15);
const ELECTION_DURATION: Duration = Duration::from_secs(3);
const REPLACEMENT_TIMEOUT: Duration = Duration::from_secs(30 * 60);

/// Injects each fault by itself, on either node, for a short and for a long time.
pub fn single_faults(seed: u64) {
    let mut sim = Simulation::protected(seed);
    for fault in Fault::ALL {
        for is_primary in [true, false] {
            let short = sim.world.rng.millis(600, 20_000);
            sim.survive(fault, is_primary, short);
            sim.survive(fault, is_primary, MAX_FAILOVER + 2 * TICK);
        }
    }
}

/// Loses the primary ten times in a row, as soon as the volumes are protected again.
pub fn repeated_failovers(seed: u64) {
    let mut sim = Simulation::protected(seed);
    for fault in [Fault::PowerCut, Fault::Partition].repeat(5) {
        sim.survive(fault, true, MAX_FAILOVER + 2 * TICK);
    }
}

/// Moves and grows the volumes, drains a node and reboots a host. Only a new standby needs a full
/// resync.
pub fn planned_changes(seed: u64) {
    let mut sim = Simulation::protected(seed);
    let ((first, second), comparisons) = (sim.roles(), sim.comparisons());
    sim.move_to(second);
    sim.expect_roles((second, first));
    sim.grow();
    sim.expect_roles((second, first));
    sim.set_availability(second, NodeAvailability::Drain);
    sim.expect_roles((first, second));
    sim.world.require(sim.comparisons() == comparisons, "the growth caused a full resync");

    let third = (0..3).find(|host| ![first, second].contains(host)).unwrap_or_default();
    sim.move_to(third);
    sim.expect_roles((third, first));

    // The host is the primary at its first shutdown, and the standby at its second.
    let comparisons = sim.comparisons();
    for _ in 0..2 {
        sim.agents[third].begin_shutdown(&mut sim.world);
        sim.keep_writing(2 * MAX_FAILOVER, MAX_PAUSE);
        sim.expect_roles((first, third));
        sim.world.require(sim.comparisons() == comparisons, "the reboot caused a full resync");
    }
}

/// Loses the standby permanently, and then the primary.
pub fn absent_standby(seed: u64) {
    let mut sim = Simulation::protected(seed);
    let (primary, standby) = sim.roles();
    sim.fail(standby, Fault::PowerCut);
    sim.keep_writing(REPLACEMENT_TIMEOUT, MAX_PAUSE);
    sim.expect_protection(VolumeProtection::Degraded);
    sim.run_until("a new standby", Simulation::is_healthy);
    sim.fail(primary, Fault::PowerCut);
    sim.keep_writing(2 * MAX_FAILOVER, MAX_FAILOVER);
}

/// Gives the standby, and then the primary, an empty disk during a reboot.
pub fn replaced_disks(seed: u64) {
    let mut sim = Simulation::protected(seed);
    let (primary, standby) = sim.roles();
    for host in [standby, primary] {
        let duration = sim.world.random_duration();
        sim.world.inject(host, Fault::PowerCut, duration);
        sim.resources.iter_mut().for_each(|resource| resource.drbd.erase(host));
        sim.keep_writing(2 * MAX_FAILOVER, MAX_FAILOVER);
        sim.heal();
    }
}

/// Cuts the power of both nodes. Neither copy starts alone, whichever returns first.
pub fn blackout(seed: u64) {
    let mut sim = Simulation::protected(seed);
    for is_primary_first in [true, false] {
        let (primary, standby) = sim.roles();
        sim.fail(primary, Fault::PowerCut);
        sim.fail(standby, Fault::PowerCut);
        sim.run_for(MAX_PAUSE);
        sim.world.repair(if is_primary_first { primary } else { standby }, Fault::PowerCut);
        sim.expect_outage();
        sim.expect_protection(VolumeProtection::Waiting);
        sim.heal();
    }
}

/// Loses the standby while no exclusion can commit. Writes resume only after the commit.
pub fn blocked_exclusion(seed: u64) {
    let mut sim = Simulation::protected(seed);
    let (primary, standby) = sim.roles();
    for fault in [Fault::QuorumLoss, Fault::AgentCrash] {
        sim.fail(primary, fault);
        sim.fail(standby, Fault::PowerCut);
        sim.expect_outage();
        sim.world.repair(primary, fault);
        sim.run_for(MAX_PAUSE);
        sim.keep_writing(MAX_PAUSE, TICK);
        sim.heal();
    }
}

impl Simulation {
    /// Injects one fault into a protected cluster, and checks its effect on the service.
    pub(super) fn survive(&mut self, fault: Fault, is_primary: bool, duration: Duration) {
        use Fault::{DiskFailure, Partition, Pause, PowerCut, ReplicationCut, Stall};
        let ((primary, standby), starts) = (self.roles(), self.resources[0].starts);
        let host = if is_primary { primary } else { standby };
        let max_pause = match fault {
            Stall if is_primary => MAX_STALL,
            Stall => MAX_FAILOVER,
            PowerCut | Partition | Pause | DiskFailure if is_primary => MAX_FAILOVER,
            PowerCut | Partition | Pause | DiskFailure | ReplicationCut => MAX_PAUSE,
            _ => TICK,
        };
        self.world.inject(host, fault, duration);
        // The node may also have been the leader.
        if !self.world.reaches_managers(host) && self.world.rng.chance(50) {
            self.world.inject(host, Fault::QuorumLoss, ELECTION_DURATION);
        }
        self.keep_writing(duration + ELECTION_DURATION, max_pause);
        self.run_until("protection", |sim| {
            sim.check_pause(max_pause);
            sim.is_healthy()
        });
        let has_restarted = self.resources[0].starts != starts;
        let may_restart = is_primary && max_pause >= MAX_FAILOVER;
        self.world.require(may_restart || !has_restarted, "the service restarted");
    }

    pub(super) fn keep_writing(&mut self, duration: Duration, max_pause: Duration) {
        let end = self.world.now + duration;
        while self.world.now < end {
            self.step();
            self.check_pause(max_pause);
        }
    }

    fn check_pause(&self, max: Duration) {
        self.world.require(self.pause() <= max, format_args!("writes paused for over {max:?}"));
    }

    fn expect_roles(&mut self, roles: (usize, usize)) {
        self.keep_writing(MAX_FAILOVER, MAX_PAUSE);
        self.world.require(self.is_healthy() && self.roles() == roles, "the change is incomplete");
    }
}
