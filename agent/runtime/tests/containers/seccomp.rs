//! Tests for the default seccomp filter.

use super::fixture::Fixture;
use super::syscall_probes;

pub(super) fn filters_32_and_64_bit_binaries(fixture: &Fixture) {
    if !cfg!(target_arch = "x86_64") {
        return shoal_prereq::skip("the test binaries require x86-64");
    }
    syscall_probes::write(&fixture.dir.path().join("image"));
    syscall_probes::check(&fixture.sh(syscall_probes::RUN_ALL_SCRIPT, |_| {}).1);
}
