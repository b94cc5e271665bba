//! Deterministic simulation of the control plane in one process, with a virtual clock and network.
//! It runs the real store, Raft with its on-disk log, leader loops, scheduler and session logic
//! against simulated agents. A seed determines every event, so failures are reproducible.
//!
//! Messages are delayed, dropped, duplicated and reordered. Hosts are partitioned, crash during
//! writes and restart. Clocks are skewed and jump. [`invariants`] verifies the invariants after
//! each step, and convergence once all faults have been healed.

mod agent;
mod agent_catalog;
mod client;
mod environment;
pub mod features;
mod invariants;
mod leader;
mod malicious_nodes;
mod manager;
pub mod mirrors;
mod network;
mod raft_thread;
pub mod scale;
mod sessions;
mod shared_resources;
pub mod stale_disk;
pub mod volumes;

use std::cmp::Reverse;
use std::collections::{BTreeMap, BinaryHeap};
use std::num::NonZeroU64;
use std::time::{Duration, Instant, SystemTime};

use agent::Agent;
use client::Client;
use invariants::Checks;
use manager::Manager;
use network::Network;
use sessions::Meter;
use shoal_core::clock_random::Context;
use shoal_core::deploy;
use shoal_core::store::{Changes, Store};
use shoal_proto::NodeId;
use shoal_proto::v1::{AgentMessage, ManagerMessage, StackSpec, agent_message};

/// Virtual time since the start of the simulation.
pub type Time = Duration;
/// Host number, starting at 1. The lowest-numbered hosts run managers.
pub type HostId = u64;

/// Duration of the fault injection phase.
const FAULT_DURATION: Time = Duration::from_secs(40);
/// Time allowed for the cluster to converge after fault injection stops.
const CONVERGENCE_TIMEOUT: Time = Duration::from_secs(120);
/// Log entries between snapshots. Kept low to exercise snapshots often.
const SNAPSHOT_EVERY: u64 = 60;
const TICK: Time = Duration::from_millis(50);
const AGENT_TICK: Time = Duration::from_millis(100);

/// A deterministic pseudorandom number generator.
#[derive(Debug, Clone)]
pub struct Rng(u64);

impl Rng {
    pub(crate) fn new(seed: u64) -> Self {
        Self(seed)
    }

    pub(crate) fn next(&mut self) -> u64 {
        // SplitMix64 (Steele, Lea, Flood 2014).
        self.0 = self.0.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mut z = self.0;
        z = (z ^ (z >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        z = (z ^ (z >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        z ^ (z >> 31)
    }

    pub(crate) fn below(&mut self, bound: u64) -> u64 {
        self.next() % bound.max(1)
    }

    fn chance(&mut self, percent: u64) -> bool {
        self.below(100) < percent
    }

    fn millis(&mut self, from: u64, to: u64) -> Time {
        Duration::from_millis(from + self.below(to - from))
    }

    fn bits(&mut self) -> u128 {
        u128::from(self.next()) << 64 | u128::from(self.next())
    }
}

/// An event scheduled at a virtual time.
#[derive(Debug)]
enum Event {
    /// A Raft tick on a host.
    Tick(HostId),
    /// A raft message arrives.
    Raft { to: HostId, bytes: Vec<u8>, snapshot_of: Option<(HostId, u64)> },
    /// A session message arrives at the manager.
    ToManager { session: u64, message: Box<AgentMessage> },
    /// A session message arrives at the agent.
    ToAgent { session: u64, message: Box<ManagerMessage> },
    /// An agent advances its tasks and maintains its session.
    Agent(HostId),
    /// A fault is injected or healed.
    Fault,
    /// The client performs a random operation.
    Client,
}

/// An ordered stream between an agent and a manager, open until either side drops it.
#[derive(Debug)]
struct Session {
    agent: HostId,
    manager: HostId,
    /// Delivery time of the last message to the manager, used to preserve ordering.
    last_up: Time,
    last_down: Time,
}

/// The simulated environment: clock, event queue, network and sessions.
struct World {
    rng: Rng,
    now: Time,
    queue: BinaryHeap<Reverse<(Time, u64)>>,
    events: BTreeMap<u64, Event>,
    number: u64,
    network: Network,
    sessions: BTreeMap<u64, Session>,
    /// Clock skew of each host in milliseconds.
    skew: BTreeMap<HostId, i64>,
    /// Host of each Raft member, by Raft ID.
    hosts_of_members: BTreeMap<u64, HostId>,
    /// Measures traffic from managers to agents. When set, agents receive only their tasks.
    meter: Option<Meter>,
    /// Time that a session takes to send a message. Changes in between are batched into the next
    /// message.
    session_pause: Time,
    /// Sample of assigned task IDs, used to forge status reports for other nodes' tasks.
    known_tasks: Vec<String>,
}

impl World {
    fn at(&mut self, time: Time, event: Event) {
        self.number += 1;
        self.queue.push(Reverse((time, self.number)));
        self.events.insert(self.number, event);
    }

    fn after(&mut self, delay: Time, event: Event) {
        self.at(self.now + delay, event);
    }

    /// Returns the wall-clock time of `host`, including its skew.
    fn clock(&self, host: HostId) -> SystemTime {
        let skew = self.skew.get(&host).copied().unwrap_or(0);
        let base = SystemTime::UNIX_EPOCH + Duration::from_secs(1_700_000_000) + self.now;
        match u64::try_from(skew) {
            Ok(ahead) => base + Duration::from_millis(ahead),
            Err(_) => base - Duration::from_millis(skew.unsigned_abs()),
        }
    }

    fn send_up(&mut self, id: u64, message: AgentMessage) {
        let Some(session) = self.sessions.get(&id) else { return };
        let (from, to, last) = (session.agent, session.manager, session.last_up);
        let Some(delay) = self.network.stream(&mut self.rng, from, to) else {
            // A lost message breaks the stream.
            self.sessions.remove(&id);
            return;
        };
        let time = (self.now + delay).max(last);
        if let Some(session) = self.sessions.get_mut(&id) {
            session.last_up = time;
        }
        self.at(time, Event::ToManager { session: id, message: Box::new(message) });
    }

    fn send_down(&mut self, id: u64, message: ManagerMessage) {
        let Some(session) = self.sessions.get(&id) else { return };
        let (from, to, last) = (session.manager, session.agent, session.last_down);
        let Some(delay) = self.network.stream(&mut self.rng, from, to) else {
            // A lost message breaks the stream.
            self.sessions.remove(&id);
            return;
        };
        let time = (self.now + delay).max(last);
        if let Some(session) = self.sessions.get_mut(&id) {
            session.last_down = time;
        }
        self.at(time, Event::ToAgent { session: id, message: Box::new(message) });
    }
}

/// Returns the ID of the node on `host`.
fn node_id(host: HostId) -> NodeId {
    NodeId::from_bits(u128::from(host))
}

/// State of one simulation run.
struct Sim {
    world: World,
    managers: BTreeMap<HostId, Manager>,
    agents: BTreeMap<HostId, Agent>,
    client: Client,
    checks: Checks,
    /// Real time spent handling manager events.
    manager_work: Duration,
}

/// Runs the simulation for one seed. Panics if an invariant is violated.
pub fn run(seed: u64) {
    Sim::new(seed).run();
}

/// Runs the simulation like [`run`], and returns a hash of the events of each log entry.
#[must_use]
pub fn history(seed: u64) -> BTreeMap<u64, u64> {
    let mut sim = Sim::new(seed);
    sim.run();
    sim.checks.entries
}

impl Sim {
    fn new(seed: u64) -> Self {
        let mut rng = Rng(seed);
        let managers = [1, 3, 3, 5][rng.below(4) as usize];
        let workers = 2 + rng.below(3);
        let mut sim = Self::with_size(rng, managers, workers, SNAPSHOT_EVERY);
        sim.world.after(Duration::from_secs(3), Event::Client);
        sim.world.after(Duration::from_secs(4), Event::Fault);
        sim
    }

    fn with_size(mut rng: Rng, managers: HostId, workers: u64, snapshot_every: u64) -> Self {
        let network = Network::new(&mut rng);
        let world = World {
            rng,
            now: Duration::ZERO,
            queue: BinaryHeap::new(),
            events: BTreeMap::new(),
            number: 0,
            network,
            sessions: BTreeMap::new(),
            skew: BTreeMap::new(),
            hosts_of_members: BTreeMap::from([(1, 1)]),
            meter: None,
            session_pause: Duration::ZERO,
            known_tasks: Vec::new(),
        };
        let mut sim = Self {
            world,
            managers: (1..=managers)
                .map(|host| (host, Manager::new(host, snapshot_every)))
                .collect(),
            agents: (1..=managers + workers).map(|host| (host, Agent::new(host))).collect(),
            client: Client::default(),
            checks: Checks::default(),
            manager_work: Duration::ZERO,
        };
        for host in sim.agents.keys().copied().collect::<Vec<_>>() {
            let skew = sim.world.rng.below(4000) as i64 - 2000;
            sim.world.skew.insert(host, skew);
            let delay = sim.world.rng.millis(0, 100);
            sim.world.after(delay, Event::Agent(host));
        }
        for host in sim.managers.keys().copied().collect::<Vec<_>>() {
            let delay = sim.world.rng.millis(0, 50);
            sim.world.after(delay, Event::Tick(host));
        }
        let first = *sim.managers.keys().next().unwrap();
        let mut rng = sim.world.rng.clone();
        sim.managers.get_mut(&first).unwrap().bootstrap(&mut rng);
        sim.world.rng = rng;
        sim
    }

    /// Creates a fault-free simulation with the given numbers of managers and agents.
    fn large(managers: u64, agents: u64) -> Self {
        let mut sim = Self::with_size(Rng(1), managers, agents - managers, 10_000);
        sim.checks.disabled = true;
        sim.world.network.heal();
        for agent in sim.agents.values_mut() {
            agent.stop_failing();
        }
        let all: Vec<HostId> = sim.agents.keys().copied().collect();
        // Bootstrapping the cluster creates the first node.
        let hosts = &all[1..];
        while sim.leader_store().is_none_or(|store| store.cluster().is_none()) {
            sim.next();
        }
        let mut changes = Changes::default();
        let mut random = || 0;
        let context = Context { now: sim.world.clock(1), random: &mut random };
        for host in hosts {
            let raft_id = (*host <= managers).then(|| NonZeroU64::new(*host).unwrap());
            changes.create(&context, manager::joined_node(*host, raft_id));
        }
        sim.managers.get_mut(&1).unwrap().propose(0, changes.into_vec());
        sim
    }

    /// Returns the leader's store, or `None` if there is no leader.
    fn leader_store(&self) -> Option<Store> {
        let leader = self.managers.values().find(|manager| manager.is_leader())?;
        leader.published().map(|published| published.store())
    }

    fn deploy(&mut self, spec: &StackSpec) {
        let leader = self.managers.values_mut().find(|manager| manager.is_leader()).unwrap();
        let store = leader.published().unwrap().store();
        let mut changes = Changes::default();
        let mut random = || self.world.rng.bits();
        let now = SystemTime::UNIX_EPOCH + Duration::from_secs(1_700_000_000);
        let mut context = Context { now, random: &mut random };
        deploy::deploy_stack(&store, spec.clone(), true, &mut context, &mut changes).unwrap();
        leader.propose(0, changes.into_vec());
    }

    /// Processes the next event without checking invariants.
    fn next(&mut self) {
        let Reverse((time, number)) = self.world.queue.pop().unwrap();
        self.world.now = time;
        let event = self.world.events.remove(&number).unwrap();
        self.handle(event, true);
    }

    fn run(&mut self) {
        let mut is_healing = false;
        while let Some(Reverse((time, number))) = self.world.queue.pop() {
            self.world.now = time;
            if !is_healing && time >= FAULT_DURATION {
                is_healing = true;
                self.heal();
            }
            let event = self.world.events.remove(&number).unwrap();
            self.handle(event, is_healing);
            self.check();
            if is_healing && self.has_converged() {
                return;
            }
            assert!(
                time < FAULT_DURATION + CONVERGENCE_TIMEOUT,
                "cluster did not converge: {}",
                self.describe()
            );
        }
    }

    fn handle(&mut self, event: Event, is_healing: bool) {
        let is_manager = !matches!(event, Event::Agent(_) | Event::ToAgent { .. });
        let started = Instant::now();
        self.dispatch(event, is_healing);
        if is_manager {
            self.manager_work += started.elapsed();
        }
    }

    fn dispatch(&mut self, event: Event, is_healing: bool) {
        match event {
            Event::Tick(host) => {
                self.world.after(TICK, Event::Tick(host));
                if let Some(manager) = self.managers.get_mut(&host) {
                    manager.tick(&mut self.world);
                }
                self.process_pending(host);
            }
            Event::Raft { to, bytes, snapshot_of } => {
                let arrived = match self.managers.get_mut(&to) {
                    Some(manager) => manager.step(bytes),
                    None => false,
                };
                if let Some((from, member)) = snapshot_of
                    && let Some(sender) = self.managers.get_mut(&from)
                {
                    sender.sent_snapshot(member, arrived);
                }
                self.process_pending(to);
            }
            Event::ToManager { session, message } => {
                let Some(to) = self.world.sessions.get(&session).map(|entry| entry.manager) else {
                    return;
                };
                let agent = self.world.sessions[&session].agent;
                // Work that an acknowledgement unblocks is deferred to the next tick.
                let waits = matches!(
                    message.message,
                    Some(agent_message::Message::Heartbeat(_) | agent_message::Message::Ack(_))
                );
                if let Some(manager) = self.managers.get_mut(&to) {
                    manager.handle_message(&mut self.world, session, agent, *message);
                }
                if !waits {
                    self.process_pending(to);
                }
            }
            Event::ToAgent { session, message } => {
                let Some(to) = self.world.sessions.get(&session).map(|entry| entry.agent) else {
                    return;
                };
                if let Some(agent) = self.agents.get_mut(&to) {
                    agent.handle_message(&mut self.world, session, *message);
                }
            }
            Event::Agent(host) => {
                self.world.after(AGENT_TICK, Event::Agent(host));
                self.sync_role(host);
                let managers: Vec<HostId> = self.managers.keys().copied().collect();
                if let Some(agent) = self.agents.get_mut(&host) {
                    agent.tick(&mut self.world, &managers);
                }
            }
            Event::Fault if is_healing => {}
            Event::Fault => {
                self.fault();
                let delay = self.world.rng.millis(300, 4000);
                self.world.after(delay, Event::Fault);
            }
            Event::Client if is_healing => {}
            Event::Client => {
                self.client.act(&mut self.world, &mut self.managers);
                let delay = self.world.rng.millis(50, 600);
                self.world.after(delay, Event::Client);
            }
        }
    }

    /// Starts or stops the host's manager to match the role in the leader's store, even if the join
    /// was never acknowledged.
    fn sync_role(&mut self, host: HostId) {
        let Some(manager) = self.managers.get(&host) else { return };
        let leads = |candidate: &&Manager| {
            candidate.is_leader() && self.world.network.reaches(candidate.host, host)
        };
        let leader = self.managers.values().find(leads).and_then(Manager::published);
        let Some(node) =
            leader.and_then(|published| published.store().node(node_id(host)).cloned())
        else {
            return;
        };
        let (own, wanted) = (manager.raft_id, node.raft_id.map(NonZeroU64::get));
        if own == wanted || !self.agents[&host].is_up() {
            return;
        }
        let Some(manager) = self.managers.get_mut(&host) else { return };
        if own.is_some() {
            manager.leave(&mut self.world);
        }
        if let Some(raft_id) = wanted {
            self.world.hosts_of_members.insert(raft_id, host);
            manager.join(&mut self.world, raft_id);
        }
    }

    /// Processes the work that a manager has pending after an event.
    fn process_pending(&mut self, host: HostId) {
        let Some(manager) = self.managers.get_mut(&host) else { return };
        manager.process_pending(&mut self.world, &mut self.client, &mut self.checks);
    }

    fn fault(&mut self) {
        let hosts: Vec<HostId> = self.agents.keys().copied().collect();
        let any = |rng: &mut Rng| hosts[rng.below(hosts.len() as u64) as usize];
        match self.world.rng.below(10) {
            0..=2 => {
                let host = any(&mut self.world.rng);
                let cut = self.world.rng.chance(60);
                self.world.network.set_isolated(host, cut);
            }
            3 => self.world.network.reconnect_all(),
            4 | 5 => {
                let managers: Vec<HostId> = self.managers.keys().copied().collect();
                let host = managers[self.world.rng.below(managers.len() as u64) as usize];
                let manager = self.managers.get_mut(&host).unwrap();
                if manager.is_up() {
                    manager.crash(&mut self.world);
                } else {
                    manager.start(&mut self.world);
                }
            }
            6 => {
                let host = any(&mut self.world.rng);
                let agent = self.agents.get_mut(&host).unwrap();
                let goes_down = agent.is_up();
                agent.set_up(&mut self.world, !goes_down);
            }
            7 => {
                let host = any(&mut self.world.rng);
                let jump = self.world.rng.below(60_000) as i64 - 30_000;
                *self.world.skew.entry(host).or_default() += jump;
            }
            8 => {
                // A reboot also stops the host's containers.
                let host = any(&mut self.world.rng);
                let agent = self.agents.get_mut(&host).unwrap();
                agent.reboot(&mut self.world);
            }
            _ => {
                let loss = self.world.rng.below(20);
                self.world.network.set_loss(loss);
            }
        }
    }

    fn heal(&mut self) {
        self.world.network.heal();
        for manager in self.managers.values_mut() {
            manager.cancel_crash();
            if !manager.is_up() {
                manager.start(&mut self.world);
            }
        }
        for agent in self.agents.values_mut() {
            agent.set_up(&mut self.world, true);
            agent.stop_failing();
            // Reconnect so that the agent sends an accurate node description.
            agent.drop_session(&mut self.world);
        }
    }

    fn check(&mut self) {
        self.checks.leaders(&self.managers);
        self.checks.containers(&self.agents);
    }

    /// Returns whether all managers agree and the running tasks match the desired state. If so,
    /// also asserts that no acknowledged write was lost.
    fn has_converged(&self) -> bool {
        let Some(store) = invariants::common_store(&self.managers) else { return false };
        if self.unconverged_reason(&store).is_some() {
            return false;
        }
        self.client.check_acknowledged(&store);
        true
    }

    fn unconverged_reason(&self, store: &Store) -> Option<String> {
        let leader = self.managers.values().find(|manager| manager.is_leader());
        let now = self.world.clock(leader.map_or(0, |leader| leader.host));
        let unfinished = features::unfinished(store, now).map(str::to_owned);
        unfinished.or_else(|| invariants::unconverged_reason(store, &self.agents))
    }

    fn describe(&self) -> String {
        let managers = self.managers.values().map(Manager::describe);
        let agents = self.agents.values().map(Agent::describe);
        let all: Vec<String> = managers.chain(agents).collect();
        let reason = match invariants::common_store(&self.managers) {
            None => "the managers don't agree".to_owned(),
            Some(store) => self.unconverged_reason(&store).unwrap_or_default(),
        };
        format!("{reason}\n{}", all.join("\n"))
    }
}
