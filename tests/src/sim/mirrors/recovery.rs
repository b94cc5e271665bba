//! Scenarios in which an operator repairs the cluster. Each panics if an invariant is violated.

use std::time::Duration;

use shoal_proto::v1::VolumeProtection;

use super::Simulation;
use super::availability::{MAX_FAILOVER, MAX_PAUSE};
use super::world::Fault;

/// Loses the standby's disk and then the primary. The service waits until the operator adopts the
/// outdated copy, and no later write is lost when the former primary returns.
pub fn outdated_standby(seed: u64) {
    let mut sim = Simulation::protected(seed);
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
    // The leader first waits for a report of the rejected copy, which a simulated agent never sends.
    sim.run_for(Duration::from_secs(60));
    sim.move_to(primary);
    sim.run_until("the move", |sim| sim.is_healthy() && sim.primary() == primary);
}

/// Removes a dead node during its failover or exclusion. Another node takes its place at once.
pub fn removed_node(seed: u64) {
    for is_primary in [true, false] {
        let mut sim = Simulation::protected(seed);
        let host = if is_primary { sim.roles().0 } else { sim.roles().1 };
        sim.fail(host, Fault::PowerCut);
        let delay = Duration::from_secs(4) + sim.world.rng.millis(0, 15_000);
        sim.run_for(delay);
        sim.remove_node(host);
        sim.keep_writing(MAX_FAILOVER, MAX_FAILOVER);
        sim.run_until("a new standby", Simulation::is_healthy);
    }
}

/// Restores a cluster backup from before a failover and a growth, while the primary reboots.
pub fn restore_during_reboot(seed: u64) {
    let mut sim = Simulation::protected(seed);
    let backup = sim.store.snapshot();
    sim.survive(Fault::PowerCut, true, MAX_FAILOVER);
    sim.grow();
    sim.heal();
    let (primary, size_bytes) = (sim.primary(), sim.volume().mirror_bytes);
    sim.fail(primary, Fault::PowerCut);
    sim.restore(backup);
    sim.expect_outage();
    sim.world.repair_all();
    sim.run_until("the roles", |sim| !sim.mirror().restored);

    let is_current = (sim.primary(), sim.volume().mirror_bytes) == (primary, size_bytes);
    sim.world.require(is_current, "the record has its former primary or size");
    sim.heal();
}

/// Restores a cluster backup from before a growth that only the standby has carried out.
pub fn restore_during_growth(seed: u64) {
    let mut sim = Simulation::protected(seed);
    let (backup, old_bytes) = (sim.store.snapshot(), sim.mirror().size_bytes);
    sim.grow();
    sim.run_until("the growth", |sim| sim.mirror().size_bytes > old_bytes);
    sim.fail(sim.primary(), Fault::SessionCut);
    sim.run_for(MAX_PAUSE);

    sim.restore(backup);
    sim.heal();
    sim.world.require(sim.mirror().size_bytes > old_bytes, "the record has its former size");
}

/// Reboots the primary just after a restore, while the standby uses the former port and secret.
pub fn reboot_after_restore(seed: u64) {
    let mut sim = Simulation::protected(seed);
    let backup = sim.store.snapshot();
    sim.survive(Fault::PowerCut, true, MAX_FAILOVER);
    sim.restore(backup);
    sim.run_until("the roles", |sim| sim.volume().mirror.iter().all(|mirror| !mirror.restored));
    sim.fail(sim.primary(), Fault::PowerCut);
    sim.run_for(MAX_PAUSE);
    sim.heal();
}
