//! Tests the state and the message for each combination of a record and its reports.

use shoal_proto::v1::MirrorState::{FailingOver, Protected, Standalone, Syncing};
use shoal_proto::v1::{MirrorDisk, MirrorPosition, MirrorVerificationReport};

use super::*;
use crate::mirror::fixture::{Edit, MirrorFixture, PRIMARY, SIZE, STANDBY};

fn status_after(edit: Edit) -> MirrorStatus {
    let fixture = MirrorFixture::new(edit);
    status(&fixture.cluster().store, &fixture.volume).unwrap()
}

/// Asserts that each edit leads to `protection`, with a message that contains the text.
#[track_caller]
fn assert_all(protection: Protection, cases: &[(&str, Edit)]) {
    for (text, edit) in cases {
        let status = status_after(*edit);
        let is_expected = status.protection() == protection && status.message.contains(text);
        assert!(is_expected, "expected {protection:?} with {text:?}, got {status:?}");
    }
}

#[test]
fn working_pair_is_protected_without_remarks() {
    let expected = MirrorStatus { protection: Protection::Protected.into(), ..Default::default() };
    assert_eq!(status_after(|_| {}), expected);
}

#[test]
fn protected_volume_mentions_what_needs_attention() {
    let cases: &[(&str, Edit)] = &[
        ("node-1 reports: no space", |fixture| fixture.primary.error = "no space".into()),
        ("filesystem is being repaired", |fixture| fixture.mirror().filesystem_repair = 7),
    ];
    assert_all(Protection::Protected, cases);
}

#[test]
fn failing_disk_degrades_even_a_volume_that_was_never_protected() {
    let cases: &[(&str, Edit)] = &[
        ("the disk of the standby node-2 has stalled", |fixture| fixture.standby.stalled = true),
        ("the disk of the standby node-2 has stalled", |fixture| {
            fixture.mirror().set_state(Syncing);
            fixture.standby.stalled = true;
        }),
        ("the disk of node-1 has failed", |fixture| {
            fixture.mirror().set_state(Syncing);
            fixture.primary.set_disk(MirrorDisk::Diskless);
        }),
        ("the disk of the primary node-1 failed during a resync", |fixture| {
            fixture.disconnect(Standalone);
            fixture.mirror().primary_unreadable = true;
            fixture.mirror().standby.as_mut().unwrap().failures = 1;
        }),
        (
            "move data --to NODE\"), or verify it to try again (\"ctl volume verify data\")",
            |fixture| {
                fixture.disconnect(Standalone);
                fixture.mirror().primary_unreadable = true;
                fixture.mirror().standby = None;
            },
        ),
    ];
    assert_all(Protection::Degraded, cases);
}

#[test]
fn differing_copies_name_the_source_of_the_repair_or_the_choices() {
    let cases: &[(&str, Edit)] = &[
        ("the standby is repaired from node-1", |fixture| fixture.differ(Some(PRIMARY))),
        ("repaired from node-2 once", |fixture| fixture.differ(Some(STANDBY))),
        ("--node node-1\" or \"ctl volume adopt data --node node-2", |fixture| {
            fixture.differ(None);
        }),
        ("(first ext4 blocks: 7, 9), and neither is known to be right; to look at", |fixture| {
            fixture.differ(None);
            fixture.verification().differing_blocks = vec![7, 9];
        }),
        ("of writes that node-1 does not remember", |fixture| {
            fixture.differ(None);
            fixture.verification().standby_ahead = true;
        }),
        ("the standby node-2 is down", |fixture| {
            fixture.differ(None);
            fixture.stop_node(STANDBY);
        }),
    ];
    assert_all(Protection::Degraded, cases);

    let excluded = status_after(|fixture| {
        fixture.differ(None);
        fixture.disconnect(Standalone);
    });
    assert_eq!(excluded.protection(), Protection::Degraded);
    let ending = "--node node-2\", which is not in sync and may lack later writes";
    assert!(excluded.message.ends_with(ending), "{excluded:?}");
}

#[test]
fn standby_from_an_older_release_protects_only_after_its_verification() {
    let upgraded: &[(&str, Edit)] =
        &[("its first verification", |fixture| fixture.mirror().verification = None)];
    assert_all(Protection::Syncing, upgraded);
}

#[test]
fn resync_says_whether_it_compares_every_block() {
    let cases: &[(&str, Edit)] = &[
        ("node-2 is catching up", |fixture| fixture.mirror().set_state(Syncing)),
        ("node-2 is catching up: every block is being compared", |fixture| {
            fixture.mirror().set_state(Syncing);
            fixture.mirror().standby.as_mut().unwrap().comparing = true;
        }),
        ("the standby is repaired from node-1", |fixture| {
            fixture.mirror().set_state(Syncing);
            fixture.differ(Some(PRIMARY));
        }),
    ];
    assert_all(Protection::Syncing, cases);
}

#[test]
fn stalled_primary_takes_no_tasks_and_is_never_protected() {
    let cases: &[(&str, Edit)] = &[
        ("the disk of node-1 has stalled", |fixture| fixture.primary.stalled = true),
        ("the disk of node-1 has stalled", |fixture| {
            fixture.primary.stalled = true;
            fixture.stop_node(PRIMARY);
        }),
        ("the disk of node-1 has stalled", |fixture| {
            fixture.primary.stalled = true;
            fixture.disconnect(Standalone);
        }),
    ];
    assert_all(Protection::Waiting, cases);
    assert!(!status_after(cases[0].1).message.contains("--node node-1"));

    let failover: Edit = |fixture| {
        fixture.primary.stalled = true;
        fixture.mirror().set_state(FailingOver);
    };
    assert_all(Protection::FailingOver, &[("the disk of node-1 has stalled", failover)]);
}

#[test]
fn primary_that_may_be_old_says_what_it_waits_for() {
    let cases: &[(&str, Edit)] = &[
        ("the disk of node-1 has gone back to an earlier state", |fixture| {
            fixture.interrupt(Standalone);
            fixture.primary.reverted = true;
        }),
        ("so its copy is old; bring back node-2", |fixture| {
            fixture.interrupt(Protected);
            fixture.primary.reverted = true;
            fixture.stop_node(STANDBY);
        }),
        ("may lack writes that node-2 has; bring back node-2", |fixture| {
            fixture.interrupt(Protected);
            fixture.stop_node(STANDBY);
        }),
        ("wait for node-2 to report its copy", |fixture| fixture.interrupt(Protected)),
        ("node-2 cannot use its copy: no DRBD", |fixture| {
            fixture.interrupt(Protected);
            fixture.standby.error = "no DRBD".into();
        }),
        (
            "node-1 may have missed writes when its disk failed, and the copy on node-2 may",
            doubtful,
        ),
        ("/.mirrors/device/data.img /var/tmp/copy.img && mount", doubtful),
    ];
    assert_all(Protection::Waiting, cases);
}

/// Separates the copies after the primary's disk has failed during a resync.
fn doubtful(fixture: &mut MirrorFixture) {
    fixture.interrupt(FailingOver);
    fixture.mirror().standby.as_mut().unwrap().unproven = true;
    fixture.primary.detached = true;
    fixture.standby.set_disk(MirrorDisk::Inconsistent);
    fixture.primary.position = Some(MirrorPosition::default());
    fixture.standby.position = Some(MirrorPosition::default());
}

#[test]
fn protection_needs_the_reports_of_both_copies() {
    let cases: &[(&str, Edit)] = &[
        ("lost its connection or its disk", |fixture| {
            fixture.primary.set_peer_disk(MirrorDisk::Diskless);
        }),
        ("lost its connection or its disk", |fixture| {
            fixture.standby.set_disk(MirrorDisk::Diskless);
        }),
    ];
    assert_all(Protection::Degraded, cases);
}

#[test]
fn unmounted_filesystem_tells_a_running_repair_from_a_failure() {
    let cases: &[(&str, Edit)] = &[
        ("damaged; run \"ctl volume verify data --repair-filesystem\"", |fixture| {
            fail_to_mount(fixture, "damaged");
        }),
        ("waiting for the repair on node-1: e2fsck", |fixture| {
            fail_to_mount(fixture, "");
            fixture.mirror().filesystem_repair = 7;
        }),
        ("node-1 cannot use its copy: e2fsck", |fixture| {
            fail_to_mount(fixture, "damaged");
            fixture.mirror().filesystem_repair = 7;
        }),
    ];
    assert_all(Protection::Waiting, cases);
}

fn fail_to_mount(fixture: &mut MirrorFixture, problem: &str) {
    fixture.primary.mounted = false;
    fixture.primary.error = "e2fsck".to_owned();
    problem.clone_into(&mut fixture.primary.filesystem_problem);
}

#[test]
fn removed_standby_is_not_waited_for() {
    let edits: [Edit; 2] = [
        |fixture| {
            fixture.mirror().restored = true;
            fixture.remove_node(STANDBY);
        },
        |fixture| {
            fixture.interrupt(Protected);
            fixture.remove_node(STANDBY);
        },
    ];
    for edit in edits {
        let message = status_after(edit).message;
        assert!(message.contains("node-2 has left the cluster"), "{message}");
        assert!(message.contains("\"ctl volume adopt data --node node-1\""), "{message}");
        assert!(!message.contains("agent") && !message.contains("bring back"), "{message}");
    }
}

#[test]
fn lack_of_space_is_shown_only_once_a_node_has_reported_it() {
    let cases: [(Option<&str>, Edit); 4] = [
        (None, |_| {}),
        (None, |fixture| fixture.primary.growable_bytes = 2 * SIZE),
        (Some("more free disk space on node-1"), |fixture| fixture.primary.growable_bytes = SIZE),
        (Some("more free disk space on node-2"), |fixture| fixture.standby.growable_bytes = SIZE),
    ];
    for (expected, edit) in cases {
        let mut fixture = MirrorFixture::new(edit);
        fixture.volume.mirror_bytes = 2 * SIZE;

        let message = status(&fixture.cluster().store, &fixture.volume).unwrap().message;
        assert!(expected.map_or(message.is_empty(), |text| message.contains(text)), "{message}");
    }
}

#[test]
fn verification_shows_progress_only_while_it_can_advance() {
    let cases: [(Option<u32>, Edit); 6] = [
        (Some(40), |_| {}),
        (Some(0), |fixture| fixture.verification().run = 1),
        (Some(100), |fixture| fixture.verification().suspect_blocks = vec![7]),
        (None, |fixture| fixture.verification().running = false),
        (None, |fixture| fixture.stop_node(PRIMARY)),
        (None, |fixture| fixture.primary.error = "cannot start the scan".into()),
    ];
    for (index, (expected, edit)) in cases.into_iter().enumerate() {
        let mut fixture = MirrorFixture::new(|fixture| fixture.verification().running = true);
        fixture.primary.verification =
            Some(MirrorVerificationReport { percent: 40, ..Default::default() });
        edit(&mut fixture);

        let status = status(&fixture.cluster().store, &fixture.volume).unwrap();
        assert_eq!(status.verification_percent, expected, "row {index}");
    }
}

#[test]
fn filesystem_problem_comes_with_the_repair_command() {
    let status = status_after(|fixture| fixture.primary.filesystem_problem = "errors".into());
    let expected = "errors; run \"ctl volume verify data --repair-filesystem\"";
    assert!(status.filesystem_problem.starts_with(expected), "{status:?}");
}
