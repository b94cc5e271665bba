//! The exhaustive check of the protocol. `make sim` runs the ignored tests.

#![allow(clippy::print_stdout)] // The check reports the number of states.

use shoal_tests::sim::mirrors::exhaustive::Fault::{
    AgentOutage, ClusterRestore, Damage, DiskFailure, DiskRestore, Growth, LinkCut, MemoryRestore,
    OldRecord, PowerCut, Switch,
};
use shoal_tests::sim::mirrors::exhaustive::{Bounds, Fault, Rule, check};

/// One fault of a protected volume, up to the moment at which its standby would catch up.
const ONE_FAULT: Bounds = Bounds {
    volumes: 1,
    begins_excluded: false,
    kinds: Fault::ORDINARY,
    faults: 1,
    extras: &[],
    resyncs: 0,
    delays: Some(0),
    counts_traffic: false,
    removed: None,
};
/// One fault during the resync that follows an earlier fault.
const IN_RESYNC: Bounds = Bounds { begins_excluded: true, resyncs: 1, ..ONE_FAULT };
const COUNTED: Bounds = Bounds { counts_traffic: true, ..ONE_FAULT };

/// For each rule, bounds within which the protocol fails without it. The cheapest come first.
const WEAK_SPOTS: [(Rule, Bounds); 10] = [
    (Rule::OneConnection, Bounds { faults: 0, extras: &[MemoryRestore], ..COUNTED }),
    (Rule::Traffic, Bounds { faults: 0, extras: &[MemoryRestore], ..COUNTED }),
    (Rule::RecordEpoch, Bounds { kinds: &[LinkCut], extras: &[OldRecord], ..ONE_FAULT }),
    (Rule::NoRepair, Bounds { faults: 0, extras: &[Damage], resyncs: 1, ..ONE_FAULT }),
    (Rule::Attachment, Bounds { kinds: &[PowerCut], faults: 2, ..IN_RESYNC }),
    (
        Rule::Gathering,
        Bounds { volumes: 2, kinds: &[DiskFailure], extras: &[Growth], resyncs: 1, ..ONE_FAULT },
    ),
    (Rule::FailureNote, Bounds { kinds: &[PowerCut, DiskFailure], faults: 2, ..ONE_FAULT }),
    (Rule::Freeze, Bounds { kinds: &[DiskFailure], delays: Some(1), ..IN_RESYNC }),
    (Rule::Mark, Bounds { kinds: &[PowerCut], extras: &[DiskRestore], ..IN_RESYNC }),
    (
        Rule::NewGeneration,
        Bounds { kinds: &[LinkCut, DiskFailure], faults: 2, resyncs: 2, ..IN_RESYNC },
    ),
];
/// Number of those that `make test` tries.
const CHEAP_WEAK_SPOTS: usize = 5;

/// The first of these needs almost 12 GiB.
const FULL_BOUNDS: &[Bounds] = &[
    Bounds { faults: 3, resyncs: 1, ..ONE_FAULT },
    Bounds { faults: 2, ..IN_RESYNC },
    Bounds { faults: 2, ..COUNTED },
    Bounds { delays: Some(2), ..ONE_FAULT },
    Bounds { delays: Some(1), ..IN_RESYNC },
    Bounds { extras: &[DiskRestore], ..COUNTED },
    Bounds { kinds: &[PowerCut], extras: &[DiskRestore], ..IN_RESYNC },
    Bounds { extras: &[MemoryRestore], resyncs: 1, ..COUNTED },
    Bounds { extras: &[AgentOutage, OldRecord, Switch, ClusterRestore], ..ONE_FAULT },
    Bounds { extras: &[Growth, Damage], resyncs: 1, ..ONE_FAULT },
    Bounds { volumes: 2, ..ONE_FAULT },
];

fn expect_no_violation(bounds: Bounds) {
    let report = check(bounds);
    println!("{} states within {bounds:?}", report.states);
    if let Some(counterexample) = report.counterexample {
        panic!("{counterexample}");
    }
}

fn expect_violations(weak_spots: &[(Rule, Bounds)]) {
    for (rule, bounds) in weak_spots {
        let report = check(Bounds { removed: Some(*rule), ..*bounds });
        assert!(report.counterexample.is_some(), "{rule:?} makes no difference");
    }
}

#[test]
fn one_fault_loses_nothing_and_asks_nothing() {
    expect_no_violation(Bounds { resyncs: 1, ..ONE_FAULT });
}

#[test]
fn protocol_fails_without_a_rule() {
    expect_violations(&WEAK_SPOTS[..CHEAP_WEAK_SPOTS]);
}

#[test]
#[ignore = "needs an optimized build"]
fn protocol_fails_without_each_other_rule() {
    expect_violations(&WEAK_SPOTS[CHEAP_WEAK_SPOTS..]);
}

#[test]
#[ignore = "needs an optimized build"]
fn no_state_within_the_full_bounds_loses_a_write_or_is_stuck() {
    FULL_BOUNDS.iter().copied().for_each(expect_no_violation);
}
