//! The simulation of mirrored volumes. Odd seeds have a group of two volumes.

use shoal_tests::sim::mirrors::{availability, disks, hazards, random, recovery, returns};

use crate::cluster::simulation::run_seeds;

const RANDOM_SEEDS: [&[u64]; 2] = [&[1, 2, 3, 4, 5, 6], &[7, 8, 9, 10, 11, 12]];
const SCENARIO_SEEDS: [&[u64]; 1] = [&[1, 2]];
const GROUP_SEED: [&[u64]; 1] = [&[1]];

#[test]
fn random_faults_lose_no_write_and_heal_1() {
    run_seeds(random::run, &RANDOM_SEEDS, 0);
}

#[test]
fn random_faults_lose_no_write_and_heal_2() {
    run_seeds(random::run, &RANDOM_SEEDS, 1);
}

#[test]
fn interrupted_growth_is_completed_after_a_restore() {
    run_seeds(recovery::restore_during_growth, &SCENARIO_SEEDS, 0);
}

#[test]
fn single_fault_pauses_writes_within_its_limit() {
    run_seeds(availability::single_faults, &SCENARIO_SEEDS, 0);
}

#[test]
fn ten_failovers_in_a_row_take_at_most_30_seconds_each() {
    availability::repeated_failovers(1);
}

#[test]
fn planned_changes_end_protected() {
    run_seeds(availability::planned_changes, &SCENARIO_SEEDS, 0);
}

#[test]
fn absent_standby_is_replaced_after_30_minutes() {
    availability::absent_standby(1);
}

#[test]
fn empty_disk_is_resynced_and_never_served() {
    run_seeds(availability::replaced_disks, &SCENARIO_SEEDS, 0);
}

#[test]
fn copies_wait_for_each_other_after_a_blackout() {
    run_seeds(availability::blackout, &SCENARIO_SEEDS, 0);
}

#[test]
fn writes_stay_frozen_until_the_exclusion_commits() {
    run_seeds(availability::blocked_exclusion, &SCENARIO_SEEDS, 0);
}

#[test]
fn outdated_standby_serves_only_after_its_adoption() {
    run_seeds(recovery::outdated_standby, &SCENARIO_SEEDS, 0);
}

#[test]
fn removed_node_is_replaced_at_once() {
    run_seeds(recovery::removed_node, &SCENARIO_SEEDS, 0);
}

#[test]
fn restored_cluster_finds_the_current_primary_and_size() {
    run_seeds(recovery::restore_during_reboot, &SCENARIO_SEEDS, 0);
}

#[test]
fn copies_reconnect_with_the_secret_of_a_restored_cluster() {
    run_seeds(recovery::reboot_after_restore, &SCENARIO_SEEDS, 0);
}

#[test]
fn copy_that_has_lost_writes_is_compared_before_it_is_used() {
    run_seeds(returns::every_loss, &SCENARIO_SEEDS, 0);
}

#[test]
fn primary_that_is_known_to_be_old_serves_only_after_its_adoption() {
    run_seeds(returns::reverted_last_copy, &GROUP_SEED, 0);
}

#[test]
fn standby_that_may_have_lost_its_resync_does_not_succeed_a_failed_disk() {
    run_seeds(returns::unflushed_successor, &SCENARIO_SEEDS, 0);
}

#[test]
fn stalled_primary_fails_over_within_60_seconds() {
    run_seeds(disks::stalled_primary, &GROUP_SEED, 0);
}

#[test]
fn primary_from_before_the_admission_serves_only_after_its_adoption() {
    run_seeds(returns::snapshot_from_resync, &SCENARIO_SEEDS, 0);
}

#[test]
fn standby_that_reports_late_keeps_the_writes_of_a_resumed_primary() {
    run_seeds(returns::unnoticed_resume, &SCENARIO_SEEDS, 0);
}

#[test]
fn group_with_its_newest_writes_on_different_nodes_heals() {
    run_seeds(disks::failed_disk_of_partly_protected_group, &GROUP_SEED, 0);
}

#[test]
fn bad_sector_kills_the_service_only_once() {
    run_seeds(disks::bad_sector, &GROUP_SEED, 0);
}

#[test]
fn standby_with_a_bad_sector_starts_again_from_nothing() {
    run_seeds(disks::unreadable_standby, &GROUP_SEED, 0);
}

#[test]
fn difference_awaits_the_operators_choice() {
    run_seeds(disks::difference, &GROUP_SEED, 0);
}

#[test]
fn difference_after_a_switch_awaits_the_operators_choice() {
    run_seeds(disks::difference_after_switch, &GROUP_SEED, 0);
}

#[test]
fn isolated_primary_stops_serving_reads_before_the_promotion() {
    hazards::isolation_during_failover(1);
}

#[test]
#[should_panic(expected = "serves stale reads")]
fn reads_are_stale_without_the_failover_delay() {
    hazards::isolation_during_failover(100);
}
