//! Tests a mirror whose service also uses a volume without a mirror.

use shoal_proto::v1::MirrorState::{FailingOver, Standalone, Switching};
use shoal_proto::v1::{VolumeProtection, VolumeState, VolumeUser};
use shoal_proto::{NodeId, TaskId, Timestamp, VolumeId};

use super::checks::{next_volume, standby};
use crate::mirror::fixture::{MirrorFixture, PRIMARY, STANDBY};
use crate::mirror::status;
use crate::store::Volume;
use crate::testing::{Cluster, node, service};

const THIRD: u128 = 3;

#[derive(Debug, Clone, Copy)]
enum Other {
    Named,
    Anonymous,
    EmptyAnonymous,
}

/// Returns a cluster in which `db` uses the mirror, and another volume on the node `number`.
fn cluster(mut fixture: MirrorFixture, kind: Other, number: u128) -> Cluster {
    let name = match kind {
        Other::Named => "logs".to_owned(),
        _ => format!("{}-{:016}", TaskId::from_bits(9), 0),
    };
    let mut other = Volume::with_id(VolumeId::from_bits(2), &name);
    other.relocate(&node(number), "copy".to_owned(), VolumeState::Ready);
    other.empty = matches!(kind, Other::EmptyAnonymous);
    for volume in [&mut fixture.volume, &mut other] {
        volume.users = vec![VolumeUser { service: "db".to_owned(), ..VolumeUser::default() }];
    }

    let mut cluster = fixture.cluster();
    cluster.put(service(1, "db", 1));
    cluster.put(other);
    cluster
}

#[test]
fn mirror_switches_to_the_data_that_its_service_needs() {
    for (kind, number, switches) in [
        (Other::Named, STANDBY, true),
        (Other::Anonymous, STANDBY, true),
        (Other::EmptyAnonymous, STANDBY, false),
        (Other::Named, PRIMARY, false),
        (Other::Named, THIRD, false),
    ] {
        let volume = next_volume(cluster(MirrorFixture::new(|_| {}), kind, number));
        assert_eq!(volume.mirror.unwrap().state() == Switching, switches, "{kind:?} on {number}");
    }
}

#[test]
fn only_a_whole_group_counts_as_failing_over() {
    for (kind, expected) in [
        (Other::Named, VolumeProtection::Waiting),
        (Other::Anonymous, VolumeProtection::Waiting),
        (Other::EmptyAnonymous, VolumeProtection::FailingOver),
    ] {
        let mut fixture = MirrorFixture::new(|own| own.disconnect(FailingOver));
        fixture.stop_node(PRIMARY);

        let store = cluster(fixture, kind, PRIMARY).store;
        let status = status(&store, store.volume_by_name("data").unwrap()).unwrap();
        assert_eq!(status.protection(), expected, "{kind:?}: {}", status.message);
    }
}

#[test]
fn absent_standby_with_the_rest_of_the_group_is_not_replaced() {
    for (kind, expected) in
        [(Other::Named, STANDBY), (Other::Anonymous, STANDBY), (Other::EmptyAnonymous, THIRD)]
    {
        let mut fixture = MirrorFixture::new(|own| own.disconnect(Standalone));
        fixture.stop_node(STANDBY);
        standby(&mut fixture).away_since = Some(Timestamp::default());

        let volume = next_volume(cluster(fixture, kind, STANDBY));
        assert_eq!(volume.standby(), Some(NodeId::from_bits(expected)), "{kind:?}");
    }
}
