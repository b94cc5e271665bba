//! Mirrored volumes on the kernel's DRBD. The scenarios are in the Python modules of `drbd/`.

use shoal_prereq::lacks;
use shoal_tests::{mirror_lab, serial_guard, skip};

fn run(group: &str) {
    let _turn = serial_guard();
    if skip() || lacks("an x86-64 host", cfg!(target_arch = "x86_64")) {
        return;
    }
    assert!(mirror_lab::command(group).status().unwrap().success());
}

#[test]
#[ignore = "make acceptance"]
fn power_cuts_and_partitions_lose_no_write() {
    run("guarantee");
}

#[test]
#[ignore = "make acceptance"]
fn faults_never_promote_an_outdated_copy() {
    run("faults");
}

#[test]
#[ignore = "make acceptance"]
fn operations_keep_data_and_protection() {
    run("operations");
}

#[test]
#[ignore = "make acceptance"]
fn returning_copies_prove_themselves() {
    run("returns");
}

#[test]
#[ignore = "make acceptance"]
fn damage_is_found_and_repaired() {
    run("damage");
}

#[test]
#[ignore = "make acceptance"]
fn partly_protected_group_survives_a_failed_disk() {
    run("groups");
}

#[test]
#[ignore = "make acceptance"]
fn copy_that_only_looks_current_is_not_chosen() {
    run("choices");
}

#[test]
#[ignore = "make acceptance"]
fn volumes_grow_and_outlive_drbd_and_the_quorum() {
    run("recovery");
}

#[test]
#[ignore = "make acceptance"]
fn random_faults_lose_no_write() {
    run("random");
}
