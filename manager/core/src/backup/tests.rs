//! Tests of backup policies, their schedule and the distribution of their secrets.

use std::time::Duration;

use shoal_proto::NodeId;
use shoal_proto::v1::{
    BackupDump, BackupPolicy, PayloadKind, PayloadSpec, RestoreVolumeRequest, StackPayload,
    StackSpec, StackVolume, VolumeOperationKind as Kind, VolumePhase, VolumeState,
};

use super::*;
use crate::backup_policy::{PolicyError, check_stack};
use crate::conflict::WAIT_TIMEOUT;
use crate::restore::volume_restore::start_restore;
use crate::secrets_configs;
use crate::testing::{Cluster, node, stack, stack_spec};
use crate::volume_operation::{cancel, steps};

const HOUR: Duration = Duration::from_secs(3600);

fn secret() -> PayloadSpec {
    PayloadSpec { name: "key".into(), kind: PayloadKind::Secret.into(), ..PayloadSpec::default() }
}

fn spec(location: &str, edit: fn(&mut BackupPolicy)) -> StackSpec {
    let repository = BackupRepository {
        location: location.into(),
        password_secret: "key".into(),
        ..BackupRepository::default()
    };
    let mut policy = BackupPolicy {
        repository: Some(repository),
        schedule: "@hourly".into(),
        stop: true,
        ..BackupPolicy::default()
    };
    edit(&mut policy);
    StackSpec {
        volumes: vec![StackVolume {
            name: "data".into(),
            backup: Some(policy),
            ..StackVolume::default()
        }],
        payloads: vec![StackPayload { spec: Some(secret()), ..StackPayload::default() }],
        ..stack_spec("app", &[])
    }
}

/// Returns two nodes, of which the first has the volume `data` with an hourly backup.
fn cluster() -> Cluster {
    let (mut cluster, mut app) = (Cluster::default(), stack(1, "app"));
    app.spec = Arc::new(spec("/backups/", |_| {}));
    cluster.put(app);
    cluster.put(node(1));
    cluster.put(node(2));
    cluster.commit(|store, context, changes| {
        secrets_configs::create(store, secret(), b"password", context, changes).unwrap();
        let mut volume = Volume::new("data", context);
        volume.relocate(&node(1), volume.copy_id.clone(), VolumeState::Ready);
        changes.create(context, volume);
    });
    cluster
}

/// Advances the clock, runs the scheduler and returns the volume.
fn after(cluster: &mut Cluster, time: Duration) -> Volume {
    cluster.now += time;
    cluster
        .commit(|store, context, changes| BackupScheduler::default().run(store, context, changes));
    (**cluster.store.volume_by_name("data").unwrap()).clone()
}

#[test]
fn dump_is_postponed_while_its_service_is_stopped() {
    use shoal_proto::v1::RunState;

    let (mut cluster, mut app) = (cluster(), stack(1, "app"));
    app.spec = Arc::new(spec("/backups/", |policy| {
        policy.stop = false;
        policy.dump = Some(BackupDump { service: "db".into(), ..BackupDump::default() });
    }));
    cluster.put(app);
    after(&mut cluster, HOUR);
    for state in [RunState::Stopped, RunState::Started] {
        let mut db = crate::testing::service(1, "db", 1);
        db.run.set_state(state);
        cluster.put(db);
        let volume = after(&mut cluster, 2 * HOUR);
        assert_eq!(volume.backup.error, "");
        assert_eq!(volume.operation.is_some(), state == RunState::Started);
    }
}

#[test]
fn missed_times_start_one_backup_and_failures_are_recorded() {
    let mut cluster = cluster();
    assert_eq!(after(&mut cluster, HOUR).operation, None);
    let operation = after(&mut cluster, 5 * HOUR).operation.unwrap();
    assert_eq!((operation.kind(), operation.phase()), (Kind::OfflineBackup, VolumePhase::Online));
    cluster.commit(|store, context, changes| {
        cancel(store, &operation.id, "canceled by ann", context, changes).unwrap()
    });
    let volume = after(&mut cluster, Duration::ZERO);
    assert!(volume.running_operation().is_none() && volume.backup.attempted_at.is_none());
    assert_eq!(volume.operation.unwrap().error, "canceled by ann");

    let mut down = node(1);
    down.status.set_state(NodeState::Down);
    cluster.put(down);
    assert!(after(&mut cluster, HOUR).backup.error.contains("is down"));
}

#[test]
fn only_the_target_of_a_restore_receives_the_secrets() {
    let mut cluster = cluster();
    let source =
        BackupSource { volume: "data".into(), node: "node-2".into(), ..BackupSource::default() };
    assert_eq!(snapshot_query(&cluster.store, &source).unwrap().1.location, "/backups/data");
    let request = RestoreVolumeRequest {
        source: Some(source),
        replace: true,
        ..RestoreVolumeRequest::default()
    };
    cluster.commit(|store, context, changes| {
        start_restore(store, &request, &Default::default(), context, changes).unwrap()
    });
    let sent =
        |node| steps::for_node(&cluster.store, NodeId::from_bits(node)).steps.remove(0).job_secrets;
    assert!(sent(1).is_empty());
    assert_eq!(sent(2)["data"].password, b"password");
}

#[test]
fn rejects_invalid_policies() {
    let cluster = cluster();
    let error =
        |spec| check_stack(&cluster.store, &spec, cluster.now).err().map(|(_, error)| error);
    assert_eq!(error(spec("s3:https://host:9000/bucket", |_| {})), None);
    for location in ["backups", "sftp:host:/b", "s3:https://host", "s3:https://id:key@host/b"] {
        assert_eq!(error(spec(location, |_| {})), Some(PolicyError::Location), "{location}");
    }
    let edits: [fn(&mut BackupPolicy); 4] = [
        |policy| policy.schedule = "0 0 30 2 *".into(),
        |policy| policy.keep = [("last".into(), 0)].into(),
        |policy| policy.repository.get_or_insert_default().credentials_secret = "other".into(),
        |policy| {
            policy.dump = Some(BackupDump { command: vec!["a".into()], ..BackupDump::default() })
        },
    ];
    assert!(edits.into_iter().all(|edit| error(spec("/b", edit)).is_some()));
    let other = StackSpec { name: "other".into(), ..spec("/b", |_| {}) };
    assert_eq!(error(other), Some(PolicyError::Duplicate("app".into())));
}

#[test]
fn backup_is_repeated_after_a_host_shutdown() {
    let mut cluster = cluster();
    after(&mut cluster, HOUR);
    assert!(after(&mut cluster, HOUR).running_operation().is_some());
    cluster.put(crate::rules::node_shutdown::presumed(&node(1)));
    cluster.commit(crate::volume_operation::reconcile);
    let volume = after(&mut cluster, Duration::ZERO);
    assert!(volume.running_operation().is_none() && volume.backup.error.is_empty());
    cluster.put(node(1));
    assert!(after(&mut cluster, Duration::from_secs(5)).running_operation().is_some());
}

#[test]
fn replaced_backup_is_repeated_and_keeps_its_result() {
    let mut cluster = cluster();
    after(&mut cluster, HOUR);
    let id = after(&mut cluster, HOUR).operation.unwrap().id;
    cluster.commit(|store, context, changes| {
        yield_backup(store, &id, "replaced by a restore", context, changes);
    });

    let volume = after(&mut cluster, Duration::ZERO);
    assert!(volume.running_operation().is_some() && volume.backup.error.is_empty());
    let status = crate::volume_operation::status(&cluster.store, &id).unwrap();
    assert_eq!(status.operation.unwrap().error, "replaced by a restore");
}

#[test]
fn scheduled_wait_ends_with_a_skip_or_its_time_limit() {
    for is_skipped in [false, true] {
        let mut cluster = cluster();
        let volume = after(&mut cluster, HOUR);
        let id = volume.id;
        let operation = Some(VolumeOperation {
            id: "move".into(),
            kind: Kind::Move.into(),
            phase: VolumePhase::Online.into(),
            ..VolumeOperation::default()
        });
        cluster.put(Volume { operation, ..volume });
        assert!(after(&mut cluster, HOUR).backup.waiting_since.is_some());

        let status = if is_skipped {
            cluster.commit(|store, context, changes| skip_scheduled(store, id, context, changes));
            after(&mut cluster, Duration::ZERO).backup
        } else {
            after(&mut cluster, WAIT_TIMEOUT).backup
        };
        assert_eq!(status.waiting_since, None);
        assert_eq!(status.error.contains("waiting for the move of volume data"), !is_skipped);
    }
}
