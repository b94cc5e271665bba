//! Open views show what a fresh load shows, after each of 100 seeded changes and faults.
//!
//! `SHOAL_SEED` selects another sequence, and `SHOAL_CHANGES` its length.

use shoal_tests::{BrowserLab, serial_guard, skip};

#[test]
#[ignore = "make acceptance"]
fn open_views_match_a_fresh_load_after_every_change() {
    let _turn = serial_guard();
    if skip() {
        return;
    }
    if let Some(lab) = BrowserLab::start(2) {
        lab.run("live_views.ts", &[]);
    }
}
