//! The alerts of a mirrored volume that runs on node 1.

use shoal_proto::PROTOCOL_VERSION;
use shoal_proto::v1::MirrorVerificationResult::{Equal, Repaired};
use shoal_proto::v1::{ClusterState, MirrorState, VolumeMirror, VolumeState};

use super::*;
use crate::mirror::fixture::{Edit, MirrorFixture};
use crate::rules::node_shutdown::RETURN_TIMEOUT;

fn fixture(was_protected: bool, planned: bool) -> Fixture {
    let mut fixture = Fixture::new();
    let state = ClusterState { protocol: PROTOCOL_VERSION, ..ClusterState::default() };
    fixture.cluster.put(crate::store::Cluster { meta: Default::default(), state });
    fixture.set_node(1, NodeState::Ready);
    let mut volume = Volume::with_id(VolumeId::from_bits(1), "data");
    volume.relocate(&node(1), "copy".to_owned(), VolumeState::Ready);
    volume.mirror = Some(VolumeMirror {
        state: MirrorState::Standalone.into(),
        degraded_at: was_protected.then(|| timestamp(fixture.cluster.now)),
        planned,
        ..VolumeMirror::default()
    });
    fixture.cluster.put(volume);
    assert_eq!(fixture.after(0), NONE);
    fixture
}

#[test]
fn only_lost_protection_raises_an_alert() {
    assert_eq!(fixture(false, false).after(3600), NONE);
    assert_eq!(fixture(true, false).after(10), ["mirror_degraded"]);
}

#[test]
fn planned_loss_of_protection_raises_an_alert_only_if_it_lasts() {
    let mut fixture = fixture(true, true);
    assert_eq!(fixture.after(RETURN_TIMEOUT.as_secs() - 1), NONE);
    assert_eq!(fixture.after(1), ["mirror_degraded"]);
}

#[test]
fn loss_of_the_only_copy_does_not_announce_a_recovery() {
    let mut fixture = fixture(true, false);
    fixture.after(10);
    fixture.set_node(1, NodeState::Down);
    fixture.after(0);
    assert_eq!(fixture.after(10), ["mirror_degraded", "node_down", "mirror_waiting"]);
}

/// Applies `edit` to a protected mirror, and returns its alerts after `seconds`.
fn alerts_after(fixture: &mut Fixture, seconds: u64, edit: Edit) -> Vec<String> {
    MirrorFixture::new(edit).put(&mut fixture.cluster);
    fixture.after(0);
    fixture.after(seconds);

    let describe = |alert: &Arc<Alert>| {
        format!("{} {}: {}", alert.severity.name(), alert.condition.name(), alert.summary)
    };
    fixture.cluster.store.alerts().map(describe).collect()
}

#[test]
fn each_fault_raises_one_alert_that_names_its_cause() {
    let cases: [(u64, &str, &str, Edit); 6] = [
        (0, "critical mirror_different", "differ in 8", |mirror| mirror.differ(None)),
        (0, "warning mirror_different", "were repaired", |mirror| {
            mirror.verification().set_result(Repaired);
        }),
        (0, "critical mirror_filesystem", "bad inode", |mirror| {
            mirror.primary.filesystem_problem = "bad inode".into();
        }),
        (10, "critical mirror_waiting", "the disk of node-1 has stalled", |mirror| {
            mirror.disconnect(MirrorState::Standalone);
            mirror.primary.stalled = true;
        }),
        (10, "warning mirror_degraded", "the disk of the standby node-2 has stalled", |mirror| {
            mirror.disconnect(MirrorState::Standalone);
            mirror.mirror().planned = true;
            mirror.standby.stalled = true;
        }),
        (10, "warning mirror_degraded", "the disk of the primary node-1 failed", |mirror| {
            mirror.disconnect(MirrorState::Standalone);
            mirror.mirror().primary_unreadable = true;
        }),
    ];
    for (seconds, name, text, edit) in cases {
        let alerts = alerts_after(&mut Fixture::new(), seconds, edit);
        let is_expected = |alert: &String| alert.starts_with(name) && alert.contains(text);
        assert!(alerts.iter().map(is_expected).eq([true]), "{name}: {alerts:?}");
    }
}

#[test]
fn difference_is_announced_each_time_and_ends_with_an_equal_verification() {
    let steps: [(&[bool], Edit); 4] = [
        (&[false], |mirror| mirror.differ(None)),
        (&[], |mirror| mirror.verification().set_result(Repaired)),
        (&[false], |mirror| mirror.differ(None)),
        (&[true], |mirror| mirror.verification().set_result(Equal)),
    ];
    let mut fixture = Fixture::new();
    for (recoveries, edit) in steps {
        alerts_after(&mut fixture, 0, edit);
        fixture.cluster.now += Duration::from_secs(3600);
        assert_eq!(fixture.deliver(), recoveries);
    }
}

#[test]
fn filesystem_alert_ends_only_once_the_volume_is_mounted_without_errors() {
    let steps: [(usize, Edit); 3] = [
        (1, |mirror| mirror.primary.filesystem_problem = "bad inode".into()),
        (1, |mirror| mirror.primary.mounted = false),
        (0, |_| {}),
    ];
    let mut fixture = Fixture::new();
    for (count, edit) in steps {
        assert_eq!(alerts_after(&mut fixture, 0, edit).len(), count);
    }
}
