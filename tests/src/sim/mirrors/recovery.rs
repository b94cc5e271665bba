//! Scenarios in which an operator deals with a lost node. Each panics if an invariant is violated.

use std::time::Duration;

use shoal_proto::v1::VolumeProtection;

use super::Simulation;
use super::availability::{MAX_FAILOVER, MAX_PAUSE};
use super::world::Fault;

/// Loses the standby's disk and then the primary. The service waits until the operator adopts the
/// outdated copy, and no later write is lost when the former primary returns.
pub fn outdated_standby(seed: u64) {
    let mut sim = Simulation::protected(seed, None);
    let (primary, standby) = sim.roles();
    sim.fail(standby, Fault::DiskFailure);
    let delay = sim.world.random_duration().min(MAX_PAUSE);
    sim.run_for(delay);
    sim.fail(primary, Fault::PowerCut);
    sim.world.repair(standby, Fault::DiskFailure);
    sim.expect_outage();
    sim.expect_protection(VolumeProtection::Waiting);
    sim.adopt(standby);
    sim.heal();
    sim.move_to(primary);
    sim.run_until("the move", |sim| sim.is_healthy() && sim.primary() == primary);
}

/// Removes a dead node during its failover or exclusion. Another node takes its place at once.
pub fn removed_node(seed: u64) {
    for is_primary in [true, false] {
        let mut sim = Simulation::protected(seed, None);
        let host = if is_primary { sim.roles().0 } else { sim.roles().1 };
        sim.fail(host, Fault::PowerCut);
        let delay = Duration::from_secs(4) + sim.world.rng.millis(0, 15_000);
        sim.run_for(delay);
        sim.remove_node(host);
        sim.keep_writing(MAX_FAILOVER, MAX_FAILOVER);
        sim.run_until("a new standby", Simulation::is_healthy);
    }
}
