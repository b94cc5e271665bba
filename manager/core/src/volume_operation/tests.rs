//! Runs operations through all control loops, with a new leader for every pass.

mod mirror_world;
mod mirrors;
mod offline_mirrors;

use std::time::Duration;

use shoal_proto::v1::{
    Mount, MountType, MoveVolumeRequest, NodeAvailability, NodeState, Resources, TaskSpec,
    TaskState, VolumeCopy,
};

use super::*;
use crate::control_loops::Control;
use crate::store::Node;
use crate::testing::{Cluster, GIB, node, service, task_spec_of};

const SOURCE: u128 = 1;
const TARGET: u128 = 2;
/// More steps than any scenario needs to converge.
const MAX_STEPS: usize = 36;

struct World(Cluster);

impl World {
    /// Runs `db` with the volumes `data` and `wal`, and `archiver` with `wal` and `archive`, on the
    /// source.
    fn new(edit_db: impl Fn(&mut TaskSpec)) -> Self {
        let mut world = Self(Cluster::default());
        world.0.put(node(SOURCE));
        for (number, name, volumes) in
            [(1, "db", ["data", "wal"]), (2, "archiver", ["wal", "archive"])]
        {
            let mut service = service(number, name, 1);
            let spec = task_spec_of(&mut service);
            volumes.iter().for_each(|name| mount(spec, MountType::Volume, name));
            if name == "db" {
                edit_db(spec);
            }
            world.0.put(service);
        }
        world.run(MAX_STEPS);
        world.0.put(node(TARGET));
        world
    }

    fn start_move(&mut self) -> Result<String, OperationError> {
        let request = MoveVolumeRequest { name: "data".into(), to: "node-2".into(), force: false };
        self.0.commit(|store, context, changes| start_move(store, &request, context, changes))
    }

    fn start(&mut self, kind: VolumeOperationKind, target: u128) {
        let volume = self.data();
        self.0.commit(|store, context, changes| {
            let operation = new(kind, NodeId::from_bits(target), context);
            start(store, volume, &operation, context, changes).unwrap();
        });
    }

    fn data(&self) -> Volume {
        (**self.0.store.volume_by_name("data").unwrap()).clone()
    }

    fn operation(&self) -> VolumeOperation {
        self.data().operation.unwrap_or_default()
    }

    /// Lets the leader, the volume steps and the containers advance in turn.
    fn run(&mut self, steps: usize) {
        for step in 0..steps {
            match step % 4 {
                1 => self.report_step(""),
                3 => self.run_agents(),
                _ => {
                    let run = |store: &Store, context: &mut Context<'_>| {
                        Control::new(store).run(store, Duration::ZERO, context)
                    };
                    let pass = self.0.with(run);
                    self.0.apply(pass.changes);
                }
            }
            if matches!(self.operation().phase(), VolumePhase::Offline | VolumePhase::Committed) {
                let store = &self.0.store;
                let mut users =
                    store.busy_volumes().flat_map(|volume| store.volume_tasks(volume.id));
                assert!(users.all(|task| store.is_lost(task)));
            }
        }
    }

    fn report_step(&mut self, error: &str) {
        let operation = self.operation();
        if let Some(node) = operation.acting_node().and_then(|id| ready_node(&self.0.store, id)) {
            self.report(node.id, operation.phase(), error);
        }
    }

    fn report(&mut self, node: NodeId, phase: VolumePhase, error: &str) {
        let request = ReportVolumeStepRequest {
            operation_id: self.operation().id,
            phase: phase.into(),
            error: error.to_owned(),
            ..ReportVolumeStepRequest::default()
        };
        self.0.commit(|store, context, changes| report(store, node, &request, context, changes));
    }

    fn run_agents(&mut self) {
        for volume in self.0.store.clone().volumes() {
            let copy = VolumeCopy { copy_id: volume.copy_id.clone(), ..VolumeCopy::default() };
            self.edit_node(volume.node.unwrap().bits(), |node| {
                node.description.volumes.insert(volume.name.clone(), copy);
            });
        }
        self.0.run_agents();
    }

    fn edit_node(&mut self, number: u128, edit: impl FnOnce(&mut Node)) {
        let mut node = (**self.0.store.node(NodeId::from_bits(number)).unwrap()).clone();
        edit(&mut node);
        self.0.put(node);
    }

    fn crash(&mut self, number: u128) {
        self.edit_node(number, |node| node.status.set_state(NodeState::Down));
        self.run(MAX_STEPS);
        self.edit_node(number, |node| node.status.set_state(NodeState::Ready));
    }

    #[track_caller]
    fn assert_everything_is_on(&self, number: u128, case: &str) {
        let (store, node) = (&self.0.store, Some(NodeId::from_bits(number)));
        assert!(
            store.volumes().all(|volume| volume.node == node && volume.held_by().is_none()),
            "{case}"
        );
        let running = store.tasks().filter(|task| task.state() == TaskState::Running);
        assert_eq!(Vec::from_iter(running.map(|task| task.node)), [node; 2], "{case}");
    }
}

fn mount(spec: &mut TaskSpec, kind: MountType, source: &str) {
    let (source, target) = (source.to_owned(), format!("/mnt/{source}"));
    let mount = Mount { r#type: kind.into(), source, target, ..Mount::default() };
    spec.container.get_or_insert_default().mounts.push(mount);
}

#[test]
fn fault_at_any_step_abandons_a_move_only_before_its_commit() {
    let mut phases = BTreeSet::new();
    for steps in 0..24 {
        for fault in ["source", "target", "error", "cancel"] {
            let mut world = World::new(|_| {});
            let (old, id) = (world.data().copy_id, world.start_move().unwrap());
            world.run(steps);
            let operation = world.operation();
            let is_committed = operation.phase() >= VolumePhase::Committed;
            phases.insert(operation.phase());
            match fault {
                "source" => world.crash(SOURCE),
                "target" => world.crash(TARGET),
                "error" if operation.step_done => continue,
                "error" => world.report_step("disk full"),
                _ => {
                    let result = world.0.commit(|store, context, changes| {
                        cancel(store, &id, "canceled by ann", context, changes)
                    });
                    assert_eq!(result.is_err(), is_committed);
                }
            }
            world.run(MAX_STEPS);
            let case = format!("{fault} after {steps} steps");
            world.assert_everything_is_on(if is_committed { TARGET } else { SOURCE }, &case);
            assert_eq!(world.operation().phase() == VolumePhase::Succeeded, is_committed, "{case}");
            assert_eq!(world.data().lists_as_stale(NodeId::from_bits(SOURCE), &old), is_committed);
        }
    }
    assert_eq!(phases.len(), 5, "{phases:?}");
}

#[test]
fn crash_at_any_step_of_a_restore_or_backup_restarts_the_users() {
    for kind in [VolumeOperationKind::Restore, VolumeOperationKind::OfflineBackup] {
        for steps in 0..20 {
            let mut world = World::new(|_| {});
            let old = world.data().copy_id;
            world.start(kind, SOURCE);
            world.run(steps);
            let is_committed = world.operation().phase() >= VolumePhase::Committed;
            world.crash(SOURCE);
            world.run(MAX_STEPS);
            world.assert_everything_is_on(SOURCE, &format!("{kind} after {steps} steps"));
            assert_eq!(
                world.data().copy_id != old,
                is_committed && kind == VolumeOperationKind::Restore
            );
        }
    }
}

#[test]
fn restore_does_not_need_the_source() {
    let mut world = World::new(|_| {});
    world.edit_node(SOURCE, |node| node.status.set_state(NodeState::Down));
    assert!(matches!(world.start_move(), Err(OperationError::NodeDown(_))));
    world.start(VolumeOperationKind::Restore, TARGET);
    world.run(MAX_STEPS);
    assert_eq!(world.data().node, Some(NodeId::from_bits(TARGET)));
}

#[test]
fn ignores_reports_for_other_nodes_and_phases() {
    let mut world = World::new(|_| {});
    world.start_move().unwrap();
    let before = world.operation();
    world.report(NodeId::from_bits(SOURCE), VolumePhase::Online, "");
    world.report(NodeId::from_bits(TARGET), VolumePhase::Offline, "");
    assert_eq!(world.operation(), before);
    assert!(matches!(world.start_move(), Err(OperationError::Busy { .. })));
    assert!(
        world
            .0
            .commit(|store, context, changes| crate::volume::reset(store, "wal", context, changes))
            .is_err()
    );
}

#[test]
fn refuses_a_move_that_the_services_cannot_follow() {
    let assert_refused = |mut world: World, text: &str| {
        let error = world.start_move().unwrap_err().to_string();
        assert!(error.contains(text), "{error}");
    };
    let constraint = format!("node.id=={}", NodeId::from_bits(SOURCE));
    let constrained = World::new(|db| {
        db.placement.get_or_insert_default().constraints = vec![constraint.clone()]
    });
    assert_refused(
        constrained,
        "service db cannot run on node node-2, which does not meet node.id",
    );
    assert_refused(World::new(|db| mount(db, MountType::Bind, "/srv/db")), "host path /srv/db");

    let memory = |memory_bytes| Some(Resources { memory_bytes, ..Resources::default() });
    let mut large = World::new(|db| db.reservations = memory(2 * GIB));
    large.edit_node(TARGET, |node| node.description.resources = memory(GIB));
    assert_refused(large, "lacks memory");

    let mut taken = World::new(|_| {});
    taken.edit_node(TARGET, |node| {
        node.description.volumes = [("wal".into(), VolumeCopy::default())].into()
    });
    assert_refused(taken, "another volume named wal");
}

#[test]
fn abandons_a_move_whose_target_becomes_unsuitable() {
    let mut world = World::new(|_| {});
    world.start_move().unwrap();
    world.run(8);
    world.edit_node(TARGET, |node| node.spec.set_availability(NodeAvailability::Drain));
    world.run(MAX_STEPS);
    assert!(world.operation().error.contains("is drained"), "{:?}", world.operation());
    world.assert_everything_is_on(SOURCE, "drained target");
}
