//! The default filter of system calls.

use super::calls;
use super::fixture::Fixture;

pub(super) fn programs_of_both_widths_are_filtered(fixture: &Fixture) {
    if !cfg!(target_arch = "x86_64") {
        return println!("SKIPPED: the programs are of x86");
    }
    calls::write(&fixture.dir.path().join("image"));
    calls::check(&fixture.sh(calls::ALL, |_| {}).1);
}
