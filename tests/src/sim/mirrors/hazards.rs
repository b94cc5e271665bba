//! Scenarios in which one safety check is all that prevents a violation. They show that the check
//! is necessary, and that the simulation notices its absence.

use std::time::Duration;

use shoal_proto::v1::{MirrorDisk, MirrorState};

use super::Simulation;
use super::world::{Check, Fault};

/// Long enough for every timeout of a failover or an exclusion.
const SETTLE_TIME: Duration = Duration::from_secs(30);

/// Runs the scenario that depends on `check`.
///
/// # Panics
///
/// Panics if an invariant is violated, as it must be if the check `is_defeated`.
pub fn run(check: Check, is_defeated: bool) {
    let mut sim = Simulation::deployed(0, is_defeated.then_some(check));
    sim.heal();
    match check {
        Check::ReportEpoch => late_admission(&mut sim),
        Check::RecordEpoch => late_record(&mut sim),
        Check::Attachment => unreported_disk_failure(&mut sim),
        Check::FailoverDelay => isolation_during_failover(&mut sim),
    }
    sim.heal();
}

/// The reports that admitted the standby arrive again after it has missed writes.
fn late_admission(sim: &mut Simulation) {
    let (primary, standby) = sim.roles();
    let old = [primary, standby].map(|host| (host, sim.agents[host].status.inventory.clone()));
    sim.fail(standby, Fault::ReplicationCut);
    sim.run_for(SETTLE_TIME);
    sim.fail(primary, Fault::PowerCut);
    for (host, inventory) in old {
        sim.ingest(host, inventory);
    }
    sim.expect_outage();
    sim.agents[standby].has_news = true;
}

/// A former primary acts on a record from the time when it was allowed to run alone.
fn late_record(sim: &mut Simulation) {
    let (primary, standby) = sim.roles();
    sim.fail(standby, Fault::Partition);
    sim.run_for(SETTLE_TIME);
    let old = sim.assignments(primary);
    sim.heal();
    sim.fail(primary, Fault::Partition);
    sim.run_for(SETTLE_TIME);
    sim.agents[primary].receive(old);
    sim.run_for(SETTLE_TIME);
}

/// The standby's disk fails and returns while the managers are away. The primary continues alone.
/// An old standby even becomes `UpToDate`, because the connection breaks just as its resync ends.
fn unreported_disk_failure(sim: &mut Simulation) {
    let (primary, standby) = sim.roles();
    sim.fail(primary, Fault::AgentCrash);
    sim.fail(primary, Fault::QuorumLoss);
    sim.world.inject(standby, Fault::DiskFailure, Duration::from_secs(5));
    if sim.mirror().checks_copies {
        sim.run_for(SETTLE_TIME);
    } else {
        for disk in [MirrorDisk::Inconsistent, MirrorDisk::UpToDate] {
            sim.run_until("the resync", |sim| sim.resources[0].disk(standby) == disk);
        }
    }

    sim.fail(primary, Fault::Partition);
    sim.run_for(SETTLE_TIME);
    sim.fail(primary, Fault::PowerCut);
    sim.world.repair(primary, Fault::QuorumLoss);
    sim.expect_outage();
}

/// The primary is cut off just before the standby disconnects, so it notices as late as possible.
fn isolation_during_failover(sim: &mut Simulation) {
    let (primary, _) = sim.roles();
    sim.fail(primary, Fault::AgentCrash);
    sim.switch();
    sim.run_until("the failover", |sim| {
        sim.volume()
            .mirror
            .as_ref()
            .is_some_and(|mirror| mirror.state() == MirrorState::FailingOver)
    });
    sim.fail(primary, Fault::Partition);
    sim.run_for(SETTLE_TIME);
}
