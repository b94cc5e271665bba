//! Tests for the default seccomp filter.

use super::fixture::Fixture;
use super::syscall_probes;

pub(super) fn programs_of_both_widths_are_filtered(fixture: &Fixture) {
    if !cfg!(target_arch = "x86_64") {
        return println!("SKIPPED: the test binaries require x86-64");
    }
    syscall_probes::write(&fixture.dir.path().join("image"));
    syscall_probes::check(&fixture.sh(syscall_probes::ALL, |_| {}).1);
}
