//! The exhaustive check of the protocol. `make sim` runs the ignored tests.

use shoal_tests::sim::mirrors::exhaustive::{Bounds, Fault, check};

const ONE_FAULT: Bounds = Bounds {
    volumes: 1,
    kinds: Fault::ORDINARY,
    faults: 1,
    extras: &[],
    resyncs: 0,
    delays: Some(0),
    counts_traffic: false,
    removed: None,
};

#[test]
fn one_fault_loses_nothing_and_asks_nothing() {
    assert_eq!(check(ONE_FAULT).counterexample, None);
}
