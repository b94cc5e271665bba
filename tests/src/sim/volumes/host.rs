//! A simulated host: its disk, and an agent that keeps working while it is partitioned.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::SystemTime;

use shoal_core::node;
use shoal_core::store::{Change, Observation, Store, Task};
use shoal_core::volume::node_copy::{self, Action};
use shoal_core::volume_operation::steps;
use shoal_proto::v1::{
    ClusterVolume, NodeDescription, NodeState, TaskState, TaskStatus, VolumeCopy, VolumeState,
    VolumeStep,
};
use shoal_proto::{NodeId, TaskId};

use super::Rng;
use super::ledger::{Directory, Ledger};

pub(super) struct Host {
    pub(super) name: String,
    pub(super) id: NodeId,
    /// Earlier node IDs that the operator has not reclaimed yet.
    pub(super) former: Vec<NodeId>,
    pub(super) is_connected: bool,
    /// Probability in percent that a task fails at each step.
    pub(super) failure_rate: u64,
    pub(super) disk: BTreeMap<String, (Directory, VolumeCopy)>,
    pub(super) steps: Vec<VolumeStep>,
    records: Vec<ClusterVolume>,
    tasks: BTreeMap<TaskId, (Arc<Task>, TaskState)>,
}

impl Host {
    pub(super) fn new(number: usize) -> Self {
        Self {
            name: format!("host-{number}"),
            id: NodeId::from_bits(0),
            former: Vec::new(),
            is_connected: true,
            failure_rate: 3,
            disk: BTreeMap::new(),
            steps: Vec::new(),
            records: Vec::new(),
            tasks: BTreeMap::new(),
        }
    }

    /// Deletes the agent's cluster state, but not the volumes.
    pub(super) fn reset(&mut self, id: NodeId) {
        (self.id, self.is_connected) = (id, true);
        self.steps.clear();
        self.records.clear();
        self.tasks.clear();
    }

    pub(super) fn description(&self) -> NodeDescription {
        let volumes = self.disk.iter().map(|(name, (_, copy))| (name.clone(), copy.clone()));
        NodeDescription { volumes: volumes.collect(), ..NodeDescription::default() }
    }

    /// Delivers some of the messages between the host and the leader. Returns the leader's writes.
    pub(super) fn exchange(
        &mut self,
        store: &Store,
        now: SystemTime,
        rng: &mut Rng,
    ) -> Vec<Change> {
        let Some(own) = store.node(self.id) else { return Vec::new() };
        let observe = |seen| Change::Observe { node: own.id, seen };
        let is_ready = own.status.state() == NodeState::Ready;
        let mut changes = Vec::new();
        if !self.is_connected {
            if is_ready && rng.chance(40) {
                changes.push(observe(Observation::Status(Box::new(
                    node::marked_down(own, now).status,
                ))));
            }
            return changes;
        }
        if !is_ready {
            changes
                .push(observe(Observation::Status(Box::new(node::marked_ready(own, now).status))));
        }
        if !is_ready || rng.chance(60) {
            changes.push(observe(Observation::Description(Box::new(self.description()))));
        }
        if rng.chance(70) {
            changes.extend(self.tasks.iter().map(|(task, (_, state))| {
                let status = TaskStatus { state: (*state).into(), ..TaskStatus::default() };
                Change::Report { task: *task, status }
            }));
        }
        if rng.chance(70) {
            self.receive(store);
        }
        changes
    }

    /// Applies the current assignments.
    pub(super) fn receive(&mut self, store: &Store) {
        let tasks = store.node_tasks(self.id).filter(|task| task.holds_resources()).map(|task| {
            let state = self.tasks.get(&task.id).map_or(TaskState::Accepted, |(_, state)| *state);
            (task.id, (Arc::clone(task), state))
        });
        self.tasks = tasks.collect();
        self.steps = steps::for_node(store, self.id).steps;
        self.records = store.node_volumes(self.id).map(|record| (&**record).into()).collect();
        let id = self.id.to_string();
        for record in &self.records {
            let Some((_, copy)) = self.disk.get_mut(&record.name) else { continue };
            let mut stale = record.stale_copies.iter();
            copy.stale |= stale.any(|stale| stale.node_id == id && stale.copy_id == copy.copy_id);
            if (&record.node_id, record.state()) == (&id, VolumeState::Adopting)
                && node_copy::decide(record, Some(copy)) == Action::Adopt
            {
                *copy = current_copy(record);
            }
        }
    }

    pub(super) fn has_mounted(&self, name: &str) -> bool {
        let running = self.tasks.values().filter(|(_, state)| *state == TaskState::Running);
        running.flat_map(|(task, _)| &task.volume_claims).any(|claim| claim.name == name)
    }

    pub(super) fn run_tasks(&mut self, ledger: &mut Ledger, rng: &mut Rng) {
        let mut tasks = std::mem::take(&mut self.tasks);
        for (task, state) in tasks.values_mut().filter(|(_, state)| !state.is_terminal()) {
            *state = match (*state, task.desired) {
                (_, desired) if desired > TaskState::Running => TaskState::Shutdown,
                _ if rng.chance(self.failure_rate) => TaskState::Failed,
                (TaskState::Accepted, _) => TaskState::Ready,
                (TaskState::Ready | TaskState::Starting, TaskState::Running) => {
                    self.start(task, ledger, rng)
                }
                (state, _) => state,
            };
        }
        self.tasks = tasks;
    }

    /// Tries to start a task, and returns its next state.
    fn start(&mut self, task: &Task, ledger: &mut Ledger, rng: &mut Rng) -> TaskState {
        let claim = task.volume_claims.first().expect("every task should claim its data");
        let Some(record) = self.records.iter().find(|record| record.copy_id == claim.copy_id)
        else {
            return TaskState::Rejected;
        };
        let own = self.disk.get(&claim.name);
        let existing = own.map(|(directory, _)| *directory);
        let empty = Directory { inode: rng.next(), is_written: false };
        let directory = match node_copy::decide(record, own.map(|(_, copy)| copy)) {
            Action::Verify => None,
            Action::Adopt => existing,
            // A host directory is never replaced.
            Action::Create if claim.name.starts_with('/') => existing.or(Some(empty)),
            Action::Create => Some(empty),
        };
        self.disk.extend(directory.map(|data| (claim.name.clone(), (data, current_copy(record)))));
        match self.disk.get_mut(&claim.name).filter(|(_, copy)| *copy == current_copy(record)) {
            None => TaskState::Rejected,
            Some(_) if record.state() != VolumeState::Ready => TaskState::Starting,
            Some((directory, _)) => {
                ledger.start(task, &self.name, directory);
                TaskState::Running
            }
        }
    }
}

fn current_copy(record: &ClusterVolume) -> VolumeCopy {
    VolumeCopy { copy_id: record.copy_id.clone(), ..VolumeCopy::default() }
}
