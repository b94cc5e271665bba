//! Tests single decisions of the leader about comparing, choosing and verifying copies.

use std::time::Duration;

use shoal_proto::NodeId;
use shoal_proto::v1::MirrorState::{FailingOver, Standalone, Syncing};
use shoal_proto::v1::MirrorVerificationResult::{Different, Equal, Repaired, Unspecified};
use shoal_proto::v1::{MirrorDisk, MirrorPosition, MirrorStandby, MirrorVerificationReport};
use shoal_proto::v1::{MirrorRoles, VolumeMirror};

use crate::mirror::Mirrors;
use crate::mirror::fixture::{Edit, MirrorFixture, PRIMARY, STANDBY};
use crate::rules::node_shutdown;
use crate::store::Volume;
use crate::testing::Cluster;
use crate::volume::mark_mirrors_restored;

const DAY: Duration = Duration::from_secs(24 * 60 * 60);

/// Returns the record after one pass of the control loop.
pub(super) fn next_volume(mut cluster: Cluster) -> Volume {
    cluster.commit(|store, context, changes| {
        Mirrors::default().run(store, Duration::ZERO, context, changes)
    });
    (**cluster.store.volume_by_name("data").unwrap()).clone()
}

pub(super) fn next_mirror(fixture: &MirrorFixture) -> VolumeMirror {
    next_volume(fixture.cluster()).mirror.unwrap()
}

pub(super) fn standby(fixture: &mut MirrorFixture) -> &mut MirrorStandby {
    fixture.mirror().standby.as_mut().unwrap()
}

#[test]
fn resync_compares_every_block_unless_the_standby_proves_a_clean_stop() {
    // Each row changes a standby that returns with its seal. `None` means that no resync begins.
    let cases: [(&str, Edit, Option<bool>); 9] = [
        ("sealed", |_| {}, Some(false)),
        ("earlier seal", |fixture| fixture.standby.seal = 2, Some(true)),
        ("no seal offered", |fixture| standby(fixture).seal = 0, Some(true)),
        (
            "never sealed",
            |fixture| (standby(fixture).seal, fixture.standby.seal) = (0, 0),
            Some(true),
        ),
        (
            "first standby",
            |fixture| (standby(fixture).seal, standby(fixture).first) = (0, true),
            Some(false),
        ),
        ("repair", |fixture| fixture.differ(Some(PRIMARY)), Some(true)),
        ("no trusted copy", |fixture| fixture.differ(None), None),
        ("unreadable primary", |fixture| fixture.mirror().primary_unreadable = true, None),
        ("stalled standby", |fixture| fixture.standby.stalled = true, None),
    ];

    for (name, edit, expected) in cases {
        let mut fixture = MirrorFixture::new(|fixture| fixture.disconnect(Standalone));
        (standby(&mut fixture).seal, fixture.standby.seal) = (4, 4);
        edit(&mut fixture);

        let mirror = next_mirror(&fixture);
        let is_comparing = (mirror.state() == Syncing).then(|| mirror.standby.unwrap().comparing);
        assert_eq!(is_comparing, expected, "{name}");
    }
}

#[test]
fn standby_from_an_older_release_is_neither_overwritten_nor_promoted() {
    let mut fixture = MirrorFixture::new(|fixture| {
        fixture.disconnect(Standalone);
        fixture.mirror().verification = None;
    });
    let returned = next_mirror(&fixture).standby.unwrap();
    assert!(!returned.comparing && returned.synced_epoch == 6);

    fixture = MirrorFixture::new(|fixture| fixture.mirror().verification = None);
    assert!(!crate::mirror::is_protected(&fixture.cluster().store, &fixture.volume));
}

#[test]
fn volume_keeps_its_roles_while_the_standby_may_have_holes_or_the_better_copy() {
    let cases: [(&str, Edit, bool); 4] = [
        ("compared", |_| {}, true),
        ("never compared", |fixture| fixture.mirror().verification = None, false),
        ("no trusted copy", |fixture| fixture.differ(None), false),
        ("chosen standby", |fixture| fixture.differ(Some(STANDBY)), true),
    ];
    for (name, edit, expected) in cases {
        let fixture = MirrorFixture::new(edit);
        let can_switch = crate::mirror::can_switch(&fixture.cluster().store, &fixture.volume);
        assert_eq!(can_switch, expected, "{name}");
    }
}

#[test]
fn standby_in_doubt_is_excluded_before_its_primary_reboots() {
    let doubts: [Edit; 2] = [|own| own.differ(None), |own| own.mirror().verification = None];
    for doubt in doubts {
        let mut fixture = MirrorFixture::new(doubt);
        assert!(!next_mirror(&fixture).excluding);

        *fixture.node(PRIMARY) = node_shutdown::presumed(fixture.node(PRIMARY));
        assert!(next_mirror(&fixture).excluding);
    }
}

#[test]
fn growth_waits_for_the_choice_of_a_copy() {
    let mut fixture = MirrorFixture::new(|fixture| {
        let wanted_bytes = 2 * fixture.volume.mirror_bytes;
        fixture.volume.mirror_bytes = wanted_bytes;
        fixture.primary.growable_bytes = wanted_bytes;
        fixture.standby.growable_bytes = wanted_bytes;
    });
    assert!(next_mirror(&fixture).excluding);

    fixture.differ(None);
    assert!(!next_mirror(&fixture).excluding);
}

#[test]
fn standby_is_replaced_only_while_the_primary_confirms_its_copy() {
    for (primary_epoch, expected) in [(5, 3), (4, STANDBY)] {
        let mut fixture = MirrorFixture::new(|fixture| fixture.disconnect(Standalone));
        fixture.mirror().next_standby_id = NodeId::from_bits(3).to_string();
        fixture.primary.epoch = primary_epoch;

        assert_eq!(next_volume(fixture.cluster()).standby(), Some(NodeId::from_bits(expected)));
    }
}

#[test]
fn recovery_ignores_the_roles_that_the_backup_has() {
    let [primary_id, standby_id] = [PRIMARY, STANDBY].map(|id| NodeId::from_bits(id).to_string());
    let roles = MirrorRoles { epoch: 5, primary_id, standby_id, ..MirrorRoles::default() };
    let mut fixture = MirrorFixture::new(|fixture| fixture.mirror().restored = true);
    (fixture.primary.roles, fixture.standby.roles) = (Some(roles.clone()), Some(roles));
    assert!(!next_mirror(&fixture).restored);

    let mut cluster = fixture.cluster();
    cluster.commit(|store, context, changes| mark_mirrors_restored(store, context, changes));
    assert!(next_volume(cluster).mirror.unwrap().restored);
}

#[test]
fn standby_whose_disk_keeps_failing_the_comparison_starts_over() {
    for (failures, disk_failure_epoch, starts_over) in [(2, 4, true), (1, 4, false), (2, 2, false)]
    {
        let mut fixture = MirrorFixture::new(|fixture| fixture.disconnect(Standalone));
        standby(&mut fixture).failures = failures;
        fixture.standby.disk_failure_epoch = disk_failure_epoch;
        fixture.standby.set_disk(MirrorDisk::Inconsistent);

        assert_eq!(next_mirror(&fixture).standby_count == 1, starts_over, "{failures} failures");
    }
}

/// Separates the copies after a power cut of both nodes, which have saved the same position.
fn blackout(fixture: &mut MirrorFixture) {
    fixture.interrupt(FailingOver);
    fixture.standby.attachment_id = "new".to_owned();
    for report in [&mut fixture.primary, &mut fixture.standby] {
        report.set_disk(MirrorDisk::Consistent);
        report.position = Some(MirrorPosition {
            generation: 8,
            base_generation: 0,
            epoch: 5,
            transferred_kib: 40,
        });
    }
}

fn position(fixture: &mut MirrorFixture, node: u128) -> &mut MirrorPosition {
    let report = if node == PRIMARY { &mut fixture.primary } else { &mut fixture.standby };
    report.position.as_mut().unwrap()
}

fn continue_alone(fixture: &mut MirrorFixture, node: u128) {
    let position = position(fixture, node);
    (position.base_generation, position.generation) = (position.generation, 10);
}

#[derive(Debug, PartialEq)]
enum Outcome {
    Runs(u128),
    Waits,
    Asks,
}

#[test]
fn only_a_copy_with_every_write_continues() {
    use Outcome::{Asks, Runs, Waits};
    let cases: [(&str, Edit, Outcome); 21] = [
        ("equal", |_| {}, Runs(PRIMARY)),
        ("standby ahead", |own| position(own, STANDBY).transferred_kib = 44, Runs(STANDBY)),
        ("primary ahead", |own| position(own, PRIMARY).transferred_kib = 44, Runs(PRIMARY)),
        (
            "wrapped counter",
            |own| position(own, PRIMARY).transferred_kib = (1 << 31) - 4,
            Runs(STANDBY),
        ),
        ("primary continued", |own| continue_alone(own, PRIMARY), Runs(PRIMARY)),
        ("standby continued", |own| continue_alone(own, STANDBY), Runs(STANDBY)),
        ("primary's disk failed", |own| own.primary.detached = true, Runs(STANDBY)),
        ("standby's disk failed", |own| own.standby.detached = true, Runs(PRIMARY)),
        ("both failed", |own| (own.primary.detached, own.standby.detached) = (true, true), Asks),
        ("absent standby", |own| own.stop_node(STANDBY), Waits),
        ("report from before the separation", |own| own.standby.epoch = 4, Waits),
        ("missing copy", |own| own.standby.missing = true, Asks),
        ("primary lacks the mark", |own| position(own, PRIMARY).epoch = 4, Asks),
        ("reverted primary", |own| own.primary.reverted = true, Asks),
        ("reverted standby", |own| own.standby.reverted = true, Asks),
        ("never compared", |own| own.mirror().verification = None, Runs(PRIMARY)),
        (
            "never compared, and the primary's disk failed",
            |own| (own.mirror().verification, own.primary.detached) = (None, true),
            Asks,
        ),
        (
            "damaged standby that is ahead",
            |own| {
                own.differ(None);
                position(own, STANDBY).transferred_kib = 44;
            },
            Asks,
        ),
        (
            "standby continued before its flush",
            |own| {
                standby(own).unproven = true;
                continue_alone(own, STANDBY);
                position(own, STANDBY).epoch = 3;
            },
            Asks,
        ),
        (
            "source missed the end of the resync",
            |own| {
                standby(own).unproven = true;
                position(own, PRIMARY).base_generation = 6;
                position(own, STANDBY).transferred_kib = 44;
            },
            Runs(PRIMARY),
        ),
        (
            "disk failed during the resync",
            |own| {
                standby(own).unproven = true;
                own.standby.set_disk(MirrorDisk::Inconsistent);
                own.primary.detached = true;
            },
            Asks,
        ),
    ];

    for (name, edit, expected) in cases {
        let mut fixture = MirrorFixture::new(blackout);
        edit(&mut fixture);

        let volume = next_volume(fixture.cluster());
        let outcome = match volume.mirror.as_ref().unwrap().state() {
            Standalone => Runs(volume.node.unwrap().bits()),
            _ if crate::mirror::awaits_adoption(&fixture.cluster().store, &fixture.volume) => Asks,
            _ => Waits,
        };
        assert_eq!(outcome, expected, "{name}");
    }
}

#[test]
fn excluded_standby_with_more_traffic_is_kept() {
    for (standby_kib, is_kept) in [(36, false), (40, false), (44, true)] {
        let mut fixture = MirrorFixture::new(|fixture| fixture.disconnect(Standalone));
        standby(&mut fixture).primary_kib = Some(40);
        fixture.standby.transferred_kib = standby_kib;

        let volume = next_volume(fixture.cluster());
        assert_eq!(crate::mirror::awaits_choice(&volume), is_kept, "{standby_kib} KiB");
        assert_eq!(volume.mirror.unwrap().state() == Syncing, !is_kept, "{standby_kib} KiB");
    }
}

#[test]
fn verification_follows_its_schedule_unless_it_is_requested() {
    for (result, days, requested, is_due) in [
        (Unspecified, None, false, true),
        (Equal, Some(6), false, false),
        (Equal, Some(7), false, true),
        (Equal, Some(0), true, true),
        (Repaired, Some(0), false, false),
        (Repaired, Some(1), false, true),
        (Different, Some(30), false, false),
        (Different, Some(0), true, true),
    ] {
        let (mut cluster, mut fixture) = (Cluster::default(), MirrorFixture::new(|_| {}));
        let verification = fixture.verification();
        verification.set_result(result);
        verification.requested = requested;
        verification.compared_at = days.map(|_| cluster.with(|_, context| context.stamp()));
        fixture.put(&mut cluster);
        cluster.now += days.unwrap_or(0) * DAY;

        let verification = next_volume(cluster).mirror.unwrap().verification.unwrap();
        assert_eq!(verification.running, is_due, "{result:?} {days:?} days ago");
    }
}

#[test]
fn only_a_block_at_rest_on_both_nodes_confirms_a_difference() {
    let recheck = |run, checksum: Option<u64>| MirrorVerificationReport {
        run,
        finished: true,
        rechecking: true,
        checksums: checksum.map(|checksum| (7, checksum)).into_iter().collect(),
        ..MirrorVerificationReport::default()
    };

    for (name, report, expected) in [
        ("different", recheck(2, Some(99)), Different),
        ("equal", recheck(2, Some(11)), Equal),
        ("written meanwhile", recheck(2, None), Equal),
        ("earlier run", recheck(1, Some(99)), Unspecified),
    ] {
        let mut fixture = MirrorFixture::new(|fixture| {
            let verification = fixture.verification();
            (verification.run, verification.running) = (2, true);
            verification.suspect_blocks = vec![7];
        });
        fixture.primary.verification = Some(recheck(2, Some(11)));
        fixture.standby.verification = Some(report);

        let volume = next_volume(fixture.cluster());
        assert_eq!(crate::mirror::awaits_choice(&volume), expected == Different, "{name}");
        assert_eq!(volume.mirror.unwrap().verification.unwrap().result(), expected, "{name}");
    }
}
