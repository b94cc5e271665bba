//! Tests of what makes a backup complete.

use shoal_proto::TaskId;
use shoal_proto::v1::BackupSkip;

use super::*;

fn anonymous_name() -> String {
    format!("{}-{}", TaskId::from_bits(1), "0".repeat(16))
}

/// Returns a cluster in which service `d` of the stack `other` has also written to `name`.
fn cluster_with(name: &str) -> Cluster {
    let mut cluster = cluster(None);
    add_volume(&mut cluster, name, "d", 2);
    cluster
}

/// Runs a backup of `other` whose node skips the volume `name`, if its job allows that.
fn back_up_skipping(cluster: &mut Cluster, name: &str, skip: BackupSkip) -> RestorePoint {
    request(cluster, "other");
    while let Some(volume) = settle(cluster).pop() {
        let operation = volume.operation.clone().unwrap();
        let result = |(volume, job): (&String, &BackupJob)| {
            let is_skipped = volume == name && (job.max_bytes > 0 || job.only_if_written);
            let result = match is_skipped {
                true => BackupResult { skip: skip.into(), ..Default::default() },
                false => BackupResult { snapshot_id: "snapshot".into(), ..Default::default() },
            };
            (volume.clone(), result)
        };
        let report = ReportVolumeStepRequest {
            operation_id: operation.id.clone(),
            phase: operation.phase,
            results: operation.jobs.iter().map(result).collect(),
            ..Default::default()
        };
        cluster.commit(|store, context, changes| {
            volume_operation::report(store, volume.node.unwrap(), &report, context, changes);
        });
        cluster.commit(volume_operation::reconcile);
    }

    let run = running(&cluster.store).unwrap().clone();
    let backup = contents::of(&cluster.store, &run).unwrap().job.backup.unwrap();
    let point = RestorePoint::from_backup(&cluster.store, &cluster.store, &backup, "other");
    let saved = Ok(SavedState::default());
    cluster.commit(|store, context, changes| finish(store, &run.id, &saved, context, changes));
    point.unwrap()
}

fn last_error(cluster: &Cluster) -> &str {
    &runs_of(&cluster.store, "other").next().unwrap().error
}

fn lacks(point: &RestorePoint, name: &str) -> bool {
    point.lacks(point.store.volumes_named(name).next().unwrap())
}

#[test]
fn anonymous_volume_and_host_path_are_saved_by_default() {
    for name in [anonymous_name(), "/srv/db".to_owned()] {
        let mut cluster = cluster_with(&name);
        let point = back_up_skipping(&mut cluster, "", BackupSkip::Unspecified);
        assert_eq!(snapshots(&point), ["snapshot"; 2], "{name}");
        assert!(!point.backup.unwrap().incomplete && last_error(&cluster).is_empty(), "{name}");
    }
}

#[test]
fn unwritten_volume_is_neither_saved_nor_missed() {
    let name = anonymous_name();
    let mut cluster = cluster_with(&name);
    let point = back_up_skipping(&mut cluster, &name, BackupSkip::Unwritten);
    assert!(!lacks(&point, &name) && point.volumes.len() == 1);
    let backup = point.backup.unwrap();
    assert_eq!((backup.incomplete, backup.volumes, last_error(&cluster)), (false, 1, ""));

    // Once the volume has a snapshot, only a newer one keeps a restore from bringing that back.
    back_up_skipping(&mut cluster, "", BackupSkip::Unspecified);
    assert_eq!(back_up_skipping(&mut cluster, &name, BackupSkip::Unwritten).volumes.len(), 2);
}

#[test]
fn lost_node_fails_a_backup_only_for_written_data() {
    for empty in [true, false] {
        let (name, mut down) = (anonymous_name(), node(3));
        let mut cluster = cluster(None);
        down.status.set_state(NodeState::Down);
        cluster.put(down);
        add_volume(&mut cluster, &name, "d", 3);
        cluster.put(Volume { empty, ..Volume::clone(&volume_named(&cluster, &name)) });

        let point = back_up_skipping(&mut cluster, "", BackupSkip::Unspecified);
        assert_eq!(lacks(&point, &name), !empty);
        assert_eq!(point.backup.unwrap().has_failed_for("other"), !empty);
    }
}

#[test]
fn oversized_path_makes_the_backup_incomplete_until_it_shrinks() {
    let mut cluster = cluster_with("/srv/media");
    let point = back_up_skipping(&mut cluster, "/srv/media", BackupSkip::TooLarge);
    assert!(lacks(&point, "/srv/media"));

    let backup = point.backup.unwrap();
    let reason = "path /srv/media is left out: a path above 10 GiB needs";
    assert!(backup.lacks_part_of("other") && !backup.has_failed_for("other"));
    assert!(backup.reasons["other"].starts_with(reason), "{backup:?}");
    assert!(last_error(&cluster).starts_with(reason));

    let point = back_up_skipping(&mut cluster, "", BackupSkip::Unspecified);
    assert!(!point.backup.unwrap().incomplete && last_error(&cluster).is_empty());
}

#[test]
fn scheduled_run_takes_the_first_snapshot_of_a_volume_with_its_own_schedule() {
    let mut cluster =
        cluster(Some(BackupPolicy { schedule: "@yearly".into(), ..Default::default() }));
    cluster.now += 2 * DAY;
    assert_eq!(snapshots(&complete(&mut cluster))[0], "aaaaaaaa");
}
