//! Tests continuous client traffic during agent restarts and a node failure.

#![allow(clippy::unwrap_used, clippy::print_stdout)]

use std::thread;
use std::time::Duration;

use shoal_tests::connectivity::{get, running};
use shoal_tests::traffic_generator::{self, Client, ClientMode, ClientReport, Failure};
use shoal_tests::{Agent, TestCluster, serial_guard, skip, until};

/// Number of lines to stream, enough to outlast the period in which the clients read slowly.
const LINES: u64 = 6_000_000;
/// Default time in milliseconds after which an unresponsive node is marked down.
const DOWN_AFTER: u64 = 3000;
/// Allowance in milliseconds for polling and for notifying all nodes.
const SLACK: u64 = 2000;

/// Script for an HTTP server with keep-alive.
const SERVE: &str = "cat > /serve <<'END'\n\
     cr=$(printf '\\r')\n\
     while read -r line; do\n\
     [ \"$line\" = \"$cr\" ] && printf 'HTTP/1.1 200 OK\\r\\nContent-Length: 3\\r\\n\\r\\nok\\n'\n\
     done\n\
     END\n\
     exec nc -ll -p 8080 -e sh /serve\n";

#[test]
fn agent_restarts_drop_no_connections() {
    let _turn = serial_guard();
    if skip() {
        return;
    }
    let mut cluster = TestCluster::start(1, 2);
    let manager = &cluster.managers[0];
    // Keep nodes from being marked down while their agents restart.
    manager.must(&["cluster", "update", "--node-down-after", "30s"]);
    manager.must(&["node", "update", "--label-add", "web=yes", "w1"]);
    let create = ["service", "create", "--name", "web", "-p", "8080:8080", "-p", "8081:8081"];
    let placement = ["--constraint", "node.labels.web==yes", "--stop-grace-period", "0s"];
    let serve = format!("nc -ll -p 8081 -e seq 1 {LINES} &\n{SERVE}");
    let quick = ["--update-monitor", "0s", "busybox", "sh", "-c", &serve];
    manager.must(&[&create[..], &placement, &quick].concat());
    let before = running(&cluster, "web");
    let outside = cluster.switch.host(9);
    let (mut kept, mut lines) = (Vec::new(), Vec::new());
    for agent in cluster.agents() {
        let address = agent.host.address();
        let url = format!("http://{address}:8080/");
        until("the port is open", || get(&outside, &url), Option::is_some);
        kept.push(Client::start(&outside, &format!("{address}:8080"), ClientMode::KeepAlive));
        lines.push(Client::start(&outside, &format!("{address}:8081"), ClientMode::Lines));
        // Loopback connections use the node's proxy instead of DNAT.
        kept.push(Client::start(&agent.host, "127.0.0.1:8080", ClientMode::KeepAlive));
    }
    thread::sleep(Duration::from_secs(1));
    let downtime = Duration::from_millis(500);
    for signal in ["-9", "-TERM"] {
        // Restart the worker that runs the task and the worker that only forwards to it.
        for worker in &mut cluster.workers {
            worker.kill(signal);
            thread::sleep(downtime);
            worker.restart_worker();
        }
        cluster.managers[0].kill(signal);
        thread::sleep(downtime);
        cluster.managers[0].restart();
        cluster.wait_until_healthy();
    }
    for stats in kept.into_iter().map(Client::stop) {
        assert!(stats.requests > 100, "{stats:?}");
        assert_eq!((stats.connections, stats.closed), (1, 0), "{stats:?}");
    }
    for stats in lines.into_iter().map(Client::stop) {
        assert_eq!(stats.requests, LINES, "all lines should arrive");
    }
    assert_eq!(running(&cluster, "web"), before, "the task should not have been replaced");
    cluster.managers[0].must(&["service", "rm", "web"]);
}

#[test]
#[ignore = "make acceptance"]
fn long_agent_outage_drops_no_connections() {
    let _turn = serial_guard();
    if skip() {
        return;
    }
    let mut cluster = TestCluster::start(1, 2);
    let manager = &cluster.managers[0];
    let create = ["service", "create", "--name", "open", "-p", "8080:8080"];
    let placement = ["--constraint", "node.hostname==w1", "--stop-grace-period", "0s"];
    let quick = ["--update-monitor", "0s", "busybox", "sh", "-c", SERVE];
    manager.must(&[&create[..], &placement, &quick].concat());
    let outside = cluster.switch.host(9);
    let mut clients = Vec::new();
    for agent in [manager, &cluster.workers[1]] {
        let target = format!("{}:8080/", agent.host.address());
        until("the port is open", || get(&outside, &format!("http://{target}")), Option::is_some);
        clients.push(Client::start(&outside, &target, ClientMode::KeepAlive));
    }
    cluster.workers[0].kill("-9");
    let state = || cluster.nodes(&cluster.managers[0])["w1"].state.clone();
    until("the node is marked down", state, |state| state == "DOWN");
    thread::sleep(Duration::from_secs(3));
    for stats in clients.into_iter().map(Client::stop) {
        assert!(stats.requests > 300, "{stats:?}");
        assert_eq!((stats.connections, stats.closed), (1, 0), "{stats:?}");
    }
    cluster.workers[0].restart_worker();
    cluster.wait_until_healthy();
    cluster.managers[0].must(&["service", "rm", "open"]);
}

#[test]
fn node_failure_affects_requests_only_until_detected() {
    let _turn = serial_guard();
    if skip() {
        return;
    }
    let cluster = TestCluster::start(1, 3);
    cluster.agents().into_iter().for_each(Agent::import_hello);
    let manager = &cluster.managers[0];
    let file = manager.file(
        "load.yml",
        "services:\n  web:\n    image: shoal-hello\n    command: [/hello, web]\n    ports: [\"8080:8080\"]\n    \
         stop_grace_period: 0s\n    healthcheck:\n      \
         test: [CMD, /hello, check, \"http://127.0.0.1:8080/health\"]\n      interval: 1s\n    \
         deploy:\n      replicas: 3\n      placement: {constraints: [node.role==worker]}\n",
    );
    manager.must(&["stack", "deploy", "-f", &file, "load", "--timeout", "60s"]);
    let create = ["service", "create", "--name", "open", "-p", "8081:8080", "--replicas", "3"];
    let placement = ["--constraint", "node.role==worker", "--stop-grace-period", "0s"];
    let quick = ["--update-monitor", "0s", "busybox", "sh", "-c", SERVE];
    manager.must(&[&create[..], &placement, &quick].concat());
    let placements = running(&cluster, "load_web");
    assert!(placements.keys().eq(["w1", "w2", "w3"]), "{placements:?}");
    let outside = cluster.switch.host(9);
    let target = |agent: &Agent| format!("{}:8080/health", agent.host.address());
    // The manager balances across all three tasks. A worker uses only its local task.
    let url = format!("http://{}", target(manager));
    until("the port is open", || get(&outside, &url), Option::is_some);
    let by_all: Vec<Client> =
        (0..4).map(|_| Client::start(&outside, &target(manager), ClientMode::Reconnect)).collect();
    let by_own = Client::start(&outside, &target(&cluster.workers[0]), ClientMode::Reconnect);
    let patient: Vec<Client> = (0..3)
        .map(|_| Client::start(&outside, &target(manager), ClientMode::ReconnectLongTimeout))
        .collect();
    // Two keep-alive connections per worker.
    let open = format!("{}:8081/", manager.host.address());
    until("the other port is open", || get(&outside, &format!("http://{open}")), Option::is_some);
    let kept: Vec<Client> =
        (0..6).map(|_| Client::start(&outside, &open, ClientMode::KeepAlive)).collect();
    thread::sleep(Duration::from_secs(1));

    let pulled = traffic_generator::now();
    cluster.switch.plug(4, false);
    let cut = traffic_generator::now();
    let state = || cluster.nodes(manager)["w3"].state.clone();
    until("the node is marked down", state, |state| state != "READY");
    let detected = traffic_generator::now();
    assert!(detected - pulled <= DOWN_AFTER + SLACK, "detected after {} ms", detected - pulled);
    let others = || running(&cluster, "load_web");
    until("the task is rescheduled", others, |placements| !placements.contains_key("w3"));
    thread::sleep(Duration::from_secs(2));

    let mut failed: Vec<Failure> = Vec::new();
    for stats in by_all.into_iter().map(Client::finish) {
        assert!(stats.requests > 100, "{stats:?}");
        failed.extend(stats.failed);
    }
    let late = detected + SLACK / 4;
    println!("detected after {} ms; {} requests failed", detected - pulled, failed.len());
    // A request in flight at the disconnection may have started up to a second earlier.
    let is_allowed = |failure: &Failure| (pulled - 1000..late).contains(&failure.started_at);
    assert!(failed.iter().all(is_allowed), "from {pulled} until {late}: {failed:?}");
    let stats = by_own.stop();
    assert!(stats.requests > 100, "{stats:?}");
    // Clients that keep waiting are served by another node once the failure is detected. Only
    // in-flight responses are lost.
    let patient: Vec<ClientReport> = patient.into_iter().map(Client::finish).collect();
    let kept: Vec<ClientReport> = kept.into_iter().map(Client::finish).collect();
    for stats in patient.iter().chain(&kept) {
        assert!(
            stats.failed.iter().all(|failure| failure.started_at < cut),
            "disconnected at {cut}: {stats:?}"
        );
    }
    // Established connections to the dead node are closed, so their clients notice.
    let over = kept.iter().filter(|stats| stats.closed + stats.failed.len() as u64 > 0);
    assert!((1..=4).contains(&over.count()), "{kept:?}");
    cluster.switch.plug(4, true);
    cluster.wait_until_healthy();
    manager.must(&["stack", "rm", "load"]);
    manager.must(&["service", "rm", "open"]);
}
