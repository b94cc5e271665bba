//! Invariant: no memory, descriptors, mounts, rules or disk space leak.
//!
//! After each step, a node may have what an idle node has, plus an allowance for its share of the
//! stack. After the stack is removed, it may have no more kernel objects than an idle node.

use std::collections::BTreeMap;
use std::fs;
use std::thread::sleep;
use std::time::Duration;

use shoal_tests::bench_stats::{anonymous_kilobytes, processes};
use shoal_tests::{Agent, until};

use super::NODES;
use super::convergence::containers;
use super::lab::Lab;
use super::model::Model;

const SETTLE_INTERVAL: Duration = Duration::from_secs(3);
/// Number of steps in which caches and thread pools fill.
const WARM_UP_STEPS: usize = 20;
/// Growth beyond the peak of the warm-up. Allows for heap fragmentation, the Raft log, and the
/// bounded event and usage histories.
const MAX_EXTRA_MEBIBYTES: usize = 10;
const MEMORY: &str = "MiB in the agent";

/// The usage allowed beyond an idle node: always, while the stack exists, and per container.
const ALLOWANCES: [(&str, [usize; 3]); 13] = [
    ("mounts", [0, 0, 0]),
    ("interfaces", [0, 0, 1]),
    // Every node has routes and rules for all tasks, of which there are up to six.
    ("routes", [0, 10, 0]),
    ("rule lines", [0, 60, 0]),
    ("load balancing pools", [32, 2, 0]),
    ("cgroups", [0, 0, 1]),
    ("processes", [0, 3, 1]),
    ("descriptors", [16, 24, 4]),
    ("ingress descriptors", [0, 36, 0]),
    (MEMORY, [24, 0, 0]),
    ("MiB in the ingress", [0, 8, 0]),
    ("MiB of images", [16, 0, 0]),
    ("MiB of other files", [32, 0, 0]),
];

/// The amount of each resource on one node, with a listing for the failure message.
type Usage = BTreeMap<&'static str, (usize, Vec<String>)>;

/// Runs a script in the node's data directory, and returns the lines of its output.
fn lines(agent: &Agent, script: &str) -> Vec<String> {
    let script = format!("cd {}/data; {script}", agent.dir().display());
    agent.host.run("sh", &["-c", &script]).lines().map(str::to_owned).collect()
}

fn usage(agent: &Agent) -> Usage {
    let (pid, dir, ingress) = (agent.pid(), agent.dir().to_str().unwrap(), agent.ingress_proxies());
    let counted = |all: Vec<String>| (all.len(), all);
    let listed = |script: &str| counted(lines(agent, script));
    let descriptors = |pids: &[u32]| {
        let paths: Vec<_> = pids.iter().map(|pid| format!("/proc/{pid}/fd/*")).collect();
        listed(&format!("readlink {}", paths.join(" ")))
    };
    let memory = |pids: &[u32]| (anonymous_kilobytes(pids) as usize / 1024, Vec::new());
    let disk = |paths: &str| {
        let sizes = lines(agent, &format!("du -xmc -d2 -t1M {paths}"));
        (sizes.last().unwrap().split('\t').next().unwrap().parse().unwrap(), sizes)
    };
    let cgroups = agent.cgroups().into_iter().flat_map(fs::read_dir).flatten().flatten();
    let cgroups = cgroups.filter(|entry| entry.path().is_dir());
    // cgroup v1 repeats each name in every hierarchy.
    let mut cgroups: Vec<_> =
        cgroups.map(|entry| entry.file_name().display().to_string()).collect();
    cgroups.sort();
    cgroups.dedup();
    let name = |pid| fs::read_to_string(format!("/proc/{pid}/comm")).ok();
    // The agent keeps a bounded number of unused load balancing pools.
    let without_pools = r"sed -E '/(chain pool_|map pools)/,/^\t}/d; /^$/d'";
    let counted_elsewhere =
        "--exclude=./images --exclude='./volumes/app_data*' --exclude=./captures";
    BTreeMap::from([
        ("mounts", listed(&format!("grep -F {dir} /proc/{pid}/mounts"))),
        ("interfaces", listed("ip -o link")),
        ("routes", listed("ip -4 route show table all; ip rule")),
        ("rule lines", listed(&format!("nft -s list ruleset | {without_pools} | tr , '\\n'"))),
        ("load balancing pools", listed("nft -s list ruleset | grep 'chain pool_'")),
        ("cgroups", counted(cgroups)),
        ("processes", counted(processes(&[dir]).into_iter().filter_map(name).collect())),
        ("descriptors", descriptors(&[pid])),
        ("ingress descriptors", descriptors(&ingress)),
        (MEMORY, memory(&[pid])),
        ("MiB in the ingress", memory(&ingress)),
        ("MiB of images", disk("images")),
        ("MiB of other files", disk(&format!("{counted_elsewhere} ."))),
    ])
}

/// Asserts that all nodes together have at most `limit` entries in a directory.
fn assert_copies(lab: &Lab, dir: &str, limit: usize) {
    let list = |agent| lines(agent, &format!("ls {dir}"));
    let copies = || lab.cluster.agents().into_iter().map(list).collect::<Vec<_>>();
    let what = format!("nothing leaks: the nodes have at most {limit} {dir}");
    until(&what, copies, |copies| copies.concat().len() <= limit);
}

pub(super) struct Limits {
    /// The highest amounts on any idle node. A node that has never run a task may lack some objects.
    idle: BTreeMap<&'static str, usize>,
    /// The memory of each agent after each step.
    memory: Vec<Vec<usize>>,
}

impl Limits {
    /// Measures the idle nodes once their kernel objects have stopped changing.
    pub(super) fn measure(lab: &Lab) -> Self {
        let highest = || {
            let nodes: Vec<_> = lab.cluster.agents().into_iter().map(usage).collect();
            let highest = |kind| nodes.iter().map(|node| node[kind].0).max().unwrap();
            BTreeMap::from(ALLOWANCES.map(|(kind, _)| (kind, highest(kind))))
        };
        let twice = || {
            let before = highest();
            sleep(SETTLE_INTERVAL);
            (before, highest())
        };
        let idle = until("the nodes have cleaned up", twice, |(before, after)| before == after).1;
        eprintln!("an idle node has at most {idle:?}");
        Self { idle, memory: Vec::new() }
    }

    pub(super) fn assert_no_leak(&mut self, lab: &Lab, model: &Model) {
        assert_copies(lab, "volumes", 1 + model.stale_copies);
        assert_copies(lab, "captures", 1);
        let memory = self.assert_within_limits(lab, 1);
        self.memory.push(memory);
    }

    pub(super) fn assert_idle(&self, lab: &Lab) {
        assert_copies(lab, "volumes", 0);
        assert_copies(lab, "captures", 0);
        eprintln!("the agents have {:?} MiB", self.assert_within_limits(lab, 0));
    }

    /// Returns the memory of each agent.
    fn assert_within_limits(&self, lab: &Lab, stacks: usize) -> Vec<usize> {
        let check = |(node, agent): (usize, &Agent)| {
            let state = || {
                let (mut excess, running) = (usage(agent), containers(agent).len());
                let memory = excess[MEMORY].0;
                for (kind, [always, per_stack, per_container]) in ALLOWANCES {
                    let extra = always + stacks * per_stack + running * per_container;
                    let warm = self.warm_limit(lab, node).filter(|_| kind == MEMORY);
                    if excess[kind].0 <= warm.unwrap_or(self.idle[kind] + extra) {
                        excess.remove(kind);
                    }
                }
                (memory, excess)
            };
            until(&format!("nothing leaks on {}", NODES[node]), state, |state| state.1.is_empty()).0
        };
        lab.cluster.agents().into_iter().enumerate().map(check).collect()
    }

    /// Returns the memory limit after the warm-up. Nodes of one role share it, because the
    /// leadership and the database move.
    fn warm_limit(&self, lab: &Lab, node: usize) -> Option<usize> {
        let managers = lab.cluster.managers.len();
        let peers = if node < managers { 0..managers } else { managers..NODES.len() };
        let samples = self.memory.get(..WARM_UP_STEPS)?.iter().flat_map(|all| &all[peers.clone()]);
        Some(samples.max()? + MAX_EXTRA_MEBIBYTES)
    }
}
