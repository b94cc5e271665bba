//! A simulated manager: the real Raft member, the real leader loops, and a sequential version of
//! the dispatcher in `shoal_manager`.

use std::collections::BTreeMap;
use std::num::NonZeroU64;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use shoal_core::clock_random::Context;
use shoal_core::dispatch::status_validation;
use shoal_core::store::{Change, Changes, Cluster, Meta, Node};
use shoal_manager::raft::{
    BootstrapMode, Command, DataKey, Leadership, Member, Outgoing, PublishedState, RaftConfig,
};
use shoal_proto::v1::manager_message::Message;
use shoal_proto::v1::{
    AgentMessage, ClusterState, HeartbeatAck, ManagerMessage, NodeRole, NodeSpec, NodeState,
    Redirect, agent_message,
};
use tempfile::TempDir;

use super::client::Client;
use super::invariants::Checks;
use super::leader::{AgentSession, Purpose, RunningManager};
use super::raft_thread::MemberThread;
use super::{Event, HostId, Rng, World, node_id};

pub(super) struct Manager {
    pub(super) host: HostId,
    /// Raft ID, or `None` until the manager has joined.
    pub(super) raft_id: Option<u64>,
    dir: TempDir,
    running: Option<RunningManager>,
    bootstraps: bool,
    /// Whether the manager will crash during its next step.
    crash_pending: bool,
    seed: u64,
    snapshot_every: u64,
}

impl Manager {
    pub(super) fn new(host: HostId, snapshot_every: u64) -> Self {
        Self {
            host,
            raft_id: None,
            dir: scratch(),
            running: None,
            bootstraps: false,
            crash_pending: false,
            seed: host,
            snapshot_every,
        }
    }

    /// Bootstraps the cluster with this manager as its first member.
    pub(super) fn bootstrap(&mut self, rng: &mut Rng) {
        self.raft_id = Some(1);
        self.bootstraps = true;
        self.open(rng, BootstrapMode::New);
    }

    pub(super) fn join(&mut self, world: &mut World, raft_id: u64) {
        self.raft_id = Some(raft_id);
        self.start(world);
    }

    /// Stops the manager and deletes its Raft log and snapshots.
    pub(super) fn leave(&mut self, world: &mut World) {
        self.running = None;
        self.raft_id = None;
        self.bootstraps = false;
        self.crash_pending = false;
        let host = self.host;
        world.sessions.retain(|_, session| session.manager != host);
        for dir in ["log", "snapshots"] {
            // The directory is missing if the manager never started.
            let _ = std::fs::remove_dir_all(self.dir.path().join(dir));
        }
    }

    pub(super) fn is_up(&self) -> bool {
        self.running.is_some()
    }

    pub(super) fn published(&self) -> Option<&PublishedState> {
        self.running.as_ref().map(|running| &running.published)
    }

    pub(super) fn is_leader(&self) -> bool {
        let leadership = self.published().map(PublishedState::leadership);
        matches!(leadership, Some(Leadership::Leader { .. }))
    }

    /// Cancels a pending crash.
    pub(super) fn cancel_crash(&mut self) {
        self.crash_pending = false;
    }

    pub(super) fn start(&mut self, world: &mut World) {
        if self.raft_id.is_some() && self.running.is_none() {
            let begin = if self.bootstraps { BootstrapMode::New } else { BootstrapMode::Join };
            let mut rng = world.rng.clone();
            self.open(&mut rng, begin);
            world.rng = rng;
        }
    }

    fn open(&mut self, rng: &mut Rng, bootstrap_mode: BootstrapMode) {
        self.seed = rng.next();
        let mut random = Rng(self.seed);
        let key = DataKey::from_bytes([7; 32]);
        let config = RaftConfig {
            raft_id: self.raft_id.unwrap(),
            snapshot_every: self.snapshot_every,
            spare_bytes: 0,
            bootstrap_mode,
            ..RaftConfig::new(self.dir.path().to_owned(), key)
        };
        let outbox: Arc<Mutex<Vec<Outgoing>>> = Arc::default();
        let box_end = Arc::clone(&outbox);
        let send = Box::new(move |message| box_end.lock().push(message));
        let opened = MemberThread::open(config, send, Box::new(move || random.bits()));
        let (member, published) =
            opened.unwrap_or_else(|error| panic!("host {}: {error}", self.host));
        let (_, commits) = published.subscribe();
        self.running = Some(RunningManager {
            member,
            published,
            commits,
            outbox,
            waiting: Vec::new(),
            lead: None,
        });
    }

    /// Returns the longest Raft stall since the previous call.
    pub(super) fn take_longest_pause(&mut self) -> Duration {
        self.running.as_ref().map(|running| running.member.take_longest()).unwrap_or_default()
    }

    /// Returns a copy of the manager's data directory.
    pub(super) fn copy_disk(&self) -> TempDir {
        copy_of(self.dir.path())
    }

    /// Restores the data directory from an older copy. The manager must be down.
    pub(super) fn restore_disk(&mut self, older: &TempDir) {
        assert!(!self.is_up());
        self.dir = copy_of(older.path());
    }

    /// Drops the manager's sessions and schedules a crash during its next step.
    pub(super) fn crash(&mut self, world: &mut World) {
        self.crash_pending = true;
        let host = self.host;
        world.sessions.retain(|_, session| session.manager != host);
    }

    pub(super) fn tick(&mut self, world: &mut World) {
        let Some(running) = &mut self.running else { return };
        running.member.call(Member::tick);
        if let Some(lead) = &mut running.lead {
            lead.loops.observe_network(self.host, world);
            let (liveness, sessions) = (lead.loops.liveness(), &world.sessions);
            lead.sessions.retain(|id, agent_session| {
                liveness.is_current(agent_session.node, agent_session.turn)
                    && sessions.contains_key(id)
            });
            let sessions = &lead.sessions;
            lead.feed.retain(|id| sessions.contains_key(&id));
            lead.is_due = true;
        }
    }

    /// Delivers a Raft message. Returns `false` if the manager is down.
    pub(super) fn step(&mut self, bytes: Vec<u8>) -> bool {
        let Some(running) = &mut self.running else { return false };
        running.member.call(move |member| member.handle_command(Command::Step { bytes }));
        true
    }

    pub(super) fn sent_snapshot(&mut self, to: u64, arrived: bool) {
        if let Some(running) = &mut self.running {
            running
                .member
                .call(move |member| member.handle_command(Command::SentSnapshot { to, arrived }));
        }
    }

    /// Proposes changes for the client. The result is reported under `number`.
    pub(super) fn propose(&mut self, number: u64, changes: Vec<Change>) {
        if let Some(running) = &mut self.running {
            running.propose(Purpose::Client(number), changes);
        }
    }

    pub(super) fn handle_message(
        &mut self,
        world: &mut World,
        session: u64,
        agent: HostId,
        message: AgentMessage,
    ) {
        let Some(running) = &mut self.running else { return };
        let now = world.now;
        let leader = running.published.status().leader;
        let store = running.published.store();
        let Some(lead) = &mut running.lead else {
            if matches!(message.message, Some(agent_message::Message::Hello(_))) {
                let node = store.nodes().find(|node| is_member(node, leader));
                let address = node.map(|node| node.status.address.clone()).unwrap_or_default();
                if !address.is_empty() {
                    let message = Some(Message::Redirect(Redirect { address }));
                    world.send_down(session, ManagerMessage { message });
                }
            }
            return;
        };
        match message.message {
            Some(agent_message::Message::Hello(hello)) => {
                let node = node_id(agent);
                let valid =
                    status_validation::check_name("the name", &hello.node_name).and_then(|()| {
                        status_validation::check_name("the address", &hello.advertise_address)
                    });
                if store.node(node).is_none() || valid.is_err() {
                    return;
                }
                let generation = lead.loops.liveness().begin(node, now);
                lead.reports.begin_session(node);
                let agent_session = AgentSession { node, turn: generation, hello: Some(hello) };
                lead.sessions.insert(session, agent_session);
                lead.pending_sessions.insert(session);
            }
            Some(agent_message::Message::Heartbeat(beat)) => {
                let Some(agent_session) = lead.sessions.get(&session) else { return };
                if lead.feed.has_session(session)
                    && lead.loops.liveness().record_heartbeat(
                        agent_session.node,
                        agent_session.turn,
                        now,
                    )
                {
                    let number = beat.number;
                    let message = Some(Message::HeartbeatAck(HeartbeatAck { number }));
                    world.send_down(session, ManagerMessage { message });
                }
            }
            Some(agent_message::Message::Inventory(inventory)) => {
                if let Some(agent_session) = lead.sessions.get(&session) {
                    lead.reports.queue_inventory(agent_session.node, inventory);
                }
            }
            Some(agent_message::Message::Status(update)) => {
                let Some(agent_session) = lead.sessions.get(&session) else { return };
                if !lead.loops.liveness().record_heartbeat(
                    agent_session.node,
                    agent_session.turn,
                    now,
                ) {
                    return;
                }
                let clock = world.clock(self.host);
                lead.reports.queue_tasks(&store, agent_session.node, update.updates, clock);
            }
            Some(agent_message::Message::Ack(ack)) => {
                lead.feed.acknowledged(session, ack.sequence);
            }
            // Simulated agents have no images and no ingress.
            Some(agent_message::Message::Images(_) | agent_message::Message::Traffic(_)) | None => {
            }
        }
    }

    /// Processes Raft and leader work until none is pending.
    pub(super) fn process_pending(
        &mut self,
        world: &mut World,
        client: &mut Client,
        checks: &mut Checks,
    ) {
        if self.crash_pending {
            self.crash_pending = false;
            return self.crash_with_torn_write(world);
        }
        let host = self.host;
        let bootstraps = self.bootstraps;
        let Some(running) = &mut self.running else { return };
        for _ in 0..50 {
            let settled = running.member.call(Member::process_ready);
            settled.unwrap_or_else(|error| panic!("host {host}: {error}"));
            running.member.call(|member| member.finish_snapshot());
            running.take_commits(host, checks);
            running.poll_responses(world, client);
            running.follow_leadership(world);
            if !running.act(host, bootstraps, world) {
                break;
            }
        }
        if let Some(lead) = &mut running.lead {
            lead.feed.push(world);
        }
        self.send(world);
    }

    fn send(&mut self, world: &mut World) {
        let Some(running) = &mut self.running else { return };
        let messages: Vec<Outgoing> = std::mem::take(&mut *running.outbox.lock());
        for message in messages {
            let to = world.hosts_of_members.get(&message.to).copied();
            let copies = match to {
                Some(to) => world.network.datagram(&mut world.rng, self.host, to),
                None => Vec::new(),
            };
            if copies.is_empty() && message.is_snapshot() {
                running.member.call(move |member| {
                    member.handle_command(Command::SentSnapshot { to: message.to, arrived: false })
                });
            }
            let snapshot_of = message.is_snapshot().then_some((self.host, message.to));
            if copies.is_empty() {
                continue;
            }
            let whole = message.complete().unwrap_or_else(|error| panic!("{error}"));
            for delay in copies {
                let bytes = whole.clone();
                let to = to.unwrap_or_default();
                world.after(delay, Event::Raft { to, bytes, snapshot_of });
            }
        }
    }

    /// Simulates a crash during a write: outgoing messages are lost and the last log record is
    /// truncated.
    fn crash_with_torn_write(&mut self, world: &mut World) {
        let Some(running) = self.running.take() else { return };
        let before = files(self.dir.path());
        let settled = running.member.call(Member::process_ready);
        settled.unwrap_or_else(|error| panic!("host {}: {error}", self.host));
        running.member.call(|member| member.finish_snapshot());
        drop(running);
        let after = files(self.dir.path());
        // Skip the truncation if a snapshot or a new log file was created, since the last write was
        // then more than an append.
        let same =
            before.len() == after.len() && before.keys().all(|path| after.contains_key(path));
        let logs = after.iter().filter(|(path, _)| path.to_string_lossy().ends_with(".raftlog"));
        let Some((path, length)) = logs.max_by_key(|(path, _)| (*path).clone()) else { return };
        let old = before.get(path).copied().unwrap_or(0);
        if same && old > 0 && *length > old {
            let left = old + world.rng.below(length - old + 1);
            std::fs::File::options().write(true).open(path).unwrap().set_len(left).unwrap();
        }
    }

    pub(super) fn describe(&self) -> String {
        let Some(running) = &self.running else {
            return format!("manager {} down", self.host);
        };
        let status = running.published.status();
        let store = running.published.store();
        let members = running.published.members();
        let tasks: Vec<String> = store
            .tasks()
            .map(|task| {
                let node = task.node.map(|node| node.bits());
                let (state, desired) = (task.state(), task.desired);
                let name = &task.service_name;
                let error = &task.status.error;
                format!(
                    "{name}.{} {state}/{desired} on {node:?} {error} {} {}",
                    task.slot, task.waiting_for, task.stop_reason
                )
            })
            .collect();
        let nodes: Vec<String> = store
            .nodes()
            .map(|node| format!("{} {}", node.spec.name, node.status.state()))
            .collect();
        let leads = running.lead.is_some();
        format!("manager {} leads={leads} {status:?} {members:?} {nodes:?} {tasks:#?}", self.host)
    }
}

fn is_member(node: &Node, raft_id: u64) -> bool {
    node.raft_id.is_some_and(|id| id.get() == raft_id)
}

fn scratch() -> TempDir {
    let shm = Path::new("/dev/shm");
    let mut builder = tempfile::Builder::new();
    builder.prefix("shoal-sim-");
    let dir = if shm.is_dir() { builder.tempdir_in(shm) } else { builder.tempdir() };
    dir.unwrap()
}

fn copy_of(dir: &Path) -> TempDir {
    let copy = scratch();
    for path in files(dir).into_keys() {
        let target = copy.path().join(path.strip_prefix(dir).unwrap());
        std::fs::create_dir_all(target.parent().unwrap()).unwrap();
        std::fs::copy(path, target).unwrap();
    }
    copy
}

/// Returns the Raft log and snapshot files with their sizes.
fn files(dir: &Path) -> BTreeMap<PathBuf, u64> {
    let mut found = BTreeMap::new();
    for directory in ["log", "snapshots"] {
        for entry in std::fs::read_dir(dir.join(directory)).into_iter().flatten().flatten() {
            found.insert(entry.path(), entry.metadata().map_or(0, |metadata| metadata.len()));
        }
    }
    found
}

/// Returns the changes that bootstrap the cluster.
pub(super) fn bootstrap_changes(host: HostId, context: &Context<'_>) -> Vec<Change> {
    let mut changes = Changes::default();
    let state = ClusterState { id: "sim".to_owned(), ..ClusterState::default() };
    changes.create(context, Cluster { meta: Meta::default(), state });
    changes.create(context, joined_node(host, NonZeroU64::new(1)));
    changes.into_vec()
}

/// Returns the object for a newly joined node.
pub(super) fn joined_node(host: HostId, raft_id: Option<NonZeroU64>) -> Node {
    let mut spec = NodeSpec { name: format!("node-{host}"), ..NodeSpec::default() };
    if raft_id.is_some() {
        spec.set_role(NodeRole::Manager);
    }
    let mut node = Node {
        id: node_id(host),
        meta: Meta::default(),
        spec,
        description: Default::default(),
        status: Default::default(),
        raft_id,
        overlay_address: None,
    };
    node.status.set_state(NodeState::Down);
    node.status.address = format!("host-{host}");
    node
}
