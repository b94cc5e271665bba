//! One cause raises one alert.

use shoal_proto::BackupId;
use shoal_proto::v1::{self, BackupRunPhase};
use shoal_proto::volume::recovery_key::RecoveryKey;

use super::*;
use crate::backup_policy::use_repository;
use crate::store::BackupRun;

/// Adds a volume on node 1 for each error, with which its backup has just failed.
fn fail_backups(fixture: &mut Fixture, errors: &[&str]) {
    for (number, error) in (1..).zip(errors) {
        let mut volume = Volume::with_id(VolumeId::from_bits(number), &format!("data{number}"));
        volume.node = Some(node(1).id);
        volume.backup.error = (*error).to_owned();
        volume.backup.attempted_at = Some(timestamp(fixture.cluster.now));
        fixture.cluster.put(volume);
    }
}

/// Adds a cluster policy, and a failed backup of the cluster that has the volumes.
fn fail_run(fixture: &mut Fixture, saved: Option<v1::SavedState>) {
    let mut object = (**fixture.cluster.store.cluster().unwrap()).clone();
    use_repository(&mut object.state, "/backups", Vec::new(), &RecoveryKey::from_random([1; 32]));
    object.state.backup.get_or_insert_default().policy = Some(v1::BackupPolicy::default());
    fixture.cluster.put(object);

    let store = &fixture.cluster.store;
    let volumes = store.volumes().map(|volume| v1::BackupRunVolume {
        volume_id: volume.id.to_string(),
        error: volume.backup.error.clone(),
        ..Default::default()
    });
    let id = BackupId::from_bits(1);
    let now = Some(timestamp(fixture.cluster.now));
    let run = v1::BackupRun {
        id: id.to_string(),
        instance: store.instance().to_owned(),
        phase: BackupRunPhase::Failed.into(),
        started_at: now,
        ended_at: now,
        error: "a part failed".to_owned(),
        volumes: volumes.collect(),
        saved,
        ..Default::default()
    };
    fixture.cluster.put(BackupRun { id, meta: Default::default(), run });
}

#[test]
fn wrong_key_of_the_cluster_policy_raises_one_alert() {
    let mut fixture = Fixture::upgraded();
    fail_backups(&mut fixture, &["access denied", "the repository is unavailable"]);
    fail_run(&mut fixture, None);

    assert_eq!(fixture.after(1), ["backup_failed"]);
    fixture.assert_says("completely; this also affects volume data1, volume data2");
}

#[test]
fn failure_of_one_volume_raises_no_alert_for_the_cluster() {
    let mut fixture = Fixture::upgraded();
    fail_backups(&mut fixture, &["exit code 1"]);
    fail_run(&mut fixture, Some(v1::SavedState::default()));

    assert_eq!(fixture.after(1), ["backup_failed"]);
    fixture.assert_says("volume data1 was not backed up");
}

#[test]
fn volumes_share_an_alert_only_for_the_same_error() {
    let mut fixture = Fixture::upgraded();
    fail_backups(&mut fixture, &["s3:b/data1: denied", "s3:b/data2: denied", "disk full"]);

    assert_eq!(fixture.after(1), ["backup_failed", "backup_failed"]);
    fixture.assert_says("denied; this also affects volume data2");
}

#[test]
fn node_that_is_down_stands_for_its_backups_until_it_returns() {
    let mut fixture = Fixture::upgraded();
    fixture.set_node(1, NodeState::Down);
    fail_backups(&mut fixture, &["node-1 is down", "node-1 is down"]);
    assert_eq!(fixture.after(1), ["node_down"]);
    fixture.assert_says("is down; this also affects volume data1, volume data2");

    fixture.set_node(1, NodeState::Ready);
    assert_eq!(fixture.after(1), ["backup_failed"]);
}

#[test]
fn active_alert_does_not_end_when_a_possible_cause_begins() {
    let mut fixture = Fixture::upgraded();
    fail_backups(&mut fixture, &["access denied"]);
    assert_eq!(fixture.after(1), ["backup_failed"]);

    fixture.set_node(1, NodeState::Down);
    assert_eq!(fixture.during(5), ["backup_failed", "node_down"]);
}
