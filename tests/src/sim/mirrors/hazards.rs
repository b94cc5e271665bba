//! The scenario for the one wait on which a guarantee rests. The [check](super::exhaustive) has no
//! clock, and so covers acknowledged writes, but not stale reads.

use std::time::Duration;

use shoal_proto::v1::MirrorState;

use super::Simulation;
use super::world::Fault;

/// Long enough for every timeout of a failover.
const SETTLE_TIME: Duration = Duration::from_secs(30);

/// Cuts off the primary just before the standby disconnects, so that it notices as late as possible.
/// The leader's timers run `leader_speed` times as fast as the nodes'.
///
/// # Panics
///
/// Panics if an invariant is violated, as it must be if the leader does not wait long enough.
pub fn isolation_during_failover(leader_speed: u32) {
    let mut sim = Simulation::protected(0);
    sim.world.leader_speed = leader_speed;
    let (primary, _) = sim.roles();
    sim.fail(primary, Fault::AgentCrash);
    sim.switch();
    sim.run_until("the failover", |sim| sim.mirror().state() == MirrorState::FailingOver);

    sim.fail(primary, Fault::Partition);
    sim.run_for(SETTLE_TIME);
    sim.heal();
}
