//! A mirror that the old release has created, on the kernel's DRBD in two virtual machines. The
//! scenario is tests/tests/mirror/drbd/upgrade.py.

use shoal_prereq::lacks;
use shoal_tests::{mirror_lab, serial_guard};

use super::mixed_cluster::Release::{New, Old};
use super::mixed_cluster::skip_unless_from;

#[test]
#[ignore = "make test-upgrade"]
fn mirror_keeps_serving_and_is_verified() {
    let _turn = serial_guard();
    if skip_unless_from(&["0.3"]) || lacks("an x86-64 host", cfg!(target_arch = "x86_64")) {
        return;
    }

    let mut scenario = mirror_lab::command("upgrade");
    scenario.arg("--old-binaries").arg(Old.binary(""));
    scenario.arg("--binaries").arg(New.binary(""));
    assert!(scenario.status().unwrap().success());
}
