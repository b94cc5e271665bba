//! Tests the records and reports of protocol 11, which a rolling upgrade leaves to this leader.

use shoal_proto::v1::MirrorState::{FailingOver, Protected, Syncing};
use shoal_proto::v1::{TaskState, VolumeUser};
use shoal_proto::{NodeId, PROTOCOL_VERSION};

use super::checks::{next_mirror, next_volume, standby};
use crate::mirror::fixture::{MirrorFixture, PRIMARY};
use crate::mirror::{sanitize, status};
use crate::testing::{placed, service, task};

#[test]
fn recent_disk_failure_counts_as_a_detached_disk() {
    for (protocol, disk_failure_epoch, is_detached) in
        [(11, 5, true), (11, 4, true), (11, 3, false), (11, 0, false), (PROTOCOL_VERSION, 5, false)]
    {
        let mut fixture = MirrorFixture::new(|_| {});
        fixture.node(PRIMARY).description.protocol = protocol;
        fixture.primary.disk_failure_epoch = disk_failure_epoch;

        let reports = [("device".to_owned(), fixture.primary.clone())].into();
        let kept = sanitize(&fixture.cluster().store, NodeId::from_bits(PRIMARY), &reports);
        assert_eq!(kept["device"].detached, is_detached, "{protocol} {disk_failure_epoch}");
    }
}

#[test]
fn interrupted_resync_needs_the_mark_of_its_epoch() {
    let mut fixture = MirrorFixture::new(|own| own.interrupt(Syncing));
    standby(&mut fixture).synced_epoch = 0;

    let mirror = next_mirror(&fixture);
    assert_eq!(mirror.state(), FailingOver);
    assert_eq!(mirror.standby.map(|own| (own.synced_epoch, own.unproven)), Some((5, true)));
}

#[test]
fn protected_standby_counts_as_admitted() {
    let fixture = MirrorFixture::new(|own| standby(own).unproven = true);
    assert!(!next_mirror(&fixture).standby.unwrap().unproven);
}

#[test]
fn interrupted_primary_with_an_anonymous_volume_waits_for_the_upgrade() {
    for (protocol, expected) in [(11, Protected), (PROTOCOL_VERSION, FailingOver)] {
        let mut fixture = MirrorFixture::new(|own| own.interrupt(Protected));
        fixture.volume.users = vec![VolumeUser { service: "db".into(), ..VolumeUser::default() }];
        let db = service(1, "db", 1);
        let mut failed = placed(task(1, &db, 1), PRIMARY, TaskState::Failed);
        failed.status.lineage = 1;
        failed.status.anonymous_volumes = vec![format!("{}-{:016}", failed.id, 0)];

        let mut cluster = fixture.cluster();
        let mut settings = (**cluster.store.cluster().unwrap()).clone();
        settings.state.protocol = protocol;
        cluster.put(settings);
        cluster.put(db);
        cluster.put(failed);

        let message = status(&cluster.store, &fixture.volume).unwrap().message;
        assert_eq!(message.contains("finish the upgrade"), protocol == 11, "{message}");
        assert_eq!(next_volume(cluster).mirror.unwrap().state(), expected, "{protocol}");
    }
}
