//! Convergence, failover and memory of 50 real agents with 1,000 containers on one machine.
//!
//! As in the simulation, the workload is stacks of ten services with 20 replicas and a
//! published port each. `SHOAL_BENCH_AGENTS` changes the number of agents and of services.

use std::fmt::Write;
use std::thread::{self, sleep};
use std::time::{Duration, Instant};

use shoal_tests::bench_stats::{Report, anonymous_kilobytes, cpu_seconds, rss_megabytes, seconds};
use shoal_tests::{Agent, TestCluster};

const MANAGERS: u8 = 3;
const REPLICAS: usize = 20;
const SERVICES_PER_STACK: usize = 10;
const FIRST_PORT: u16 = 9000;
/// All agents share this machine's cores, so the default timeouts would measure CPU starvation.
const ELECTION_TIMEOUT: &str = "3s";
const NODE_DOWN_AFTER: &str = "15s";
const TIMEOUT: Duration = Duration::from_secs(600);

pub(crate) fn measure() {
    let nodes = u8::try_from(shoal_fuzz::env_number("SHOAL_BENCH_AGENTS", 50)).unwrap();
    let ports: Vec<u16> = (FIRST_PORT..).take(nodes.into()).collect();
    let tasks = ports.len() * REPLICAS;
    let _weight = SessionWeight::raise();
    let mut report = Report::new(1);
    let mut add = |name: &str, value: f64| report.add(name, vec![value], None, "");

    let mut cluster =
        TestCluster::start_with(MANAGERS, 0, &["--election-timeout", ELECTION_TIMEOUT]);
    cluster.managers[0].must(&["cluster", "update", "--node-down-after", NODE_DOWN_AFTER]);
    let worker = |host: u8| cluster.joining(host, &format!("w{}", host - MANAGERS), "worker", &[]);
    cluster.workers = (MANAGERS + 1..=nodes).map(worker).collect();
    let joined = seconds(|| {
        cluster.workers.iter_mut().for_each(Agent::spawn_again);
        cluster.wait_until_healthy();
    });
    add(&format!("{} workers join at once, s", nodes - MANAGERS), joined);

    let first = &cluster.managers[0];
    let deployed = seconds(|| {
        ports.chunks(SERVICES_PER_STACK).for_each(|ports| deploy(first, ports));
        wait("all tasks run", || running(first) == Some(tasks));
    });
    add(&format!("deploy {tasks} containers on {nodes} nodes, s"), deployed);
    for (agent, port) in cluster.agents().into_iter().zip(&ports) {
        wait("the port responds", || agent.host.get_from_loopback(*port, "/hostname").is_some());
    }

    let leader = cluster.leader(first).unwrap();
    let (leader_pid, via) = ([cluster.managers[leader].pid()], &cluster.managers[(leader + 1) % 3]);
    let workers: Vec<u32> = cluster.workers.iter().map(Agent::pid).collect();
    add("leader RSS, MiB", rss_megabytes(&leader_pid));
    add("leader anonymous memory, MiB", anonymous_kilobytes(&leader_pid) / 1024.0);
    add("mean worker RSS, MiB", rss_megabytes(&workers) / workers.len() as f64);
    add("mean worker anonymous memory, MiB", anonymous_kilobytes(&workers) / 1024.0);
    add("mean idle worker CPU, % of a core", cpu_percent(&workers));

    let name = format!("m{}", leader + 1);
    cluster.switch.plug(u8::try_from(leader + 1).unwrap(), false);
    let cut = Instant::now();
    wait("a write succeeds", || via.ctl(&["node", "update", "--label-add=a=b", &name]).code == 0);
    add("leader partitioned -> next write, s", cut.elapsed().as_secs_f64());
    wait("the node is down", || {
        cluster.nodes(via).get(&name).is_some_and(|node| node.state == "DOWN")
    });
    add("leader partitioned -> declared down, s", cut.elapsed().as_secs_f64());
    wait("the tasks are replaced", || running(via) == Some(tasks));
    add("leader partitioned -> tasks replaced, s", cut.elapsed().as_secs_f64());
    cluster.switch.plug(u8::try_from(leader + 1).unwrap(), true);
    cluster.wait_until_healthy();

    let removed = seconds(|| {
        let stacks = via.must(&["stack", "ls", "-q"]);
        let _ = via.ctl(&["stack", "rm"].into_iter().chain(stacks.lines()).collect::<Vec<_>>());
        for agent in cluster.agents() {
            wait("the containers are removed", || agent.must(&["ps", "-aq"]).is_empty());
        }
    });
    add("remove all containers, s", removed);
    thread::scope(|scope| {
        for worker in cluster.workers.drain(..) {
            scope.spawn(|| drop(worker));
        }
    });
    report.print();
}

/// Gives this session the CPU weight of about 50 cgroups until it is dropped. With autogrouping
/// (sched(7)), all agents together would get only as much as the containers of one node.
struct SessionWeight;

impl SessionWeight {
    const FILE: &str = "/proc/self/autogroup";

    fn raise() -> Self {
        // The kernel may not support autogrouping.
        let _ = std::fs::write(Self::FILE, "-17");
        Self
    }
}

impl Drop for SessionWeight {
    fn drop(&mut self) {
        let _ = std::fs::write(Self::FILE, "0");
    }
}

/// Deploys a stack with one service per port. The workers get the image from other nodes.
fn deploy(manager: &Agent, ports: &[u16]) {
    let mut text = "services:\n".to_owned();
    for port in ports {
        writeln!(
            text,
            "  web{port}: {{image: busybox, command: httpd -f -h /etc, ports: ['{port}:80'], \
             stop_grace_period: 0s, deploy: {{replicas: {REPLICAS}}}}}"
        )
        .unwrap();
    }
    let (file, name) = (manager.file("app.yml", &text), format!("app{}", ports[0]));
    manager.must(&["stack", "deploy", "--detach", "-f", &file, &name]);
}

/// Returns the number of running tasks in the cluster.
fn running(manager: &Agent) -> Option<usize> {
    let listing = manager.ctl(&["service", "ls", "--format", "{{.Replicas}}"]).stdout;
    listing.lines().map(|line| line.split_once('/')?.0.parse::<usize>().ok()).sum()
}

/// Returns the mean CPU use of the processes and their finished children over ten seconds.
fn cpu_percent(pids: &[u32]) -> f64 {
    let before = cpu_seconds(pids);
    let elapsed = seconds(|| sleep(Duration::from_secs(10)));
    (cpu_seconds(pids) - before) / elapsed / pids.len() as f64 * 100.0
}

/// Polls slowly, to leave the cores to the cluster.
fn wait(what: &str, done: impl Fn() -> bool) {
    let started = Instant::now();
    while !done() {
        assert!(started.elapsed() < TIMEOUT, "timed out waiting for: {what}");
        sleep(Duration::from_millis(250));
    }
}
