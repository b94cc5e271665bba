//! Runs recoveries through all control loops, with a new leader for every pass.

mod mirrors;

use std::collections::BTreeSet;
use std::time::Duration;

use shoal_proto::v1::{
    Mount, MountType, RecoveredVolumeState as State, ReportVolumeStepRequest, StartRecoveryRequest,
    TaskState, VolumeCopy, VolumeSnapshot,
};
use shoal_proto::volume::recovery_key::RecoveryKey;
use shoal_proto::{PROTOCOL_VERSION, Timestamp};

use super::*;
use crate::control_loops::Control;
use crate::store::{self, Meta, Node, Volume};
use crate::testing::{Cluster, node, service, task_spec_of, with_address};
use crate::{backup_policy, volume_operation};

const MANAGER: u128 = 1;
const WORKER: u128 = 2;
const SPARE: u128 = 3;

struct World {
    cluster: Cluster,
    /// The error with which the steps of a restore fail.
    error: &'static str,
}

fn id(number: u128) -> NodeId {
    NodeId::from_bits(number)
}

fn host(number: u128) -> Node {
    let mut node = with_address(node(number));
    node.description.protocol = PROTOCOL_VERSION;
    node
}

fn request(mode: RecoveryMode) -> StartRecoveryRequest {
    StartRecoveryRequest { mode: mode.into(), ..StartRecoveryRequest::default() }
}

fn snapshot(id: &str, instance: &str, seconds: i64) -> VolumeSnapshot {
    let created_at = Some(Timestamp { seconds, nanos: 0 });
    VolumeSnapshot { id: id.into(), instance: instance.into(), created_at, ..Default::default() }
}

impl World {
    /// Restores, on a spare host, a cluster whose database is constrained to its worker.
    fn restored() -> Self {
        Self::restored_after(|_| {})
    }

    /// Like [`Self::restored`], but lets `edit` change the original before its backup.
    fn restored_after(edit: impl FnOnce(&mut Self)) -> Self {
        let mut world = Self { cluster: Cluster::default(), error: "" };
        let mut state = ClusterState {
            id: "original".into(),
            protocol: PROTOCOL_VERSION,
            ..Default::default()
        };
        backup_policy::use_repository(
            &mut state,
            "/backups",
            Vec::new(),
            &RecoveryKey::from_random([1; 32]),
        );
        world.cluster.put(store::Cluster { meta: Meta::default(), state });
        let mut manager = host(MANAGER);
        manager.spec.set_role(NodeRole::Manager);
        world.cluster.put(manager);
        world.cluster.put(host(WORKER));
        let mut db = service(1, "db", 1);
        let spec = task_spec_of(&mut db);
        spec.placement.get_or_insert_default().constraints = vec!["node.hostname==node-2".into()];
        let (source, target) = ("data".into(), "/data".into());
        let mount = Mount { r#type: MountType::Volume.into(), source, target, ..Mount::default() };
        spec.container.get_or_insert_default().mounts.push(mount);
        world.cluster.put(db);
        world.run();
        edit(&mut world);
        world.cluster.store = world.cluster.with(|store, context| {
            let (mut store, mode) = (store.clone(), RecoveryMode::Held.into());
            begin(&mut store, ClusterRecovery { mode, ..Default::default() }, |_| {}, context)
                .unwrap();
            store
        });
        world.cluster.commit(|store, context, changes| {
            crate::volume::mark_restored(store, context, changes)
        });
        let mut demoted = (**world.cluster.store.node(id(MANAGER)).unwrap()).clone();
        demoted.spec.set_role(NodeRole::Worker);
        world.cluster.put(demoted);
        world.cluster.put(host(SPARE));
        world.run();
        world
    }

    fn start(
        &mut self,
        request: &StartRecoveryRequest,
        running: &[u128],
    ) -> Result<(), RecoveryError> {
        let running: BTreeSet<_> = running.iter().map(|number| id(*number).to_string()).collect();
        let draft = plan(&self.cluster.store, request, &running)?.unwrap();
        let mut new = draft.clone();
        for entry in new.volumes.iter_mut().filter(|entry| entry.state() == State::Pending) {
            choose_snapshot(&self.cluster.store, &draft, entry, &[snapshot("aa", "original", 1)]);
        }
        self.cluster.commit(|store, context, changes| start(store, new, context, changes));
        self.run();
        assert!(!self.cluster.store.holds_tasks(), "{:#?}", self.cluster.store.recovery());
        Ok(())
    }

    fn run(&mut self) {
        for _ in 0..40 {
            self.cluster.commit(advance);
            let pass = self
                .cluster
                .with(|store, context| Control::new(store).run(store, Duration::ZERO, context));
            self.cluster.apply(pass.changes);
            self.cluster.run_agents();
            self.report_volume();
            self.cluster.now += Duration::from_secs(1);
        }
    }

    fn report_volume(&mut self) {
        let data = self.data();
        if let Some(operation) = data.running_operation()
            && let Some(node) = operation.acting_node()
        {
            let request = ReportVolumeStepRequest {
                operation_id: operation.id.clone(),
                phase: operation.phase,
                error: self.error.to_owned(),
                ..Default::default()
            };
            self.cluster.commit(|store, context, changes| {
                volume_operation::report(store, node.parse().unwrap(), &request, context, changes);
            });
        }
        if let Some(node) = data.node.and_then(|node| self.cluster.store.node(node)) {
            let mut node = (**node).clone();
            let copy =
                VolumeCopy { copy_id: data.copy_id, mirror: data.mirror, ..VolumeCopy::default() };
            node.description.volumes.insert(data.name, copy);
            self.cluster.put(node);
        }
    }

    fn data(&self) -> Volume {
        (**self.cluster.store.volume_by_name("data").unwrap()).clone()
    }

    fn runs_on_spare(&self) -> bool {
        self.cluster.store.node_tasks(id(SPARE)).any(|task| task.state() == TaskState::Running)
    }
}

#[test]
fn held_cluster_is_a_new_instance_that_runs_nothing_and_knows_no_old_address() {
    let mut world = World::restored();
    world.cluster.put(service(2, "web", 1));
    world.run();
    let store = &world.cluster.store;
    assert!(store.is_paused() && store.instance() != "original" && !world.runs_on_spare());
    assert_eq!(store.node(id(WORKER)).unwrap().status.address, "");
}

#[test]
fn resume_replaces_lost_nodes_and_discards_the_data_of_a_drill() {
    for keep_drill_data in [false, true] {
        let mut world = World::restored();
        world.start(&request(RecoveryMode::Drill), &[]).unwrap();
        assert!(world.runs_on_spare() && world.cluster.store.is_isolated());
        let drilled = world.data().copy_id;
        world
            .start(&StartRecoveryRequest { keep_drill_data, ..request(RecoveryMode::Resume) }, &[])
            .unwrap();
        assert!(world.runs_on_spare() && !world.cluster.store.is_paused());
        assert_eq!(world.data().copy_id == drilled, keep_drill_data);
        assert_eq!(world.cluster.store.nodes().count(), 1);
        assert_eq!(world.start(&request(RecoveryMode::Drill), &[]), Err(RecoveryError::Resumed));
    }
}

#[test]
fn surviving_worker_keeps_its_data_even_after_a_drill() {
    let mut world = World::restored();
    let original = world.data();
    world.start(&request(RecoveryMode::Drill), &[]).unwrap();
    let refused = world.start(&request(RecoveryMode::Resume), &[MANAGER, WORKER]);
    assert!(matches!(refused, Err(RecoveryError::OriginalRuns { .. })));
    world.start(&request(RecoveryMode::Resume), &[WORKER]).unwrap();
    assert_eq!((world.data().node, world.data().copy_id), (original.node, original.copy_id));
    assert!(!world.runs_on_spare());
}

#[test]
fn failed_restore_never_falls_back_to_the_drill_and_can_be_repeated() {
    let mut world = World::restored();
    world.start(&request(RecoveryMode::Drill), &[]).unwrap();
    world.error = "disk full";
    world.start(&request(RecoveryMode::Resume), &[]).unwrap();
    assert_eq!(world.cluster.store.recovery().unwrap().volumes[0].state(), State::Failed);
    assert!(!world.runs_on_spare());
    world.error = "";
    world.start(&request(RecoveryMode::Resume), &[]).unwrap();
    assert!(world.runs_on_spare());
}

#[test]
fn volume_without_a_snapshot_starts_empty_only_if_it_was_never_written() {
    for (empty, expected) in [(true, State::Empty), (false, State::Failed)] {
        let world = World::restored_after(|world| {
            drop(world.cluster.put(Volume { empty, ..world.data() }))
        });
        let recovery = world.cluster.store.recovery().unwrap();
        let mut entry = recovery.volumes[0].clone();
        choose_snapshot(&world.cluster.store, recovery, &mut entry, &[]);
        assert_eq!(entry.state(), expected);
    }
}

#[test]
fn only_snapshots_of_the_original_are_chosen() {
    let store = World::restored().cluster.store;
    let mut recovery = store.recovery().unwrap().clone();
    let all =
        [snapshot("aa", "original", 1), snapshot("bb", "original", 3), snapshot("cc", "other", 4)];
    let choose = |recovery: &ClusterRecovery, snapshots: &[VolumeSnapshot]| {
        let mut entry = recovery.volumes[0].clone();
        choose_snapshot(&store, recovery, &mut entry, snapshots);
        (entry.state(), entry.snapshot_id)
    };
    assert_eq!(choose(&recovery, &all), (State::Pending, "bb".into()));
    assert_eq!(choose(&recovery, &all[2..]).0, State::Failed);
    let mut with_run = all.clone();
    with_run[1].run_id = "later".into();
    recovery.backup = "run".into();
    recovery.backup_at = Some(Timestamp { seconds: 2, nanos: 0 });
    assert_eq!(choose(&recovery, &with_run), (State::Pending, "aa".into()));
    let conflict = |snapshots: &[VolumeSnapshot]| {
        choose_snapshot(&store, &recovery, &mut recovery.volumes[0].clone(), snapshots)
    };
    assert_eq!(conflict(&all), None);
    assert_eq!(conflict(&with_run), Some(super::SnapshotConflict::NewerBackup));
    let mut migrated = all.clone();
    migrated[1].revisions = "shop:9".into();
    assert_eq!(conflict(&migrated), Some(super::SnapshotConflict::LaterDeploy));
    recovery.point_in_time = true;
    assert_eq!(choose(&recovery, &all), (State::Pending, "aa".into()));
}

#[test]
fn snapshots_after_the_restored_state_need_an_explicit_choice() {
    use shoal_proto::v1::SnapshotChoice::{Newest, Recorded, Unspecified};

    let cluster = World::restored().cluster;
    let store = &cluster.store;
    let recovery = store.recovery().unwrap();
    let mut known = recovery.volumes[0].clone();
    known.snapshot_id = "aa".into();
    let mut all = vec![
        snapshot("aa", "original", 1),
        snapshot("bb", "original", 3),
        snapshot("future", "original", 4_000_000_000),
    ];
    super::mark_snapshots(store, &known, "/backups/data", &mut all, cluster.now);

    for (choice, expected, conflict) in [
        (Unspecified, "aa", Some(super::SnapshotConflict::Unrecorded)),
        (Recorded, "aa", None),
        (Newest, "bb", None),
    ] {
        let mut entry = known.clone();
        let found =
            super::choose_trusted_snapshot(store, recovery, &mut entry, all.clone(), choice);
        assert_eq!((entry.snapshot_id.as_str(), found), (expected, conflict));
    }
}

#[test]
fn later_stack_backup_is_used_unless_its_state_has_a_deploy_without_a_backup() {
    let mut cluster = Cluster::default();
    let mut deploy = |number, name: &str, spec_version| {
        let stack = crate::testing::stack(number, name);
        let id = Some(stack.id);
        cluster.put(stack);
        cluster.put(Service { stack: id, spec_version, ..service(number, name, 1) });
        cluster.store.clone()
    };
    let [whole, shop, late] = ["", "shop", "late"]
        .map(|stack| shoal_proto::v1::BackupSummary { stack: stack.into(), ..Default::default() });
    let mut backups = vec![
        (&whole, deploy(1, "shop", 1)),
        (&shop, deploy(1, "shop", 2)),
        (&late, deploy(2, "late", 1)),
    ];
    assert_eq!(Sources::choose(&backups).state, 2);
    backups.remove(1);
    let sources = Sources::choose(&backups);
    assert!(sources.state == 0 && sources.warnings[0].contains("ctl stack restore late"));
}
