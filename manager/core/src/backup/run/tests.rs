//! Tests of backup runs and of the restore points that they leave.

mod completeness;

use shoal_proto::v1::{
    BackupDump, BackupPolicy, BackupResult, ClusterState, NodeState, ReportVolumeStepRequest,
    RunState, StackVolume, TaskState, VolumeSnapshot, VolumeState,
};
use shoal_proto::volume::recovery_key::RecoveryKey;
use shoal_proto::{PROTOCOL_VERSION, StackId};

use super::*;
use crate::access::Policy;
use crate::conflict::{self, Scope, Stage, WAIT_TIMEOUT};
use crate::operation::control;
use crate::restore::restore_point::RestorePoint;
use crate::stack::history;
use crate::store::{self, Volume};
use crate::testing::{Cluster, node, placed, service, stack, task, task_spec_of};
use crate::{backup, volume_operation};

const DAY: Duration = Duration::from_secs(24 * 3600);

/// Returns a cluster with a daily policy. Each volume has a service of the same name. The stack `app`
/// has `a`, `b` and `c` on node 1, and the stack `other` has `d` on node 2. `own` is the policy of `a`.
fn cluster(own: Option<BackupPolicy>) -> Cluster {
    let mut cluster = Cluster::default();
    let mut state =
        ClusterState { id: "one".into(), protocol: PROTOCOL_VERSION, ..Default::default() };
    backup_policy::use_repository(
        &mut state,
        "/backups",
        Vec::new(),
        &RecoveryKey::from_random([1; 32]),
    );
    let config = state.backup.get_or_insert_default();
    let (schedule, keep) = ("@daily".into(), [("last".into(), 1)].into());
    config.policy = Some(BackupPolicy { schedule, keep, ..Default::default() });
    config.updated_at = Some(cluster.now.into());
    cluster.put(store::Cluster { meta: Meta::default(), state });
    for (number, name) in [(1, "app"), (2, "other")] {
        let (mut host, mut stack) = (node(number), stack(number, name));
        host.description.protocol = PROTOCOL_VERSION;
        let declared = StackVolume { name: "a".into(), backup: own.clone(), ..Default::default() };
        Arc::make_mut(&mut stack.spec).volumes.extend((number == 1).then_some(declared));
        cluster.put(host);
        cluster.put(stack);
    }
    for (number, name, owner) in [(1, "a", 1), (2, "b", 1), (3, "c", 1), (4, "d", 2)] {
        let stack = Some(StackId::from_bits(owner));
        let mut user = store::Service { stack, ..service(number, name, 1) };
        task_spec_of(&mut user).container.get_or_insert_default().image = "app@sha256:0".into();
        cluster.put(user);
        add_volume(&mut cluster, name, name, owner);
    }
    cluster
}

fn add_volume(cluster: &mut Cluster, name: &str, user: &str, host: u128) {
    cluster.commit(|_, context, changes| {
        let mut volume = Volume::new(name, context);
        volume.relocate(&node(host), volume.copy_id.clone(), VolumeState::Ready);
        volume.add_user(user, None, "/data");
        changes.create(context, volume);
    });
}

fn request(cluster: &mut Cluster, stack: &str) -> String {
    cluster.commit(|store, context, changes| start(store, stack, context, changes)).unwrap()
}

/// Runs the loop until it is idle, and returns the volumes that are being backed up.
fn settle(cluster: &mut Cluster) -> Vec<Arc<Volume>> {
    for _ in 0..10 {
        cluster.commit(reconcile);
    }
    assert!(cluster.propose(reconcile).1.is_empty());
    cluster.store.busy_volumes().cloned().collect()
}

/// Completes the backups of all volumes, and returns the run.
fn back_up_volumes(cluster: &mut Cluster) -> v1::BackupRun {
    while let Some(volume) = settle(cluster).pop() {
        let operation = volume.operation.clone().unwrap();
        let result = BackupResult { snapshot_id: volume.name.repeat(8), ..Default::default() };
        let report = ReportVolumeStepRequest {
            operation_id: operation.id,
            phase: operation.phase,
            results: [(volume.name.clone(), result)].into(),
            ..Default::default()
        };
        cluster.commit(|store, context, changes| {
            volume_operation::report(store, volume.node.unwrap(), &report, context, changes);
        });
        cluster.commit(volume_operation::reconcile);
    }
    running(&cluster.store).unwrap().clone()
}

/// Completes the oldest run, and returns its restore point of `app`.
fn complete(cluster: &mut Cluster) -> RestorePoint {
    let run = back_up_volumes(cluster);
    assert_eq!(run.phase(), Phase::State);
    let backup = contents::of(&cluster.store, &run).unwrap().job.backup.unwrap();
    let point = RestorePoint::from_backup(&cluster.store, &cluster.store, &backup, "app").unwrap();
    let saved = Ok(SavedState { retained: vec![run.id.clone()], ..SavedState::default() });
    cluster.commit(|store, context, changes| finish(store, &run.id, &saved, context, changes));
    point
}

fn snapshots(point: &RestorePoint) -> Vec<&str> {
    point.volumes.iter().map(|saved| saved.job.snapshot.as_str()).collect()
}

fn job_of(volume: &Volume) -> BackupJob {
    volume.operation.as_ref().unwrap().job(&volume.name).unwrap().clone()
}

#[test]
fn a_lost_node_fails_the_run_but_not_the_other_volumes() {
    let (mut cluster, mut down) = (cluster(None), node(2));
    down.status.set_state(NodeState::Down);
    cluster.put(down);
    request(&mut cluster, "");
    assert_eq!(settle(&mut cluster).len(), 2, "backups on one node");
    let point = complete(&mut cluster);
    assert_eq!(snapshots(&point), ["aaaaaaaa", "bbbbbbbb", "cccccccc"]);
    assert_eq!(point.warnings, [""; 0]);
    assert_eq!(point.backup.unwrap().incomplete_stacks, ["other"]);
    assert_eq!(status(&cluster.store).error, "cannot back up d");
}

#[test]
fn a_request_during_a_run_gets_a_new_run_that_keeps_the_earlier_snapshots() {
    let mut cluster = cluster(None);
    let first = request(&mut cluster, "app");
    settle(&mut cluster);
    let second = request(&mut cluster, "app");
    assert_ne!(first, second);
    assert_eq!(request(&mut cluster, "app"), second);
    assert_eq!(complete(&mut cluster).backup.unwrap().volumes, 3);
    let job = job_of(&settle(&mut cluster)[0]);
    assert_eq!(
        (job.run_id, &*job.retention_group, job.keep_runs),
        (second, "stack:app", vec![first])
    );
    for _ in 0..5 {
        complete(&mut cluster);
        request(&mut cluster, "app");
    }
    assert_eq!(cluster.store.backup_runs().count(), MAX_ENDED_RUNS + 2);
}

#[test]
fn missed_times_start_one_run_that_leaves_a_volume_to_its_own_schedule() {
    let mut cluster =
        cluster(Some(BackupPolicy { schedule: "@weekly".into(), ..Default::default() }));
    assert!(settle(&mut cluster).is_empty());
    request(&mut cluster, "");
    assert_eq!(snapshots(&complete(&mut cluster))[0], "aaaaaaaa");
    cluster.now += 3 * DAY;
    let mut point = complete(&mut cluster);
    assert!(settle(&mut cluster).is_empty() && running(&cluster.store).is_none());
    assert_eq!(snapshots(&point), ["", "bbbbbbbb", "cccccccc"]);

    let created_at = Some(cluster.now.into());
    let mut listed = vec![VolumeSnapshot { id: "own".into(), created_at, ..Default::default() }];
    point.choose(0, listed.clone(), None, "").expect_err("a snapshot of another volume");
    listed[0].history = point.volumes[0].volume.history().to_owned();
    point.choose(0, listed.clone(), Some((cluster.now - DAY).into()), "").unwrap_err();
    point.choose(0, listed.clone(), None, "").unwrap();
    assert_eq!((snapshots(&point)[0], point.warnings.len()), ("own", 1));

    let live = VolumeSnapshot { id: "live".into(), inconsistent: true, ..listed[0].clone() };
    point.choose(0, [listed, vec![live]].concat(), None, "").unwrap();
    assert!(
        point.warnings[2].contains("the last consistent snapshot is own"),
        "{:?}",
        point.warnings
    );
}

#[test]
fn a_backup_finds_the_untagged_snapshot_of_an_old_node() {
    let keep = [("last".into(), 5)].into();
    let mut cluster = cluster(Some(BackupPolicy { keep, ..Default::default() }));
    request(&mut cluster, "app");
    let mut point = complete(&mut cluster);
    let listed =
        ["aaaaaaaa00", "later"].map(|id| VolumeSnapshot { id: id.into(), ..Default::default() });
    point.choose(0, listed.into(), None, "").unwrap();
    assert_eq!((snapshots(&point)[0], point.warnings.len()), ("aaaaaaaa00", 0));
}

#[test]
fn a_stopped_database_is_backed_up_as_files() {
    let dump = Some(BackupDump { service: "a".into(), ..BackupDump::default() });
    let mut cluster = cluster(Some(BackupPolicy { dump, ..BackupPolicy::default() }));
    let mut database = (**cluster.store.service_by_name("a").unwrap()).clone();
    database.run.set_state(RunState::Stopped);
    cluster.put(database);
    request(&mut cluster, "app");
    settle(&mut cluster);
    assert_eq!(job_of(cluster.store.volume_by_name("a").unwrap()).policy.unwrap().dump, None);
}

#[test]
fn a_deploy_during_a_run_does_not_pair_new_code_with_old_data() {
    let mut cluster = cluster(None);
    let revision = history::as_running(&cluster.store, "app").unwrap();
    cluster.put(revision);
    request(&mut cluster, "app");
    back_up_volumes(&mut cluster);
    cluster.put(store::Stack { revision: 2, ..stack(1, "app") });
    let point = complete(&mut cluster);
    assert_eq!((point.revision.id.number, point.warnings.len()), (1, 1));
}

#[test]
fn a_volume_that_is_created_during_a_run_is_saved_or_reported() {
    let mut cluster = cluster(None);
    request(&mut cluster, "other");
    request(&mut cluster, "");
    settle(&mut cluster);
    cluster.put(service(9, "z", 1));
    add_volume(&mut cluster, "e", "z", 1);
    back_up_volumes(&mut cluster);
    add_volume(&mut cluster, "f", "d", 2);
    let backup = contents::of(&cluster.store, running(&cluster.store).unwrap()).unwrap().job.backup;
    assert!(backup.unwrap().lacks_part_of("other"));
    assert_eq!(runs_of(&cluster.store, "").next().unwrap().volumes.len(), 5);
}

#[test]
fn an_image_is_looked_up_where_it_has_run_after_its_task_was_rescheduled() {
    let mut cluster = cluster(None);
    let mut web = service(9, "web", 1);
    task_spec_of(&mut web).container.get_or_insert_default().image = "unpinned".into();
    let mut lost = placed(task(1, &web, 1), 2, TaskState::Orphaned);
    lost.status.container_id = "one".into();
    let replacement = placed(task(2, &web, 1), 1, TaskState::Assigned);
    cluster.put(web);
    cluster.put(lost);
    cluster.put(replacement.clone());
    request(&mut cluster, "");
    let run = back_up_volumes(&mut cluster);
    let asked = |cluster: &Cluster| contents::of(&cluster.store, &run).unwrap().unresolved[0].1;
    assert_eq!(asked(&cluster), Some(node(2).id));

    let status = v1::TaskStatus { container_id: "two".into(), ..replacement.status.clone() };
    cluster.apply(vec![store::Change::Report { task: replacement.id, status }]);
    assert_eq!(asked(&cluster), Some(node(1).id));
}

#[test]
fn a_run_waits_for_a_deploy_and_warns_if_it_does_not_complete() {
    let mut cluster = cluster(None);
    let (state, started_at) = (v1::StackRolloutState::InProgress.into(), Some(cluster.now.into()));
    let rollout = Some(v1::StackRollout { state, started_at, ..Default::default() });
    cluster.put(store::Stack { rollout, ..stack(1, "app") });
    request(&mut cluster, "");
    assert_eq!(
        Vec::from_iter(settle(&mut cluster).iter().map(|volume| volume.name.clone())),
        ["d"]
    );
    cluster.now += Duration::from_secs(600);
    assert!(back_up_volumes(&mut cluster).warnings[0].contains("partly migrated"));
    assert!(complete(&mut cluster).warnings[0].contains("partly migrated"));
}

#[test]
fn an_unavailable_location_ends_the_run_once_a_node_has_failed_too() {
    let (mut cluster, error) = (cluster(None), RunError::Save("no response".into()));
    request(&mut cluster, "");
    let volume = settle(&mut cluster).remove(0);
    cluster.commit(|store, context, changes| abandon_location(store, &error, context, changes));
    assert!(running(&cluster.store).is_some());
    send(&mut cluster, &volume, |report| report.error = "no response".into());
    cluster.commit(volume_operation::reconcile);
    settle(&mut cluster);
    cluster.commit(|store, context, changes| abandon_location(store, &error, context, changes));
    assert!(status(&cluster.store).error.ends_with("no response; cannot back up a, b, c, d"));
}

#[test]
fn scheduled_run_continues_after_a_host_shutdown() {
    let mut cluster = cluster(None);
    settle(&mut cluster);
    cluster.now += DAY;
    assert!(settle(&mut cluster).iter().any(|volume| volume.name == "d"));
    let host = store::Node::clone(cluster.store.node(node(2).id).unwrap());
    cluster.put(crate::rules::node_shutdown::presumed(&host));
    cluster.commit(volume_operation::reconcile);
    assert!(settle(&mut cluster).iter().all(|volume| volume.name != "d"));
    cluster.put(host);
    assert!(back_up_volumes(&mut cluster).volumes.iter().all(|entry| entry.result.is_some()));
}

/// Sends a report about the running step of the volume's operation.
fn send(cluster: &mut Cluster, volume: &Volume, edit: fn(&mut ReportVolumeStepRequest)) {
    let operation = volume.operation.clone().unwrap();
    let mut report = ReportVolumeStepRequest {
        operation_id: operation.id,
        phase: operation.phase,
        ..Default::default()
    };
    edit(&mut report);
    cluster.commit(|store, context, changes| {
        volume_operation::report(store, volume.node.unwrap(), &report, context, changes);
    });
}

fn start_move(cluster: &mut Cluster, volume: &str) -> String {
    let request = v1::MoveVolumeRequest { name: volume.into(), to: "node-2".into(), force: false };
    let started = cluster.commit(|store, context, changes| {
        volume_operation::start_move(store, &request, context, changes)
    });
    started.unwrap()
}

fn volume_named(cluster: &Cluster, name: &str) -> Arc<Volume> {
    Arc::clone(cluster.store.volume_by_name(name).unwrap())
}

#[test]
fn reported_capture_turns_a_dump_into_an_upload() {
    let dump = Some(BackupDump { service: "a".into(), ..BackupDump::default() });
    let mut cluster = cluster(Some(BackupPolicy { dump, ..BackupPolicy::default() }));
    request(&mut cluster, "app");
    settle(&mut cluster);
    let volume = volume_named(&cluster, "a");
    let stage = |cluster: &Cluster| {
        let scope = Scope::of_volumes(&cluster.store, [&*volume]);
        conflict::overlapping(&cluster.store, &scope, cluster.now)[0].stage
    };
    assert_eq!(stage(&cluster), Stage::Dump);

    send(&mut cluster, &volume, |report| report.captured = Some(true));
    cluster.commit(volume_operation::reconcile);
    assert_eq!(stage(&cluster), Stage::Upload);

    send(&mut cluster, &volume, |report| report.captured = Some(false));
    assert_eq!(stage(&cluster), Stage::Dump);
}

#[test]
fn dumps_of_other_stacks_leave_a_slot_free() {
    for requests in [&["app", "other", "third"][..], &[""], &["app", "other", ""]] {
        let mut cluster = cluster(None);
        let dumped = |name: &str| {
            let dump = Some(BackupDump { service: name.into(), ..BackupDump::default() });
            let backup = Some(BackupPolicy { dump, ..BackupPolicy::default() });
            StackVolume { name: name.into(), backup, ..Default::default() }
        };
        for (number, name, volumes) in [(1, "app", vec!["a", "b", "c"]), (2, "other", vec!["d"])] {
            let mut owner = stack(number, name);
            Arc::make_mut(&mut owner.spec).volumes = volumes.into_iter().map(dumped).collect();
            cluster.put(owner);
        }
        cluster
            .put(Volume { node: Some(node(1).id), ..Volume::clone(&volume_named(&cluster, "d")) });
        cluster.put(stack(3, "third"));
        cluster.put(store::Service { stack: Some(StackId::from_bits(3)), ..service(5, "e", 1) });
        add_volume(&mut cluster, "e", "e", 1);

        for name in requests {
            request(&mut cluster, name);
            settle(&mut cluster);
        }
        let busy = BTreeSet::from_iter(cluster.store.busy_volumes().map(|volume| &volume.name));
        assert_eq!(Vec::from_iter(busy), ["a", "b", "d", "e"], "{requests:?}");

        // Volume c waits for the dumps of its own stack.
        let listed = control::list(&cluster.store, cluster.now + Duration::from_secs(60));
        let mut blockers = listed.iter().map(|operation| &operation.waiting_for);
        assert!(blockers.any(|title| title.contains("backup of volume")), "{listed:?}");
    }
}

#[test]
fn steps_of_a_run_have_its_author_and_need_its_role_to_cancel() {
    let role = v1::UserRole::Deployer.into();
    let access = v1::Access { role, stacks: vec!["*".into()], ..Default::default() };
    for (name, may_cancel) in [("app", true), ("", false)] {
        let mut cluster = cluster(None);
        cluster.commit(|store, context, changes| {
            start(store, name, context, changes).unwrap();
            volume_operation::record_author(store, "ann", changes);
        });
        let step = settle(&mut cluster)[0].operation.clone().unwrap();

        assert_eq!(step.author, "ann");
        let verdict = Policy::new(&cluster.store, &access).authorize_volume_cancel(&step.id);
        assert_eq!(verdict.is_ok(), may_cancel, "{name:?}");
    }
}

#[test]
fn canceled_run_or_volume_records_no_failure() {
    for cancels_run in [false, true] {
        let mut cluster = cluster(None);
        let id = request(&mut cluster, "");
        let operation = settle(&mut cluster)[0].operation.clone().unwrap().id;
        let reason = "canceled by ann";
        if cancels_run {
            let run_id = id.parse().unwrap();
            cluster.commit(|store, context, changes| {
                cancel_run(store, run_id, reason, context, changes);
            });
        } else {
            cluster.commit(|store, context, changes| {
                cancel(store, &operation, reason, context, changes).unwrap();
            });
            back_up_volumes(&mut cluster);
            let saved = Ok(SavedState::default());
            cluster.commit(|store, context, changes| finish(store, &id, &saved, context, changes));
        }

        assert!(settle(&mut cluster).is_empty());
        let run = &cluster.store.backup_run(&id).unwrap().run;
        assert_eq!((run.phase(), run.cancellation.as_str()), (Phase::Failed, reason));
        assert_eq!(status(&cluster.store).error, "");
        assert!(cluster.store.volumes().all(|volume| volume.backup.error.is_empty()));
    }
}

#[test]
fn run_repeats_the_backups_that_a_request_replaces() {
    let mut cluster = cluster(None);
    request(&mut cluster, "app");
    let busy = settle(&mut cluster);
    cluster.commit(|store, context, changes| {
        for operation in busy.iter().filter_map(|volume| volume.running_operation()) {
            backup::yield_backup(store, &operation.id, "replaced", context, changes);
        }
    });
    assert_eq!(cluster.store.busy_volumes().count(), 0);
    assert!(back_up_volumes(&mut cluster).volumes.iter().all(|entry| entry.result.is_some()));
}

#[test]
fn expired_wait_fails_only_its_volume() {
    let mut cluster = cluster(None);
    start_move(&mut cluster, "a");
    request(&mut cluster, "app");
    settle(&mut cluster);
    for name in ["b", "c"] {
        let volume = volume_named(&cluster, name);
        send(&mut cluster, &volume, |report| {
            let result = v1::BackupResult { snapshot_id: "snapshot".into(), ..Default::default() };
            report.results = ["b", "c"].map(|name| (name.to_owned(), result.clone())).into();
        });
    }
    cluster.commit(volume_operation::reconcile);
    settle(&mut cluster);

    cluster.now += WAIT_TIMEOUT;
    settle(&mut cluster);
    let entries = &running(&cluster.store).unwrap().volumes;
    assert!(entries[0].error.contains("waiting for the move of volume a"), "{entries:?}");
    assert!(entries[1..].iter().all(|entry| entry.result.is_some()), "{entries:?}");
}

#[test]
fn result_of_a_move_outlives_the_backup_that_waited_for_it() {
    let mut cluster = cluster(None);
    let id = start_move(&mut cluster, "a");
    request(&mut cluster, "app");
    settle(&mut cluster);
    cluster.commit(|store, context, changes| {
        cancel(store, &id, "canceled by ann", context, changes).unwrap();
    });
    back_up_volumes(&mut cluster);

    assert!(volume_named(&cluster, "a").operation.as_ref().unwrap().is_backup());
    let status = volume_operation::status(&cluster.store, &id).unwrap();
    assert_eq!(status.volumes, ["a"]);
    assert_eq!(status.operation.unwrap().cancellation, "canceled by ann");
}

#[test]
fn move_does_not_stop_its_users_during_a_rollout() {
    let mut cluster = cluster(None);
    start_move(&mut cluster, "a");
    let (state, started_at) = (v1::StackRolloutState::InProgress.into(), Some(cluster.now.into()));
    let rollout = Some(v1::StackRollout { state, started_at, ..Default::default() });
    cluster.put(store::Stack { rollout, ..stack(1, "app") });

    let operation = volume_named(&cluster, "a").operation.clone();
    let operation = operation.map(|running| v1::VolumeOperation { step_done: true, ..running });
    cluster.put(Volume { operation, ..Volume::clone(&volume_named(&cluster, "a")) });
    let advance_move = |cluster: &mut Cluster| {
        cluster.commit(volume_operation::reconcile);
        let operation = volume_named(cluster, "a").operation.clone().unwrap();
        (operation.phase(), operation.waiting_since.is_some())
    };
    assert_eq!(advance_move(&mut cluster), (v1::VolumePhase::Online, true));
    assert!(volume_operation::recheck_at(&cluster.store, cluster.now).is_some());

    cluster.put(stack(1, "app"));
    assert_eq!(advance_move(&mut cluster), (v1::VolumePhase::Stopping, false));
}

#[test]
fn failed_run_is_reported_until_a_later_run_covers_its_data() {
    let reported = |cluster: &Cluster| {
        let runs = backup::coverage(&cluster.store).runs;
        Vec::from_iter(runs.iter().map(|run| format!("{}:{:?}", run.stack, run.phase())))
    };
    let fail = |cluster: &mut Cluster| {
        let id = back_up_volumes(cluster).id;
        let error = Err(RunError::Save("disk full".to_owned()));
        cluster.commit(|store, context, changes| finish(store, &id, &error, context, changes));
    };

    let mut cluster = cluster(None);
    request(&mut cluster, "");
    assert_eq!(reported(&cluster), [":Queued"]);
    fail(&mut cluster);
    let error = &backup::coverage(&cluster.store).runs[0].error;
    assert_eq!(error, "cannot save the state: disk full");

    request(&mut cluster, "app");
    fail(&mut cluster);
    request(&mut cluster, "");
    assert_eq!(reported(&cluster), [":Failed", "app:Failed", ":Queued"]);
    complete(&mut cluster);
    assert_eq!(reported(&cluster), [""; 0]);
}

#[test]
fn location_keeps_its_last_complete_backup_while_the_policy_is_elsewhere() {
    let mut cluster = cluster(None);
    request(&mut cluster, "");
    complete(&mut cluster);
    let backed_up_at = last_intact_backup(&cluster.store);
    assert!(backed_up_at.is_some());

    for (location, expected) in [("/other", None), ("/backups", backed_up_at)] {
        cluster.commit(|store, context, changes| {
            let mut object = (**store.cluster().unwrap()).clone();
            leave_location(store, &mut object.state, changes);
            let key = RecoveryKey::from_random([1; 32]);
            backup_policy::use_repository(&mut object.state, location, Vec::new(), &key);
            changes.update(context, object);
        });
        assert_eq!(backup::coverage(&cluster.store).backed_up_at, expected, "{location}");
    }
}
