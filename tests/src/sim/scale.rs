//! Large clusters on the simulation's network and clock, with nothing going wrong: what they cost the managers.
//! All three managers and all agents are in this process. Sessions go as real ones do, but for TLS.

use std::num::NonZeroU64;
use std::time::{Duration, Instant};

use prost::Message;
use shoal_core::context::Context;
use shoal_core::dispatch::catalog::Catalog;
use shoal_core::node::{self, NodeUpdate};
use shoal_core::store::{Changes, Store};
use shoal_proto::v1::{
    ContainerSpec, NetworkAttachmentSpec, NetworkSpec, NodeRole, NodeState, PortSpec,
    ReplicatedMode, ServiceMode, ServiceSpec, StackNetwork, StackService, StackSpec, TaskSpec,
    TaskState, service_mode,
};

use super::manager::Manager;
use super::sessions::Meter;
use super::{Sim, Time, node_id};

/// Copies of the store that its memory is measured over.
const MEASURED: u64 = 4;
/// Services of a stack, which has a network of its own.
const SERVICES: u64 = 10;
/// Tasks of a service, which publishes a port.
const REPLICAS: u64 = 20;
const MANAGERS: u64 = 3;
/// Between two messages to an agent: while the cluster is filled, and while a message is what counts.
const FILLING: Duration = Duration::from_secs(2);
const MEASURING: Duration = Duration::from_millis(20);

/// What has started one more stack's tasks in a cluster that has many already.
struct Cost {
    /// What one agent is sent, and the managers' work for it, for each task.
    bytes: f64,
    nanos: f64,
    /// All other work of the managers for it, which is what agents report and acknowledge above all.
    rest: f64,
}

/// Both sizes, one beside the other: what a started task costs is to be the same.
#[allow(clippy::print_stdout)] // a benchmark's figures
pub fn run() {
    let [small, large] = [(500, 10_000), (5000, 100_000)].map(|(agents, tasks)| {
        let cost = measure(agents, tasks);
        println!();
        cost
    });
    println!("a started task at 5,000 agents, beside 500 (<= 1.5):");
    println!("  bytes to each agent                {:.2} x", large.bytes / small.bytes);
    println!("  its session's work for each agent  {:.2} x", large.nanos / small.nanos);
    println!("  all other work for each agent      {:.2} x", large.rest / small.rest);
}

#[allow(clippy::print_stdout)]
fn measure(agents: u64, tasks: u64) -> Cost {
    let mut sim = Sim::large(MANAGERS, agents);
    // From the beginning: what so many agents know has no room here.
    sim.world.meter = Some(Meter::off());
    sim.world.session_pause = FILLING;
    let begun = Instant::now();
    sim.run_until(Duration::from_secs(300), |sim| sim.ready_nodes() as u64 == agents);
    println!(
        "{agents} agents on {MANAGERS} managers, in one process: joined in {:.1} s of work",
        begun.elapsed().as_secs_f64()
    );
    let stacks = tasks / (SERVICES * REPLICAS);
    let (begun, virtual_begin, before) = (Instant::now(), sim.world.now, sim.manager_work);
    sim.start(0..stacks, tasks);
    println!(
        "{tasks} tasks of published services: all run after {:.1} s of the cluster's time; {:.1} s of work, \
         {:.1} s of it the managers'",
        (sim.world.now - virtual_begin).as_secs_f64(),
        begun.elapsed().as_secs_f64(),
        (sim.manager_work - before).as_secs_f64()
    );
    sim.rest();
    let before = sim.manager_work;
    sim.world.meter = Some(Meter::default());
    sim.world.session_pause = MEASURING;
    sim.start(stacks..stacks + 1, tasks + SERVICES * REPLICAS);
    let meter = sim.world.meter.replace(Meter::off()).unwrap_or_default();
    let started = SERVICES * REPLICAS;
    let cost = Cost {
        bytes: meter.bytes as f64 / (agents * started) as f64,
        nanos: meter.work.as_nanos() as f64 / (agents * started) as f64,
        rest: (sim.manager_work - before).saturating_sub(meter.work).as_nanos() as f64
            / (agents * started) as f64,
    };
    println!(
        "{started} more: for each, {:.0} bytes and {:.2} us of work to each agent ({:.0} kB in {:.1} messages), \
         and {:.2} us for the rest",
        cost.bytes,
        cost.nanos / 1000.0,
        meter.bytes as f64 / 1024.0 / agents as f64,
        meter.messages as f64 / agents as f64,
        cost.rest / 1000.0,
    );
    let (bytes, encoded) = sim.bytes_of_store();
    println!(
        "a manager's store: {:.2} kB in memory for each task, {:.0} bytes encoded",
        bytes as f64 / 1024.0 / tasks as f64,
        encoded as f64 / tasks as f64
    );
    let resting = sim.rest();
    println!("at rest: {:.1} % of a core for the three managers", 100.0 * resting);
    sim.restore();
    cost
}

fn stack(number: u64) -> StackSpec {
    let name = format!("s{number}");
    let network = NetworkSpec {
        name: format!("{name}_net"),
        subnet: format!("10.{}.{}.0/22", number / 64, number % 64 * 4),
        ..NetworkSpec::default()
    };
    let attached =
        NetworkAttachmentSpec { network_id: "net".to_owned(), ..NetworkAttachmentSpec::default() };
    let service = |index: u64| {
        let container = ContainerSpec { image: "app:1".to_owned(), ..ContainerSpec::default() };
        let replicated = ReplicatedMode { replicas: REPLICAS };
        let port = 10_000 + number * SERVICES + index;
        let spec = ServiceSpec {
            name: format!("{name}_web{index}"),
            task: Some(TaskSpec {
                container: Some(container),
                networks: vec![attached.clone()],
                ..TaskSpec::default()
            }),
            mode: Some(ServiceMode { mode: Some(service_mode::Mode::Replicated(replicated)) }),
            ports: vec![PortSpec {
                target_port: 80,
                published_port: u32::try_from(port).expect("there are ports enough"),
                ..PortSpec::default()
            }],
            ..ServiceSpec::default()
        };
        StackService { name: format!("web{index}"), spec: Some(spec) }
    };
    StackSpec {
        services: (0..SERVICES).map(service).collect(),
        networks: vec![StackNetwork {
            key: "net".to_owned(),
            spec: Some(network),
            external: false,
        }],
        name,
        ..StackSpec::default()
    }
}

/// Bytes of this process in memory.
fn resident() -> u64 {
    let status = std::fs::read_to_string("/proc/self/status").unwrap_or_default();
    let line = status.lines().find(|line| line.starts_with("VmRSS:"));
    let kilobytes = line.and_then(|line| line.split_whitespace().nth(1)?.parse::<u64>().ok());
    kilobytes.unwrap_or(0) * 1024
}

impl Sim {
    pub(super) fn run_until(&mut self, limit: Time, done: impl Fn(&Self) -> bool) {
        let end = self.world.now + limit;
        let mut next_look = self.world.now;
        loop {
            if self.world.now >= next_look {
                if done(self) {
                    return;
                }
                next_look = self.world.now + Duration::from_millis(100);
            }
            assert!(self.world.now < end, "not in time: {} run", self.running_tasks());
            self.next();
        }
    }

    /// Deploys the stacks of those numbers, until so many tasks run in all.
    fn start(&mut self, stacks: std::ops::Range<u64>, tasks: u64) {
        stacks.for_each(|number| self.deploy(&stack(number)));
        self.run_until(Duration::from_secs(3600), |sim| sim.running_tasks() as u64 == tasks);
    }

    /// A while in which nothing happens; how much of the time the managers have worked.
    fn rest(&mut self) -> f64 {
        let (begun, rest) = (self.manager_work, Duration::from_secs(10));
        let until = self.world.now + rest;
        self.run_until(rest * 2, |sim| sim.world.now >= until);
        (self.manager_work - begun).as_secs_f64() / rest.as_secs_f64()
    }

    fn ready_nodes(&self) -> usize {
        let Some(store) = self.leader_store() else { return 0 };
        store.nodes().filter(|node| node.status.state() == NodeState::Ready).count()
    }

    fn running_tasks(&self) -> usize {
        let Some(store) = self.leader_store() else { return 0 };
        store.tasks().filter(|task| task.state() == TaskState::Running).count()
    }

    /// What one more copy of the store takes in memory, made as a manager makes it from a snapshot,
    /// and how long it is when it is encoded.
    fn bytes_of_store(&self) -> (u64, usize) {
        let store = self.leader_store().unwrap();
        let snapshot = store.snapshot();
        let encoded = snapshot.encoded_len();
        let copy = || Store::restore(snapshot.clone()).unwrap();
        // The first ones take what was free in this process; all are kept.
        let mut copies: Vec<Store> = (0..4).map(|_| copy()).collect();
        let before = resident();
        copies.extend((0..MEASURED).map(|_| copy()));
        let bytes = resident().saturating_sub(before) / MEASURED;
        assert!(copies.iter().all(|copy| copy.tasks().count() == store.tasks().count()));
        (bytes, encoded)
    }

    /// How long it takes to make the store of a snapshot, and how long raft stands still on any manager while
    /// one more joins, which is sent one.
    #[allow(clippy::print_stdout)]
    fn restore(&mut self) {
        let snapshot = self.leader_store().unwrap().snapshot().encode_to_vec();
        let begun = Instant::now();
        let store = Store::restore(Message::decode(&*snapshot).unwrap()).unwrap();
        let restored = begun.elapsed();
        let catalog = Catalog::of(&store);
        println!(
            "a store of {:.0} MB: restored in {:.2} s, its catalog made in {:.2} s",
            snapshot.len() as f64 / 1e6,
            restored.as_secs_f64(),
            (begun.elapsed() - restored).as_secs_f64()
        );
        drop((snapshot, store, catalog));
        let host = MANAGERS + 1;
        for manager in self.managers.values_mut() {
            manager.take_longest_pause();
        }
        self.managers.insert(host, Manager::new(host, 10_000));
        let leader = self.managers.values_mut().find(|manager| manager.is_leader()).unwrap();
        let store = leader.published().unwrap().store();
        let (mut changes, mut random) = (Changes::default(), || (1_u128 << 70) | 77);
        let mut context = Context { now: self.world.clock(1), random: &mut random };
        let wanted = NodeUpdate { role: Some(NodeRole::Manager), ..NodeUpdate::default() };
        let node = store.node(node_id(host)).unwrap();
        node::update(&store, node, &wanted, &mut context, &mut changes).unwrap();
        leader.propose(0, changes.into_vec());
        self.run_until(Duration::from_secs(600), |sim| {
            let raft_id = sim.managers[&host].raft_id.and_then(NonZeroU64::new);
            let leader = sim.managers.values().find(|manager| manager.is_leader());
            let members = leader.and_then(|leader| leader.published()).map(|one| one.members());
            members.zip(raft_id).is_some_and(|(members, id)| members.voters.contains(&id.get()))
        });
        let newcomer = self.managers.get_mut(&host).unwrap().take_longest_pause();
        let others = self.managers.values_mut().map(Manager::take_longest_pause).max();
        println!(
            "one more manager joins: raft stands still for {:.2} s there, {:.2} s on the others at the most",
            newcomer.as_secs_f64(),
            others.unwrap_or_default().as_secs_f64()
        );
    }
}
