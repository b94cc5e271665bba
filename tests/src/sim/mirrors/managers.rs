//! The managers: the product's store, control loops, liveness and report queue, without Raft.
//! Messages and commits are delayed, and those in flight are lost with a session or a leader.

use std::collections::VecDeque;
use std::time::SystemTime;

use shoal_core::clock_random::Context;
use shoal_core::control_loops::Control;
use shoal_core::dispatch::liveness::{Liveness, SessionGeneration};
use shoal_core::dispatch::status_reports::Reports;
use shoal_core::node::{self, Registration};
use shoal_core::rules::settings::Settings;
use shoal_core::store::{Change, Changes, Conflict, Event, Object, Store, Volume};
use shoal_core::volume_operation;
use shoal_proto::api::time::timestamp;
use shoal_proto::v1::{
    Inventory, NodeDescription, NodeState, ReportVolumeStepRequest, TaskStatus, TaskStatusUpdate,
    VolumeOperationKind, VolumePhase,
};

use super::agent::{Assignments, Status};
use super::world::Fault;
use super::{HOSTS, Simulation, Time, flags, has_known_difference, host_of, node_id, roles};

/// The state that is lost when the leader changes.
pub(super) struct Leader {
    control: Control,
    wake_at: Option<SystemTime>,
    /// The changes of the last pass, and when they commit.
    proposal: Option<(Time, Vec<Change>)>,
    /// The store from which that proposal was made.
    proposal_basis: Store,
    liveness: Liveness,
    reports: Reports,
    sessions: [Option<Session>; HOSTS],
}

struct Session {
    generation: SessionGeneration,
    /// The store version up to which assignments have been sent.
    version: u64,
    to_agent: VecDeque<(Time, Assignments)>,
    to_leader: VecDeque<(Time, Status)>,
}

impl Leader {
    pub(super) fn new(store: &Store) -> Self {
        Self {
            control: Control::new(store),
            wake_at: Some(SystemTime::UNIX_EPOCH),
            proposal: None,
            proposal_basis: store.clone(),
            liveness: Liveness::default(),
            reports: Reports::default(),
            sessions: Default::default(),
        }
    }
}

fn take_arrived<T>(queue: &mut VecDeque<(Time, T)>, now: Time) -> Option<T> {
    queue.front().filter(|(at, _)| *at <= now)?;
    queue.pop_front().map(|(_, message)| message)
}

impl Simulation {
    pub(super) fn step_managers(&mut self) {
        if self.world.has_anywhere(Fault::QuorumLoss) {
            self.has_leader = false;
            return;
        }
        if !std::mem::replace(&mut self.has_leader, true) {
            // The next leader commits a proposal that has reached its log.
            if self.world.rng.chance(50) {
                self.commit_proposal(Time::MAX);
            }
            self.leader = Leader::new(&self.store);
        }
        (0..HOSTS).for_each(|host| self.exchange(host));
        self.expire_nodes();
        self.report_step();
        if self.leader.reports.next_due().is_some() {
            let batch = self.leader.reports.take(&self.store, self.world.now);
            self.commit(batch.changes).expect("reports should not conflict");
        }
        self.commit_proposal(self.world.now);
        self.run_control_loops();
    }

    fn run_control_loops(&mut self) {
        let (leader, now) = (&mut self.leader, self.world.clock());
        let uptime = self.world.now * self.world.leader_speed;
        if self.world.leader_speed > 1 {
            leader.wake_at = Some(now);
        }
        if leader.proposal.is_some() || leader.wake_at.is_none_or(|at| at > now) {
            return;
        }
        let mut context = Context { now, random: &mut || self.world.rng.bits() };
        let pass = leader.control.run(&self.store, uptime, &mut context);
        leader.wake_at = pass.wake_at;
        if !pass.changes.is_empty() {
            let delay = if self.world.has_anywhere(Fault::Congestion) { 4_000 } else { 100 };
            leader.proposal_basis = self.store.clone();
            leader.proposal =
                Some((self.world.now + self.world.rng.millis(0, delay), pass.changes));
        }
    }

    fn commit_proposal(&mut self, now: Time) {
        let Some((_, changes)) = self.leader.proposal.take_if(|(at, _)| *at <= now) else { return };
        if let Err(conflict) = self.commit(changes.clone()) {
            match self.leader.control.handle_conflict(&self.store, changes, &conflict) {
                Some(remaining) => self.leader.proposal = Some((now, remaining)),
                None => self.leader.control.resync(&self.store),
            }
        }
    }

    fn commit(&mut self, changes: Vec<Change>) -> Result<(), Conflict> {
        if changes.is_empty() {
            return Ok(());
        }
        self.leader.wake_at = Some(SystemTime::UNIX_EPOCH);
        let events = self.store.apply(self.store.version() + 1, changes)?;
        self.leader.control.observe(&self.store, &events);
        for event in &events {
            if let Event::Put { old, new: Object::Volume(volume) } = event {
                self.world.log(describe(volume));
                self.last_transition = self.world.now;
                if let Some(Object::Volume(old)) = old {
                    self.apply_assumptions(old, volume);
                }
            }
        }
        Ok(())
    }

    fn apply_assumptions(&mut self, old: &Volume, new: &Volume) {
        let resource = self.resources.iter_mut().find(|resource| resource.name == new.name);
        let Some((resource, (old, roles))) = resource.zip(roles(old).zip(roles(new))) else {
            return;
        };
        let standby = old.standby.and_then(|host| self.leader.proposal_basis.node(node_id(host)));
        let report = standby.and_then(|node| node.status.mirrors.get(&roles.mirror.id));
        resource.drbd.apply_assumptions(old, roles, report);
    }

    /// Commits the changes of `decide`.
    pub(super) fn change(&mut self, decide: impl FnOnce(&Store, &mut Context<'_>, &mut Changes)) {
        let (now, mut changes) = (self.world.clock(), Changes::default());
        let mut context = Context { now, random: &mut || self.world.rng.bits() };
        decide(&self.store, &mut context, &mut changes);
        self.commit(changes.into_vec()).expect("the changes should not conflict");
    }

    fn exchange(&mut self, host: usize) {
        let (id, now) = (node_id(host), self.world.now);
        let session = self.leader.sessions[host].take();
        if !self.world.reaches_managers(host) {
            return;
        }
        let mut session = session.unwrap_or_else(|| self.register(host));
        self.leader.liveness.record_heartbeat(id, session.generation, now);
        if std::mem::take(&mut self.agents[host].has_news) {
            let status = self.agents[host].status.clone();
            self.old_reports.push((host, status.inventory.clone()));
            session.to_leader.push_back((self.world.arrival(host), status));
        }
        if std::mem::replace(&mut session.version, self.store.version()) != session.version {
            session.to_agent.push_back((self.world.arrival(host), self.assignments(host)));
        }
        while let Some(assignments) = take_arrived(&mut session.to_agent, now) {
            self.agents[host].receive(assignments);
        }
        while let Some(Status { inventory, tasks }) = take_arrived(&mut session.to_leader, now) {
            let clock = self.world.clock();
            let updates = tasks.into_iter().map(|(task, state)| {
                let since = Some(timestamp(clock));
                let status = TaskStatus { state: state.into(), since, ..TaskStatus::default() };
                let is_new = self.store.task(task).is_some_and(|known| known.state() != state);
                TaskStatusUpdate { task_id: task.to_string(), status: is_new.then_some(status) }
            });
            self.leader.reports.queue_tasks(&self.store, id, updates.collect(), clock);
            self.ingest(host, inventory);
        }
        self.leader.sessions[host] = Some(session);
    }

    pub(super) fn assignments(&self, host: usize) -> Assignments {
        let tasks = self.store.node_tasks(node_id(host)).filter(|task| task.holds_resources());
        let records = self.store.node_volumes(node_id(host)).map(|volume| (&**volume).into());
        Assignments { records: records.collect(), tasks: tasks.cloned().collect() }
    }

    pub(super) fn ingest(&mut self, host: usize, inventory: Inventory) {
        self.leader.reports.queue_inventory(node_id(host), inventory);
    }

    /// Opens a session. The node's earlier reports stay in the store until new reports arrive.
    fn register(&mut self, host: usize) -> Session {
        let (id, agent) = (node_id(host), &mut self.agents[host]);
        agent.has_news = true;
        let Inventory { volumes, unschedulable_reason, .. } = agent.status.inventory.clone();
        self.change(|store, context, changes| {
            let old = store.node(id).expect("the node should exist");
            let registration = Registration {
                description: NodeDescription { volumes, ..old.description.clone() },
                unschedulable_reason,
                ..Registration::default()
            };
            let new = node::registered(store, old, &registration, context.now);
            node::record_changes(old, new, context, changes);
        });
        self.leader.reports.begin_session(id);
        let generation = self.leader.liveness.begin(id, self.world.now);
        Session { generation, version: 0, to_agent: VecDeque::new(), to_leader: VecDeque::new() }
    }

    /// Completes the step of a move that waits for a node. Only a switch can succeed.
    fn report_step(&mut self) {
        let Some(operation) =
            self.store.busy_volumes().find_map(|volume| volume.running_operation())
        else {
            return;
        };
        let Some(id) = operation.acting_node().and_then(|id| id.parse().ok()) else { return };
        let is_in_use = operation.phase() == VolumePhase::Stopping
            && self.resources[0].drbd.has_container(host_of(id));
        if is_in_use || !self.world.reaches_managers(host_of(id)) || self.world.rng.chance(50) {
            return;
        }
        let is_switch = operation.kind() == VolumeOperationKind::Switch;
        let report = ReportVolumeStepRequest {
            operation_id: operation.id.clone(),
            phase: operation.phase,
            error: if is_switch { "" } else { "files are not simulated" }.to_owned(),
            ..ReportVolumeStepRequest::default()
        };
        self.change(|store, context, changes| {
            volume_operation::report(store, id, &report, context, changes);
        });
    }

    fn expire_nodes(&mut self) {
        let (store, liveness, now) = (&self.store, &mut self.leader.liveness, self.world.now);
        let silent = (0..HOSTS).filter(|host| self.leader.sessions[*host].is_none()).map(node_id);
        let awaited = silent.filter_map(|id| store.node(id));
        let awaited = awaited.filter(|node| node.status.state() != NodeState::Down);
        liveness.track(awaited.map(|node| node.id), now);
        let timeout = Settings::from_store(store).node_down_after;
        for id in liveness.take_timed_out(|_| timeout, now, true) {
            self.world.log(format_args!("host-{} is marked down", host_of(id)));
            self.change(|store, context, changes| {
                let old = store.node(id).expect("the node should exist");
                node::record_changes(old, node::marked_down(old, context.now), context, changes);
            });
        }
    }
}

pub(super) fn describe(volume: &Volume) -> String {
    let mirror = volume.mirror.clone().unwrap_or_default();
    let standby = mirror.standby.as_ref().map_or("none", |standby| &standby.node_name);
    let flags = flags(&[
        (mirror.excluding, "excluding"),
        (mirror.demoting, "demoting"),
        (mirror.restored, "restored"),
        (mirror.standby.as_ref().is_some_and(|standby| standby.unproven), "unproven"),
        (mirror.standby.as_ref().is_some_and(|standby| standby.sealing), "sealing"),
        (mirror.standby.as_ref().is_some_and(|standby| standby.comparing), "comparing"),
        (mirror.verification.as_ref().is_some_and(|last| last.running), "verifying"),
        (has_known_difference(volume), "different"),
        (mirror.primary_unreadable, "unreadable"),
        (volume.running_operation().is_some(), "moving"),
    ]);
    let (name, primary, state) = (&volume.name, &volume.node_name, mirror.state());
    format!(
        "{name}: RECORD {} {state:?} {primary}/{standby} {flags} ({})",
        mirror.epoch, mirror.reason
    )
}
