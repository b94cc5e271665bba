//! Leak checks: compares what the nodes hold while no stack is deployed.

use std::collections::BTreeMap;
use std::fs;
use std::thread::sleep;
use std::time::Duration;

use shoal_tests::bench_stats::{anonymous_kilobytes, processes};
use shoal_tests::{Agent, TestCluster, until};

use super::{NEVER_KILLED, NODES};

/// Allows for pooled connections, and for a manager that has become the leader.
const MAX_EXTRA_DESCRIPTORS: usize = 16;
/// Allows for heap fragmentation, the Raft log, and the bounded event and usage histories.
const MAX_EXTRA_KILOBYTES: f64 = 10.0 * 1024.0;
const SETTLE_INTERVAL: Duration = Duration::from_secs(5);

/// The resources of one node.
pub(super) struct Resources {
    /// Kernel objects and processes by kind, one line each.
    objects: BTreeMap<&'static str, Vec<String>>,
    descriptors: Vec<String>,
    kilobytes: f64,
}

impl Resources {
    /// Measures every node once the number of objects has stopped changing.
    pub(super) fn settled(cluster: &TestCluster) -> Vec<Self> {
        let measure = || cluster.agents().into_iter().map(Self::of);
        let count = || measure().flat_map(|node| node.objects.into_values()).flatten().count();
        let counts = || {
            let before = count();
            sleep(SETTLE_INTERVAL);
            (before, count())
        };
        until("the nodes have cleaned up", counts, |(before, after)| before == after);
        let nodes: Vec<Self> = measure().collect();
        for (name, node) in NODES.iter().zip(&nodes) {
            let objects = node.objects.iter().map(|(kind, all)| format!(", {} {kind}", all.len()));
            let (objects, descriptors) = (objects.collect::<String>(), node.descriptors.len());
            eprintln!("        {name}: {} KiB, {descriptors} descriptors{objects}", node.kilobytes);
        }
        nodes
    }

    fn of(agent: &Agent) -> Self {
        let (pid, dir) = (agent.pid(), agent.dir().to_str().unwrap());
        let lines = |script: &str| -> Vec<String> {
            agent.host.run("sh", &["-c", script]).lines().map(str::to_owned).collect()
        };
        let cgroups = agent.cgroups().into_iter().flat_map(fs::read_dir).flatten().flatten();
        let cgroups = cgroups.map(|entry| entry.path()).filter(|path| path.is_dir());
        let name = |pid| fs::read_to_string(format!("/proc/{pid}/comm")).ok();
        // The agent keeps a bounded number of unused load balancing pools.
        let without_pools = r"sed -E '/(chain pool_|map pools)/,/^\t}/d; /^$/d'";
        let objects = BTreeMap::from([
            ("mounts", lines(&format!("grep -F {dir} /proc/{pid}/mounts"))),
            ("interfaces", lines("ip -o link")),
            ("routes", lines("ip -4 route show table all; ip rule")),
            ("rule lines", lines(&format!("nft -s list ruleset | {without_pools} | tr , '\\n'"))),
            ("cgroups", cgroups.map(|path| path.display().to_string()).collect()),
            ("processes", processes(&[dir]).into_iter().filter_map(name).collect()),
        ]);
        let descriptors = lines(&format!("readlink /proc/{pid}/fd/*"));
        Self { objects, descriptors, kilobytes: anonymous_kilobytes(&[pid]) }
    }
}

/// Asserts that no node has more objects than in `initial`, and that the memory and descriptors of
/// the long-running agents have not grown since `warm`.
pub(super) fn assert_no_leak(cluster: &TestCluster, initial: &[Resources], warm: &[Resources]) {
    Resources::settled(cluster);
    for (index, agent) in cluster.agents().into_iter().enumerate() {
        let leaks = || {
            let (now, warm) = (Resources::of(agent), &warm[index]);
            let mut leaks = now.objects;
            // A node that has never run a task may lack objects that all others keep.
            leaks.retain(|kind, all| {
                initial.iter().all(|node| all.len() > node.objects[kind].len())
            });
            if NEVER_KILLED.contains(&index) {
                if now.descriptors.len() > warm.descriptors.len() + MAX_EXTRA_DESCRIPTORS {
                    leaks.insert("descriptors", now.descriptors);
                }
                if now.kilobytes > warm.kilobytes + MAX_EXTRA_KILOBYTES {
                    leaks.insert("memory", vec![format!("{} KiB", now.kilobytes)]);
                }
            }
            leaks
        };
        until(&format!("{} has no leaks", NODES[index]), leaks, BTreeMap::is_empty);
    }
}
