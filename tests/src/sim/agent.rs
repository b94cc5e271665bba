//! A simulated agent. It follows the session protocol and retains the state that a real agent
//! persists. Its tasks change state after random delays without running containers.

use std::collections::BTreeMap;
use std::time::Duration;

use shoal_core::dispatch::resume::Received;
use shoal_proto::v1::assignment_change::Change;
use shoal_proto::v1::manager_message::Message;
use shoal_proto::v1::{
    AgentMessage, AssignmentsAck, GenericResource, Heartbeat, Hello, Inventory, ManagerMessage,
    NodeDescription, Resources, StatusUpdate, Task, TaskState, TaskStatus, TaskStatusUpdate,
    agent_message,
};

use super::agent_catalog::ClusterView;
use super::{HostId, Session, Time, World, malicious_nodes, node_id};

const HEARTBEAT_INTERVAL: Time = Duration::from_secs(1);
/// Same limit as in the real agent.
const MAX_REDIRECTS: usize = 3;
/// Time without an acknowledgement after which the agent drops its session.
const SESSION_TIMEOUT: Time = Duration::from_millis(2500);
const RETRY_INTERVAL: Time = Duration::from_millis(300);

/// An assigned task and its state on the simulated agent.
#[derive(Debug, Clone)]
pub(super) struct SimTask {
    pub(super) task: Task,
    pub(super) state: TaskState,
    /// Whether the task's container is running.
    pub(super) runs: bool,
    next_at: Time,
}

pub(super) struct Agent {
    pub(super) host: HostId,
    up: bool,
    pub(super) tasks: BTreeMap<String, SimTask>,
    pub(super) known: ClusterView,
    received: Received,
    session: Option<u64>,
    is_registered: bool,
    next_try: Time,
    next_heartbeat: Time,
    number: u64,
    sent: BTreeMap<u64, Time>,
    last_contact: Time,
    lease: Option<Time>,
    lease_length: Time,
    /// Manager that the agent was last redirected to.
    redirect: Option<HostId>,
    /// Number of consecutive redirects.
    redirects: usize,
    /// Task states not yet reported in the current session.
    unsent: BTreeMap<String, TaskState>,
    may_fail: bool,
}

fn image(task: &Task) -> &str {
    let container = task.spec.as_ref().and_then(|spec| spec.container.as_ref());
    container.map_or("", |container| &container.image)
}

/// Returns whether the task runs to completion.
fn is_job(task: &Task) -> bool {
    image(task).starts_with("job:")
}

/// Returns whether the task uses an image that fails half of its starts, which makes updates fail.
fn is_bad(task: &Task) -> bool {
    image(task).ends_with(":bad")
}

/// Returns two unnamed GPUs, two named GPUs or none, depending on the host.
fn generic_resources(host: HostId) -> Vec<GenericResource> {
    let gpus = |count, names: &[&str]| GenericResource {
        kind: "gpu".to_owned(),
        count,
        names: names.iter().map(|name| (*name).to_owned()).collect(),
    };
    match host % 3 {
        0 => vec![gpus(2, &[])],
        1 => vec![gpus(0, &["gpu-a", "gpu-b"])],
        _ => Vec::new(),
    }
}

impl Agent {
    pub(super) fn new(host: HostId) -> Self {
        Self {
            host,
            up: true,
            tasks: BTreeMap::new(),
            known: ClusterView::default(),
            received: Received::default(),
            session: None,
            is_registered: false,
            next_try: Time::ZERO,
            next_heartbeat: Time::ZERO,
            number: 0,
            sent: BTreeMap::new(),
            last_contact: Time::ZERO,
            lease: None,
            lease_length: Duration::from_secs(10),
            redirect: None,
            redirects: 0,
            unsent: BTreeMap::new(),
            may_fail: true,
        }
    }

    pub(super) fn is_up(&self) -> bool {
        self.up
    }

    pub(super) fn set_up(&mut self, world: &mut World, up: bool) {
        if self.up && !up {
            self.drop_session(world);
        }
        self.up = up;
    }

    /// Simulates a reboot: containers stop, but persisted state survives.
    pub(super) fn reboot(&mut self, world: &mut World) {
        self.drop_session(world);
        self.up = true;
        self.lease = None;
        self.received = Received::default();
        for running in self.tasks.values_mut() {
            running.runs = false;
        }
    }

    pub(super) fn stop_failing(&mut self) {
        self.may_fail = false;
    }

    pub(super) fn drop_session(&mut self, world: &mut World) {
        if let Some(session) = self.session.take() {
            world.sessions.remove(&session);
        }
        self.is_registered = false;
    }

    pub(super) fn tick(&mut self, world: &mut World, managers: &[HostId]) {
        self.enforce_lease(world.now);
        if !self.up {
            return;
        }
        self.advance(world);
        match self.session {
            None if world.now >= self.next_try => self.connect(world, managers),
            None => {}
            Some(_) if world.now > self.last_contact + SESSION_TIMEOUT => {
                self.drop_session(world);
                self.next_try = world.now + RETRY_INTERVAL;
            }
            Some(session) => {
                if world.now >= self.next_heartbeat {
                    self.next_heartbeat = world.now + HEARTBEAT_INTERVAL;
                    self.number += 1;
                    self.sent.insert(self.number, world.now);
                    let beat = Heartbeat { number: self.number };
                    world.send_up(session, up(agent_message::Message::Heartbeat(beat)));
                }
                self.report(world, session);
            }
        }
    }

    /// Stops fenced containers once the lease expires, as shims do even when the agent is down.
    fn enforce_lease(&mut self, now: Time) {
        if self.lease.is_some_and(|lease| lease > now) {
            return;
        }
        for running in self.tasks.values_mut() {
            if running.task.spec.as_ref().is_some_and(|spec| spec.fenced) {
                running.runs = false;
            }
        }
    }

    fn connect(&mut self, world: &mut World, managers: &[HostId]) {
        let any = managers[world.rng.below(managers.len() as u64) as usize];
        // Limit redirects, because the leader's advertised address may be wrong.
        let redirect = self.redirect.take().filter(|_| self.redirects < MAX_REDIRECTS);
        self.redirects = redirect.map_or(0, |_| self.redirects + 1);
        let manager = redirect.unwrap_or(any);
        self.next_try = world.now + RETRY_INTERVAL;
        if !world.network.reaches(self.host, manager) {
            return;
        }
        world.number += 1;
        let id = world.number;
        let session =
            Session { agent: self.host, manager, last_up: world.now, last_down: world.now };
        world.sessions.insert(id, session);
        self.session = Some(id);
        self.is_registered = false;
        self.last_contact = world.now;
        self.next_heartbeat = world.now;
        self.sent.clear();
        let resources = Resources { nano_cpus: 4_000_000_000, memory_bytes: 4 << 30, pids: 0 };
        let mut hello = Hello {
            node_name: format!("node-{}", self.host),
            advertise_address: format!("host-{}", self.host),
            description: Some(NodeDescription {
                resources: Some(resources),
                generic_resources: generic_resources(self.host),
                ..NodeDescription::default()
            }),
            protocol: shoal_proto::PROTOCOL_VERSION,
            unschedulable_reason: None,
            known: self.received.known().filter(|_| world.meter.is_none()),
        };
        if self.may_fail && world.rng.chance(10) {
            malicious_nodes::hello(&mut world.rng, &mut hello);
        }
        world.send_up(id, up(agent_message::Message::Hello(hello)));
        self.unsent = self.tasks.iter().map(|(id, task)| (id.clone(), task.state)).collect();
    }

    pub(super) fn handle_message(
        &mut self,
        world: &mut World,
        session: u64,
        message: ManagerMessage,
    ) {
        if !self.up || self.session != Some(session) {
            return;
        }
        match message.message {
            Some(Message::Welcome(welcome)) => {
                self.is_registered = true;
                self.last_contact = world.now;
                if let Some(lease) = welcome.membership.and_then(|standing| standing.lease) {
                    self.lease_length = shoal_proto::api::time::std_duration(&lease);
                }
                // Inventory from an earlier session may still be in flight, so overwrite it.
                let inventory = agent_message::Message::Inventory(Inventory::default());
                world.send_up(session, up(inventory));
            }
            Some(Message::Assignments(mut assignments)) => {
                if world.meter.is_none() {
                    assignments =
                        self.received.record(assignments).expect("assignments should decode");
                    self.known.apply(&assignments);
                }
                let sequence = assignments.sequence;
                let ack = agent_message::Message::Ack(AssignmentsAck { sequence });
                world.send_up(session, up(ack));
                let mut removed: Vec<String> = Vec::new();
                if assignments.full {
                    removed.extend(self.tasks.keys().cloned());
                }
                for change in assignments.changes.into_iter().filter_map(|change| change.change) {
                    match change {
                        Change::Task(task) => {
                            removed.retain(|id| *id != task.id);
                            self.assign(world, task);
                        }
                        Change::RemoveTask(id) => removed.push(id),
                        _ => {}
                    }
                }
                // Removed tasks are stopped and deleted immediately.
                for id in removed {
                    self.tasks.remove(&id);
                    self.unsent.remove(&id);
                }
            }
            Some(Message::HeartbeatAck(ack)) => {
                self.last_contact = world.now;
                if let Some(at) = self.sent.get(&ack.number).copied() {
                    self.lease = Some(at + self.lease_length);
                    self.sent = self.sent.split_off(&(ack.number + 1));
                }
            }
            Some(Message::Redirect(redirect)) => {
                self.drop_session(world);
                self.redirect = redirect.address.strip_prefix("host-").and_then(|n| n.parse().ok());
                self.next_try = world.now + Duration::from_millis(20);
            }
            _ => {}
        }
    }

    fn assign(&mut self, world: &mut World, task: Task) {
        let next_at = world.now + world.rng.millis(10, 800);
        malicious_nodes::remember(&mut world.known_tasks, &task.id, &mut world.rng);
        match self.tasks.get_mut(&task.id) {
            Some(running) => running.task = task,
            None => {
                let state = TaskState::New;
                let assigned = SimTask { task, state, runs: false, next_at };
                self.tasks.insert(assigned.task.id.clone(), assigned);
            }
        }
    }

    /// Advances each task whose next state transition is due.
    fn advance(&mut self, world: &mut World) {
        let has_lease = self.lease.is_some_and(|lease| lease > world.now);
        for (id, running) in &mut self.tasks {
            if running.state.is_terminal() || world.now < running.next_at {
                continue;
            }
            let desired = running.task.desired_state();
            let fenced = running.task.spec.as_ref().is_some_and(|spec| spec.fenced);
            let next = match running.state {
                _ if desired > TaskState::Running => TaskState::Shutdown,
                TaskState::Starting | TaskState::Running if !running.runs => TaskState::Failed,
                TaskState::Running if self.may_fail && world.rng.chance(1) => TaskState::Failed,
                TaskState::Running if is_job(&running.task) && world.rng.chance(20) => {
                    TaskState::Complete
                }
                TaskState::Running => continue,
                TaskState::Preparing if self.may_fail && world.rng.chance(3) => TaskState::Rejected,
                TaskState::Ready if desired < TaskState::Running => continue,
                TaskState::Ready if fenced && !has_lease => continue,
                TaskState::Ready => TaskState::Starting,
                TaskState::Starting
                    if self.may_fail && is_bad(&running.task) && world.rng.chance(50) =>
                {
                    TaskState::Failed
                }
                TaskState::Starting => TaskState::Running,
                TaskState::Preparing => TaskState::Ready,
                TaskState::Accepted => TaskState::Preparing,
                _ => TaskState::Accepted,
            };
            running.runs = matches!(next, TaskState::Starting | TaskState::Running);
            running.state = next;
            running.next_at = world.now + world.rng.millis(10, 500);
            self.unsent.insert(id.clone(), next);
        }
    }

    fn report(&mut self, world: &mut World, session: u64) {
        if !self.is_registered || self.unsent.is_empty() {
            return;
        }
        let updates = std::mem::take(&mut self.unsent).into_iter().map(|(task_id, state)| {
            let since = world.rng.chance(20).then(|| malicious_nodes::any_time(&mut world.rng));
            let status = TaskStatus { state: state.into(), since, ..TaskStatus::default() };
            TaskStatusUpdate { task_id, status: Some(status) }
        });
        let mut updates: Vec<_> = updates.collect();
        if self.may_fail && world.rng.chance(10) {
            let is_own = |task: &str| self.tasks.contains_key(task);
            updates.push(malicious_nodes::status(&mut world.rng, &world.known_tasks, is_own));
            let inventory = malicious_nodes::inventory(&mut world.rng);
            world.send_up(session, up(agent_message::Message::Inventory(inventory)));
        }
        let update = StatusUpdate { updates };
        world.send_up(session, up(agent_message::Message::Status(update)));
    }

    pub(super) fn describe(&self) -> String {
        let tasks: Vec<String> = self
            .tasks
            .values()
            .map(|assigned| {
                let SimTask { task, state, runs, .. } = assigned;
                let desired = task.desired_state();
                format!("{}.{} {state}/{desired} runs={runs}", task.service_name, task.slot)
            })
            .collect();
        let node = node_id(self.host);
        format!("agent {} ({node}) up={} session={:?} {tasks:?}", self.host, self.up, self.session)
    }
}

fn up(message: agent_message::Message) -> AgentMessage {
    AgentMessage { message: Some(message) }
}
