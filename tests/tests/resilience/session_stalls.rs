//! Sessions survive a slow leader or node, and move only when another manager has taken over.

#![allow(clippy::unwrap_used, clippy::print_stdout)]

use std::process::{Child, Command};
use std::thread::sleep;
use std::time::{Duration, Instant};

use shoal_tests::{Agent, TestCluster, serial_guard, skip, until};

use super::manager_faults::inject_faults;
use super::session_resumption::{METRICS, sessions};

/// Length of a fault. It exceeds the node timeout and the shortest fencing lease.
const STALL: Duration = Duration::from_secs(5);

fn signal(agent: &Agent, signal: &str) {
    assert!(
        Command::new("kill").args([signal, &agent.pid().to_string()]).status().unwrap().success()
    );
}

/// Ends a fault when dropped, so that a failed test can still stop its agents.
enum Fault<'a> {
    Disk(Child),
    Frozen(&'a Agent),
}

impl Drop for Fault<'_> {
    fn drop(&mut self) {
        match self {
            Self::Disk(tracer) => drop(tracer.kill().and_then(|()| tracer.wait())),
            Self::Frozen(agent) => signal(agent, "-CONT"),
        }
    }
}

fn while_frozen(agent: &Agent, action: &dyn Fn()) {
    signal(agent, "-STOP");
    let _fault = Fault::Frozen(agent);
    action();
}

fn while_disk_stalls(leader: &Agent, action: &dyn Fn()) {
    std::thread::scope(|scope| {
        let _fault =
            Fault::Disk(inject_faults(leader, "inject=fsync,fdatasync:delay_exit=60000000"));
        let write = scope.spawn(|| leader.ctl(&["network", "create", "stalled"]));
        action();
        assert!(!write.is_finished(), "the write should have stalled");
    });
}

/// Starts a fenced task on the worker with the shortest lease, and returns a check that it runs.
fn start_fenced_task(cluster: &TestCluster) -> impl Fn() -> bool {
    let manager = &cluster.managers[0];
    manager.must(&["cluster", "update", "--fencing-lease", "3s"]);
    let command = format!("sleep 9000{}", manager.pid());
    let create = "service create --name db --fenced --constraint node.role==worker \
                  --stop-grace-period 0s --no-resolve-image busybox";
    manager.must(&create.split(' ').chain(command.split(' ')).collect::<Vec<_>>());
    let is_running =
        move || Command::new("pgrep").args(["-xf", &command]).output().unwrap().status.success();
    assert!(is_running());
    is_running
}

#[test]
#[ignore = "make acceptance"]
fn only_manager_keeps_sessions_and_leases_while_its_disk_stalls() {
    let _turn = serial_guard();
    if skip() {
        return;
    }
    let cluster = TestCluster::start_with(1, 1, &[METRICS]);
    let is_running = start_fenced_task(&cluster);
    while_disk_stalls(&cluster.managers[0], &|| sleep(STALL));
    assert!(is_running());
    cluster.managers[0].must(&["service", "rm", "db"]);
    assert_eq!(sessions(&cluster.workers[0]), (1, 0));
}

#[test]
#[ignore = "make acceptance"]
fn slow_leader_or_node_causes_no_reconnect() {
    let _turn = serial_guard();
    if skip() {
        return;
    }
    let cluster = TestCluster::start_with(3, 1, &[METRICS, "--election-timeout=10s"]);
    let (leader, worker) = (&cluster.managers[0], &cluster.workers[0]);
    let all_sessions = || cluster.agents().into_iter().map(sessions).collect::<Vec<_>>();
    let is_running = start_fenced_task(&cluster);
    let before = all_sessions();
    // The leader cannot rule out a successor, so it must not renew the lease.
    while_disk_stalls(leader, &|| {
        until("the fenced task stops", &is_running, |runs| !runs);
    });
    // A further fenced task starts only with a new lease.
    leader.must(&["service", "scale", "db=2"]);
    leader.must(&["service", "rm", "db"]);
    while_frozen(leader, &|| sleep(STALL));
    leader.must(&["cluster", "update", "--node-down-after", "30s"]);
    while_frozen(worker, &|| sleep(STALL));
    cluster.deploy(leader, 4);
    assert_eq!(all_sessions(), before);
    leader.must(&["stack", "rm", "app"]);
}

#[test]
#[ignore = "make acceptance"]
fn worker_follows_a_takeover_before_it_times_out() {
    let _turn = serial_guard();
    if skip() {
        return;
    }
    let cluster = TestCluster::start_with(3, 1, &[METRICS]);
    let worker = &cluster.workers[0];
    for manager in ["m1", "m2", "m3"] {
        cluster.managers[0].must(&["node", "update", "--availability", "pause", manager]);
    }
    cluster.deploy(&cluster.managers[0], 2);
    let tasks = cluster.managers[0].running("app");
    for fault in ["stalled", "frozen", "partitioned"] {
        let leader = cluster.leader(&cluster.managers[0]).unwrap();
        let (_, before) = sessions(worker);
        let resume = || {
            let start = Instant::now();
            until("the worker resumes", || sessions(worker), |(_, resumed)| *resumed > before);
            println!("{fault} leader: resumed after {:.1?}", start.elapsed());
        };
        match fault {
            "stalled" => while_disk_stalls(&cluster.managers[leader], &resume),
            "frozen" => while_frozen(&cluster.managers[leader], &resume),
            _ => {
                cluster.switch.plug(leader as u8 + 1, false);
                resume();
                cluster.switch.plug(leader as u8 + 1, true);
            }
        }
        cluster.wait_until_healthy();
        assert_eq!(cluster.managers[0].running("app"), tasks, "{fault}");
    }
    assert_eq!(sessions(worker).0, 1, "only the first session needs a full snapshot");
    cluster.managers[0].must(&["stack", "rm", "app"]);
}
