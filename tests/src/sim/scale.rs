//! Benchmarks manager load in large, fault-free simulated clusters. All three managers and all
//! agents run in this process. Sessions use the real protocol without TLS.

use std::num::NonZeroU64;
use std::time::{Duration, Instant};

use prost::Message;
use shoal_core::clock_random::Context;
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

/// Number of store copies over which memory usage is averaged.
const MEASURED_COPIES: u64 = 4;
/// Services per stack. Each stack has its own network.
const SERVICES: u64 = 10;
/// Replicas per service. Each service publishes a port.
const REPLICAS: u64 = 20;
/// Default number of edge nodes. `SHOAL_BENCH_EDGE_NODES` overrides it, and 0 selects every node.
const EDGE_NODES: u64 = 20;
const MANAGERS: u64 = 3;
/// Interval between messages to an agent while the cluster is being populated.
const FILL_PUSH_INTERVAL: Duration = Duration::from_secs(2);
const MEASURE_PUSH_INTERVAL: Duration = Duration::from_millis(20);

/// Cost of starting one more stack in a populated cluster, per task and agent.
struct Cost {
    /// Bytes sent to the agent. `nanos` is the manager time spent producing them.
    bytes: f64,
    nanos: f64,
    /// All other manager time in nanoseconds, mostly for status reports and acknowledgements.
    other_nanos: f64,
}

/// Compares two cluster sizes. The per-agent cost of starting a task should be the same in both.
#[allow(clippy::print_stdout)] // prints benchmark results
pub fn run() {
    let [small, large] = [(500, 10_000), (5000, 100_000)].map(|(agents, tasks)| {
        let cost = measure(agents, tasks);
        println!();
        cost
    });
    println!("cost per started task, 5,000 agents vs. 500 (<= 1.5):");
    println!("  bytes per agent         {:.2} x", large.bytes / small.bytes);
    println!("  session work per agent  {:.2} x", large.nanos / small.nanos);
    println!("  other work per agent    {:.2} x", large.other_nanos / small.other_nanos);
}

#[allow(clippy::print_stdout)]
fn measure(agents: u64, tasks: u64) -> Cost {
    let edge_nodes = std::env::var("SHOAL_BENCH_EDGE_NODES").map_or(EDGE_NODES, |count| {
        count.parse().expect("SHOAL_BENCH_EDGE_NODES should be a number")
    });
    let note = match edge_nodes {
        0 => "Every node is an edge node.".to_owned(),
        count => format!("The clusters have {count} edge nodes."),
    };
    let record = |what: &str, unit: &str, value: f64| {
        let name = format!("{agents} nodes and {tasks} tasks: {what}");
        crate::bench_results::Figure::lower("", &name, unit).shoal(&[value]).note(&note).record();
    };
    let mut sim = Sim::large(MANAGERS, agents);
    // Set the meter from the start: the cluster views of this many agents would not fit in memory.
    sim.world.meter = Some(Meter::off());
    sim.world.session_pause = FILL_PUSH_INTERVAL;
    let start = Instant::now();
    sim.run_until(Duration::from_secs(300), |sim| sim.ready_nodes() as u64 == agents);
    println!(
        "{agents} agents on {MANAGERS} managers, in one process: joined in {:.1} s of work",
        start.elapsed().as_secs_f64()
    );
    if edge_nodes > 0 {
        sim.limit_edge_nodes(edge_nodes);
    }
    let stacks = tasks / (SERVICES * REPLICAS);
    let (start, virtual_begin, before) = (Instant::now(), sim.world.now, sim.manager_work);
    sim.start(0..stacks, tasks);
    println!(
        "{tasks} tasks of published services: all running after {:.1} s simulated time; {:.1} s \
         real time, {:.1} s of it in managers",
        (sim.world.now - virtual_begin).as_secs_f64(),
        start.elapsed().as_secs_f64(),
        (sim.manager_work - before).as_secs_f64()
    );
    record("manager CPU time to start all", "s", (sim.manager_work - before).as_secs_f64());
    sim.measure_idle();
    let before = sim.manager_work;
    sim.world.meter = Some(Meter::default());
    sim.world.session_pause = MEASURE_PUSH_INTERVAL;
    sim.start(stacks..stacks + 1, tasks + SERVICES * REPLICAS);
    let meter = sim.world.meter.replace(Meter::off()).unwrap_or_default();
    let started = SERVICES * REPLICAS;
    let cost = Cost {
        bytes: meter.bytes as f64 / (agents * started) as f64,
        nanos: meter.work.as_nanos() as f64 / (agents * started) as f64,
        other_nanos: (sim.manager_work - before).saturating_sub(meter.work).as_nanos() as f64
            / (agents * started) as f64,
    };
    println!(
        "{started} more tasks: per task and agent, {:.0} bytes and {:.2} us of session work \
         (total per agent: {:.0} kB in {:.1} messages), {:.2} us of other work",
        cost.bytes,
        cost.nanos / 1000.0,
        meter.bytes as f64 / 1024.0 / agents as f64,
        meter.messages as f64 / agents as f64,
        cost.other_nanos / 1000.0,
    );
    let (bytes, encoded) = sim.store_size();
    println!(
        "store size per task: {:.2} kB in memory, {:.0} bytes encoded",
        bytes as f64 / 1024.0 / tasks as f64,
        encoded as f64 / tasks as f64
    );
    let idle_load = sim.measure_idle();
    println!("idle: {:.1} % of a core for the three managers", 100.0 * idle_load);
    record("sent to each node per new task", "bytes", cost.bytes);
    record("store memory per task", "kB", bytes as f64 / 1024.0 / tasks as f64);
    record("three idle managers", "% of a core", 100.0 * idle_load);
    sim.measure_restore();
    cost
}

pub(super) fn stack(number: u64, services: u64, replicas: u64) -> StackSpec {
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
        let replicated = ReplicatedMode { replicas };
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
                published_port: u32::try_from(port).expect("port should fit in u32"),
                ..PortSpec::default()
            }],
            ..ServiceSpec::default()
        };
        StackService { name: format!("web{index}"), spec: Some(spec), replicas_omitted: None }
    };
    StackSpec {
        services: (0..services).map(service).collect(),
        networks: vec![StackNetwork {
            key: "net".to_owned(),
            spec: Some(network),
            external: false,
        }],
        name,
        ..StackSpec::default()
    }
}

/// Returns the resident set size of this process in bytes.
fn resident() -> u64 {
    let status = std::fs::read_to_string("/proc/self/status").unwrap_or_default();
    let line = status.lines().find(|line| line.starts_with("VmRSS:"));
    let kilobytes = line.and_then(|line| line.split_whitespace().nth(1)?.parse::<u64>().ok());
    kilobytes.unwrap_or(0) * 1024
}

impl Sim {
    pub(super) fn run_until(&mut self, limit: Time, done: impl Fn(&Self) -> bool) {
        let end = self.world.now + limit;
        let mut next_check = self.world.now;
        loop {
            if self.world.now >= next_check {
                if done(self) {
                    return;
                }
                next_check = self.world.now + Duration::from_millis(100);
            }
            assert!(self.world.now < end, "timed out with {} tasks running", self.running_tasks());
            self.next();
        }
    }

    /// Makes `count` nodes the only edge nodes, and runs until the agents have been updated.
    fn limit_edge_nodes(&mut self, count: u64) {
        let leader = self.managers.values_mut().find(|manager| manager.is_leader()).unwrap();
        let store = leader.published().unwrap().store();
        let ids = Vec::from_iter((1..=count).map(|host| node_id(host).to_string()));
        let mut cluster = (**store.cluster().unwrap()).clone();
        cluster.state.edge_constraints = vec![format!("node.id in ({})", ids.join(", "))];
        let (mut changes, mut random) = (Changes::default(), || 0_u128);
        changes.update(&Context { now: self.world.clock(1), random: &mut random }, cluster);
        leader.propose(0, changes.into_vec());
        self.measure_idle();
        assert_eq!(
            shoal_core::rules::edge::nodes(&self.leader_store().unwrap()).count() as u64,
            count
        );
    }

    /// Deploys the numbered stacks and runs until `tasks` tasks are running in total.
    fn start(&mut self, stacks: std::ops::Range<u64>, tasks: u64) {
        stacks.for_each(|number| self.deploy(&stack(number, SERVICES, REPLICAS)));
        self.run_until(Duration::from_secs(3600), |sim| sim.running_tasks() as u64 == tasks);
    }

    /// Idles for ten simulated seconds and returns the fraction of that time for which the managers
    /// were busy.
    fn measure_idle(&mut self) -> f64 {
        let (start, rest) = (self.manager_work, Duration::from_secs(10));
        let until = self.world.now + rest;
        self.run_until(rest * 2, |sim| sim.world.now >= until);
        (self.manager_work - start).as_secs_f64() / rest.as_secs_f64()
    }

    fn ready_nodes(&self) -> usize {
        let Some(store) = self.leader_store() else { return 0 };
        store.nodes().filter(|node| node.status.state() == NodeState::Ready).count()
    }

    fn running_tasks(&self) -> usize {
        let Some(store) = self.leader_store() else { return 0 };
        store.tasks().filter(|task| task.state() == TaskState::Running).count()
    }

    /// Returns the memory usage of a store restored from a snapshot and the encoded size of the
    /// snapshot, in bytes.
    fn store_size(&self) -> (u64, usize) {
        let store = self.leader_store().unwrap();
        let snapshot = store.snapshot();
        let encoded = snapshot.encoded_len();
        let copy = || Store::restore(snapshot.clone()).unwrap();
        // The first copies use up memory that the allocator already holds. All copies are kept
        // alive.
        let mut copies: Vec<Store> = (0..4).map(|_| copy()).collect();
        let before = resident();
        copies.extend((0..MEASURED_COPIES).map(|_| copy()));
        let bytes = resident().saturating_sub(before) / MEASURED_COPIES;
        assert!(copies.iter().all(|copy| copy.tasks().count() == store.tasks().count()));
        (bytes, encoded)
    }

    /// Measures the time to restore a snapshot, and the longest Raft stall while a new manager
    /// joins and receives a snapshot.
    #[allow(clippy::print_stdout)]
    fn measure_restore(&mut self) {
        let snapshot = self.leader_store().unwrap().snapshot().encode_to_vec();
        let start = Instant::now();
        let store = Store::restore(Message::decode(&*snapshot).unwrap()).unwrap();
        let restored = start.elapsed();
        let catalog = Catalog::from_store(&store);
        println!(
            "{:.0} MB store: restored in {:.2} s, catalog built in {:.2} s",
            snapshot.len() as f64 / 1e6,
            restored.as_secs_f64(),
            (start.elapsed() - restored).as_secs_f64()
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
            let members = leader.and_then(|leader| leader.published()).map(|state| state.members());
            members.zip(raft_id).is_some_and(|(members, id)| members.voters.contains(&id.get()))
        });
        let newcomer = self.managers.get_mut(&host).unwrap().take_longest_pause();
        let others = self.managers.values_mut().map(Manager::take_longest_pause).max();
        println!(
            "adding a manager: longest Raft stall {:.2} s on the new manager, {:.2} s on the \
             others",
            newcomer.as_secs_f64(),
            others.unwrap_or_default().as_secs_f64()
        );
    }
}
