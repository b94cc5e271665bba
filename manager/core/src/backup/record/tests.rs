//! Tests of the record against deleted, forged and interrupted backups.

use std::time::Duration;

use shoal_proto::api::time::timestamp;
use shoal_proto::v1::{
    BackupJob, BackupPolicy, BackupRepository, BackupSummary, ClusterRecovery, ClusterState,
    RecoveryMode, ReportVolumeStepRequest, SavedSnapshot, SnapshotDoubt, VolumeOperation,
    VolumeOperationKind, VolumePhase, VolumeState,
};
use shoal_proto::{PROTOCOL_VERSION, VolumeId};

use super::*;
use crate::store::{self, Meta, Volume};
use crate::testing::{Cluster, node};

const BUCKET: &str = "s3:host/bucket/data";
const HOUR: Duration = Duration::from_secs(3600);
const YEAR: Duration = Duration::from_secs(365 * 24 * 3600);

/// A cluster whose volume `data` is on `node`, and the contents of its repository.
struct Site {
    cluster: Cluster,
    location: &'static str,
    node: u128,
    repository: Vec<VolumeSnapshot>,
    keep_last: u32,
}

impl Site {
    fn new(location: &'static str) -> Self {
        let mut site = Self {
            cluster: Cluster::default(),
            location,
            node: 1,
            repository: Vec::new(),
            keep_last: 2,
        };
        site.set_recovery(None);
        for number in [1, 2] {
            let mut node = node(number);
            node.description.protocol = PROTOCOL_VERSION;
            site.cluster.put(node);
        }
        site
    }

    fn set_recovery(&mut self, recovery: Option<ClusterRecovery>) {
        let state = ClusterState {
            id: "original".into(),
            protocol: PROTOCOL_VERSION,
            recovery,
            ..ClusterState::default()
        };
        self.cluster.put(store::Cluster { meta: Meta::default(), state });
    }

    /// Puts a snapshot into the repository whose ID repeats `name`, dated `ahead` of the clock.
    fn upload(&mut self, name: &str, attempt: &str, ahead: Duration) -> String {
        self.cluster.now += HOUR;
        let id = name.repeat(64 / name.len());
        self.repository.push(VolumeSnapshot {
            id: id.clone(),
            created_at: Some(timestamp(self.cluster.now + ahead)),
            instance: self.cluster.store.instance().to_owned(),
            attempt: attempt.to_owned(),
            ..VolumeSnapshot::default()
        });
        id
    }

    /// Starts the backup with the ID `attempt`.
    fn start(&mut self, attempt: &str) {
        let repository = BackupRepository { location: self.location.into(), ..Default::default() };
        let keep = [("last".to_owned(), self.keep_last)].into();
        let policy = BackupPolicy { repository: Some(repository), keep, ..Default::default() };
        let job = BackupJob { policy: Some(policy), ..BackupJob::default() };

        let mut volume = Volume::with_id(VolumeId::from_bits(1), "data");
        volume.relocate(&node(self.node), volume.copy_id.clone(), VolumeState::Ready);
        volume.operation = Some(VolumeOperation {
            id: attempt.into(),
            kind: VolumeOperationKind::Backup.into(),
            phase: VolumePhase::Online.into(),
            target_node_id: NodeId::from_bits(self.node).to_string(),
            jobs: [("data".to_owned(), job)].into(),
            ..VolumeOperation::default()
        });
        self.cluster.put(volume);
    }

    fn report(&mut self, from: u128, attempt: &str, id: String) -> Result<Expiry, RecordError> {
        let report = ReportVolumeStepRequest {
            operation_id: attempt.into(),
            phase: VolumePhase::Online.into(),
            saved: Some(SavedSnapshot {
                volume: "data".into(),
                id,
                listed: self.repository.clone(),
            }),
            ..ReportVolumeStepRequest::default()
        };
        self.cluster.commit(|store, context, changes| {
            record_volume_snapshot(store, NodeId::from_bits(from), &report, context, changes)
        })
    }

    /// Backs up the volume without deleting anything. Returns the names of the expired snapshots.
    fn save(&mut self, name: &str) -> String {
        self.start(name);
        let id = self.upload(name, name, Duration::ZERO);
        let expiry = self.report(self.node, name, id).unwrap();
        expiry.expired.iter().map(|snapshot| &snapshot.id[..1]).collect()
    }

    /// Runs a complete backup for each letter. Returns the names of the deleted snapshots.
    fn back_up(&mut self, names: &str) -> String {
        let mut deleted = String::new();
        for name in names.chars() {
            let expired = self.save(&name.to_string());
            self.delete(&expired);
            deleted.push_str(&expired);
        }
        deleted
    }

    fn delete(&mut self, names: &str) {
        self.repository.retain(|snapshot| !names.contains(&snapshot.id[..1]));
    }

    fn audit_since(&mut self, before: &Store) {
        let listing = Listing {
            name: "data",
            location: self.location,
            node: NodeId::from_bits(self.node),
            snapshots: &self.repository,
        };
        self.cluster
            .commit(|store, context, changes| audit(store, before, &listing, context, changes));
    }

    fn audit(&mut self) {
        self.audit_since(&self.cluster.store.clone());
    }

    fn loss(&self) -> String {
        losses(&self.cluster.store, "data").concat()
    }

    fn record(&self) -> &SnapshotRecord {
        self.cluster.store.snapshot_record(self.location).unwrap()
    }

    /// Returns the names of the trusted snapshots, oldest first.
    fn trusted(&self) -> String {
        let mut all = self.repository.clone();
        mark_snapshots(&self.cluster.store, self.location, &mut all, self.cluster.now);
        all.retain(VolumeSnapshot::is_trusted);
        all.iter().map(|snapshot| &snapshot.id[..1]).collect()
    }
}

#[test]
fn emptied_repository_is_a_loss_until_it_is_acknowledged() {
    let mut site = Site::new(BUCKET);
    site.back_up("ab");
    let versions = std::mem::take(&mut site.repository);
    site.back_up("cde");
    assert!(site.loss().contains("emptied or replaced, and 2 snapshots"), "{}", site.loss());

    assert!(
        site.cluster
            .commit(|store, context, changes| acknowledge_loss(store, "data", context, changes))
    );
    site.audit();
    assert_eq!(site.loss(), "");

    site.repository.extend(versions);
    assert_eq!(site.trusted(), "abde");
}

#[test]
fn one_vanished_snapshot_is_a_loss() {
    let mut site = Site::new(BUCKET);
    site.back_up("ab");
    site.delete("a");
    site.audit();
    assert_eq!(site.loss(), format!("1 snapshot vanished from {BUCKET}"));
}

#[test]
fn forged_snapshots_are_reported_and_expire_nothing() {
    let mut site = Site::new(BUCKET);
    site.back_up("a");
    site.upload("x", "a", Duration::ZERO);
    site.upload("y", "a", YEAR);
    assert_eq!(site.back_up("b"), "");
    assert_eq!(site.back_up("c"), "a");
    assert_eq!((site.trusted().as_str(), site.record().state.unrecorded.len()), ("bc", 2));

    site.cluster.now += 2 * YEAR;
    assert_eq!(site.trusted(), "bc");
}

#[test]
fn first_listing_records_all_but_future_snapshots() {
    let mut site = Site::new(BUCKET);
    site.upload("a", "", Duration::ZERO);
    site.upload("f", "", Duration::ZERO);
    site.repository[1].instance = "another".into();
    site.upload("y", "", YEAR);
    assert_eq!(site.trusted(), "af");

    site.audit();
    site.cluster.now += 2 * YEAR;
    assert_eq!(site.trusted(), "af");
    site.delete("f");
    site.audit();
    assert_eq!(site.loss(), "");
}

#[test]
fn snapshot_of_a_node_whose_clock_is_ahead_gets_the_date_of_its_report() {
    let mut site = Site::new(BUCKET);
    site.start("a");
    let id = site.upload("a", "a", YEAR);
    site.report(1, "a", id).unwrap();
    site.back_up("b");
    assert_eq!(site.trusted(), "ab");
    assert_eq!(site.back_up("c"), "a");
}

#[test]
fn interrupted_backups_and_deletions_are_no_findings() {
    let mut site = Site::new(BUCKET);
    site.back_up("ab");
    assert_eq!(site.save("c"), "a");
    // The deletion has not happened, and the next backup needs two tries.
    site.upload("x", "d", Duration::ZERO);
    assert_eq!(site.back_up("d"), "abx");

    let ids = ["c".repeat(64)];
    site.cluster.commit(|store, context, changes| release(store, BUCKET, &ids, context, changes));
    site.audit();
    site.delete("c");
    site.audit();
    assert!(site.loss().is_empty() && site.record().state.unrecorded.is_empty());
    assert_eq!(site.record().state.snapshots.len(), 1);
}

#[test]
fn listing_from_before_a_backup_is_ignored() {
    let mut site = Site::new(BUCKET);
    site.back_up("a");
    let before = site.cluster.store.clone();
    site.back_up("b");
    site.delete("b");
    site.audit_since(&before);
    assert_eq!(site.loss(), "");
}

#[test]
fn only_the_node_that_runs_the_backup_changes_the_record() {
    let mut site = Site::new(BUCKET);
    site.back_up("a");
    site.start("b");
    let id = site.upload("b", "b", Duration::ZERO);
    for (from, attempt) in [(2, "b"), (1, "a")] {
        assert_eq!(site.report(from, attempt, id.clone()).err(), Some(RecordError::NotAssigned));
    }
    assert_eq!(site.trusted(), "a");
}

#[test]
fn nodes_may_have_different_directories_at_one_location() {
    let mut site = Site::new("/backups/data");
    site.back_up("a");
    let first_disk = std::mem::take(&mut site.repository);
    site.node = 2;
    site.back_up("b");

    site.node = 1;
    site.repository = first_disk;
    site.back_up("c");
    assert_eq!(site.loss(), "");
    site.repository.clear();
    site.audit();
    assert!(site.loss().contains("2 snapshots"));
}

#[test]
fn another_location_loses_nothing_and_a_copy_keeps_the_record() {
    let mut site = Site::new(BUCKET);
    site.back_up("ab");
    site.upload("x", "b", Duration::ZERO);
    site.delete("a");
    site.location = "s3:host/copy/data";
    site.back_up("c");
    assert_eq!(site.trusted(), "bc");

    site.location = "s3:host/empty/data";
    site.repository.clear();
    site.back_up("d");
    assert_eq!(site.loss(), "");
}

#[test]
fn restored_cluster_excuses_what_its_original_has_done_since() {
    let mut site = Site::new(BUCKET);
    site.back_up("ab");
    let backup = site.cluster.store.clone();
    site.back_up("c");

    site.cluster.store = backup;
    site.set_recovery(Some(ClusterRecovery {
        mode: RecoveryMode::Resume.into(),
        instance: "restored".into(),
        former_instance: "original".into(),
        ..ClusterRecovery::default()
    }));
    site.back_up("d");
    assert!(site.loss().is_empty() && site.record().state.unrecorded.is_empty());
    assert_eq!(site.trusted(), "bd");

    site.delete("b");
    site.audit();
    assert!(site.loss().contains("1 snapshot"));
}

#[test]
fn records_are_bounded() {
    let mut site = Site::new(BUCKET);
    site.keep_last = u32::MAX;
    for number in 0..limits::MAX_SNAPSHOTS + 10 {
        site.upload(&format!("{number:04}"), "", Duration::ZERO);
    }
    site.back_up("a");
    assert_eq!(site.record().state.snapshots.len(), limits::MAX_SNAPSHOTS);
    assert_eq!(site.trusted().len(), site.repository.len());

    for number in 0..2 * limits::MAX_LOCATIONS {
        site.location = format!("s3:host/{number}/data").leak();
        site.repository.clear();
        site.back_up("b");
    }
    assert_eq!(site.cluster.store.snapshot_records().count(), limits::MAX_LOCATIONS);
}

#[test]
fn future_copy_of_a_backup_does_not_hide_it_on_an_empty_host() {
    let now = Cluster::default().now;
    let backup = |id: &str, snapshot_id: &str, date| BackupSummary {
        id: id.into(),
        snapshot_id: snapshot_id.into(),
        created_at: Some(timestamp(date)),
        ..BackupSummary::default()
    };
    let listed = vec![
        backup("run", "real", now),
        backup("run", "copy", now + YEAR),
        backup("new", "forged", now + YEAR),
    ];

    let marked = mark_backups(&Store::default(), BUCKET, listed, now);
    let found =
        Vec::from_iter(marked.iter().map(|backup| (backup.snapshot_id.as_str(), backup.doubt())));
    assert_eq!(found, [("real", SnapshotDoubt::Unspecified), ("forged", SnapshotDoubt::Future)]);
}

#[test]
fn replaced_key_cannot_add_a_backup_after_the_first_of_its_successor() {
    let backup = |id: &str, seconds: i64| shoal_proto::v1::BackupSummary {
        snapshot_id: id.to_owned(),
        created_at: Some(shoal_proto::Timestamp { seconds, nanos: 0 }),
        ..Default::default()
    };
    let own = [backup("first", 20), backup("second", 40)];
    let all = [backup("old", 10), own[0].clone(), backup("a", 30), own[1].clone(), backup("b", 50)];

    for (own, expected) in [(&own[..], "old first second"), (&[][..], "old first a second b")] {
        let mut listed = all.to_vec();
        super::drop_late_backups_of_replaced_keys(&mut listed, own);
        let ids: Vec<&str> = listed.iter().map(|backup| backup.snapshot_id.as_str()).collect();
        assert_eq!(ids.join(" "), expected);
    }
}

#[test]
fn loss_ends_once_every_snapshot_has_returned() {
    let mut site = Site::new(BUCKET);
    site.back_up("ab");
    let mut away = std::mem::take(&mut site.repository);
    site.audit();
    assert!(site.loss().contains("2 snapshots"), "{}", site.loss());

    for expected in [format!("1 snapshot vanished from {BUCKET}"), String::new()] {
        site.repository.push(away.remove(0));
        site.audit();
        assert_eq!(site.loss(), expected);
    }
}

#[test]
fn snapshot_awaits_its_record_only_while_its_backup_runs() {
    let mut site = Site::new(BUCKET);
    site.start("a");
    site.start("b");
    for (doubt, attempt, expected) in [
        (SnapshotDoubt::Unrecorded, "b", true),
        (SnapshotDoubt::Unrecorded, "a", false),
        (SnapshotDoubt::Future, "b", false),
        (SnapshotDoubt::Unspecified, "b", false),
    ] {
        let awaits = awaits_record(&site.cluster.store, doubt, attempt);
        assert_eq!(awaits, expected, "{doubt:?} {attempt}");
    }
}
