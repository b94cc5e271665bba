//! The alerts of a mirrored volume that runs on node 1 without a standby.

use shoal_proto::PROTOCOL_VERSION;
use shoal_proto::v1::{ClusterState, MirrorState, VolumeMirror, VolumeState};

use super::*;
use crate::node_shutdown::RETURN_TIMEOUT;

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
