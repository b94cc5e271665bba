//! Clients that ask all the time while agents start anew, and while a node dies.

#![allow(clippy::unwrap_used, clippy::print_stdout)]

use std::thread;
use std::time::Duration;

use shoal_tests::client::{self, Client, Failure, Manner, Seen};
use shoal_tests::connectivity::{get, running};
use shoal_tests::{Agent, Managers, skip, turn, until};

/// More than the clients read while they pause.
const LINES: u64 = 6_000_000;
/// After it a node is down, unless it is told otherwise; milliseconds.
const DOWN_AFTER: u64 = 3000;
/// For a look, and for telling all nodes.
const SLACK: u64 = 2000;

/// HTTP on connections that stay open.
const SERVE: &str = "cat > /serve <<'END'\n\
     cr=$(printf '\\r')\n\
     while read -r line; do\n\
     [ \"$line\" = \"$cr\" ] && printf 'HTTP/1.1 200 OK\\r\\nContent-Length: 3\\r\\n\\r\\nok\\n'\n\
     done\n\
     END\n\
     exec nc -ll -p 8080 -e sh /serve\n";

#[test]
fn agents_that_start_anew_cost_no_connection() {
    let _turn = turn();
    if skip() {
        return;
    }
    let mut cluster = Managers::start(1, 2);
    let manager = &cluster.managers[0];
    // Only the agents are away: their nodes are not to be given up.
    manager.must(&["cluster", "update", "--node-down-after", "30s"]);
    manager.must(&["node", "update", "--label-add", "web=yes", "w1"]);
    let create = ["service", "create", "--name", "web", "-p", "8080:8080", "-p", "8081:8081"];
    let place = ["--constraint", "node.labels.web==yes", "--stop-grace-period", "0s"];
    let serve = format!("nc -ll -p 8081 -e seq 1 {LINES} &\n{SERVE}");
    let quick = ["--update-monitor", "0s", "busybox", "sh", "-c", &serve];
    manager.must(&[&create[..], &place, &quick].concat());
    let before = running(&cluster, "web");
    let outside = cluster.switch.host(9);
    let (mut kept, mut lines) = (Vec::new(), Vec::new());
    for agent in cluster.agents() {
        let address = agent.host.address();
        let url = format!("http://{address}:8080/");
        until("the port is open", || get(&outside, &url), Option::is_some);
        kept.push(Client::start(&outside, &format!("{address}:8080"), Manner::Kept));
        lines.push(Client::start(&outside, &format!("{address}:8081"), Manner::Lines));
        // Not led by the kernel, but carried by the node's proxy.
        kept.push(Client::start(&agent.host, "127.0.0.1:8080", Manner::Kept));
    }
    thread::sleep(Duration::from_secs(1));
    let away = Duration::from_millis(500);
    for signal in ["-9", "-TERM"] {
        // The node that runs the task, and one that only leads there.
        for worker in &mut cluster.workers {
            worker.end(signal);
            thread::sleep(away);
            worker.restart_worker();
        }
        cluster.managers[0].end(signal);
        thread::sleep(away);
        cluster.managers[0].restart();
        cluster.until_whole();
    }
    for seen in kept.into_iter().map(Client::stop) {
        assert!(seen.requests > 100, "{seen:?}");
        assert_eq!((seen.connections, seen.closed), (1, 0), "{seen:?}");
    }
    for seen in lines.into_iter().map(Client::stop) {
        assert_eq!(seen.requests, LINES, "all lines");
    }
    assert_eq!(running(&cluster, "web"), before, "the same task");
    cluster.managers[0].must(&["service", "rm", "web"]);
}

#[test]
fn an_agent_that_stays_away_costs_no_connection() {
    let _turn = turn();
    if skip() {
        return;
    }
    let mut cluster = Managers::start(1, 2);
    let manager = &cluster.managers[0];
    let create = ["service", "create", "--name", "open", "-p", "8080:8080"];
    let place = ["--constraint", "node.hostname==w1", "--stop-grace-period", "0s"];
    let quick = ["--update-monitor", "0s", "busybox", "sh", "-c", SERVE];
    manager.must(&[&create[..], &place, &quick].concat());
    let outside = cluster.switch.host(9);
    let mut clients = Vec::new();
    for agent in [manager, &cluster.workers[1]] {
        let asked = format!("{}:8080/", agent.host.address());
        until("it is open", || get(&outside, &format!("http://{asked}")), Option::is_some);
        clients.push(Client::start(&outside, &asked, Manner::Kept));
    }
    cluster.workers[0].end("-9");
    let state = || cluster.nodes(&cluster.managers[0])["w1"].state.clone();
    until("it is known to be down", state, |state| state == "DOWN");
    thread::sleep(Duration::from_secs(3));
    for seen in clients.into_iter().map(Client::stop) {
        assert!(seen.requests > 300, "{seen:?}");
        assert_eq!((seen.connections, seen.closed), (1, 0), "{seen:?}");
    }
    cluster.workers[0].restart_worker();
    cluster.until_whole();
    cluster.managers[0].must(&["service", "rm", "open"]);
}

#[test]
fn a_node_that_dies_costs_its_own_connections_until_it_is_known() {
    let _turn = turn();
    if skip() {
        return;
    }
    let cluster = Managers::start(1, 3);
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
    let place = ["--constraint", "node.role==worker", "--stop-grace-period", "0s"];
    let quick = ["--update-monitor", "0s", "busybox", "sh", "-c", SERVE];
    manager.must(&[&create[..], &place, &quick].concat());
    let places = running(&cluster, "load_web");
    assert!(places.keys().eq(["w1", "w2", "w3"]), "{places:?}");
    let outside = cluster.switch.host(9);
    let asked = |agent: &Agent| format!("{}:8080/health", agent.host.address());
    // The manager leads to all three; the worker to its own task alone.
    let url = format!("http://{}", asked(manager));
    until("the port is open", || get(&outside, &url), Option::is_some);
    let by_all: Vec<Client> =
        (0..4).map(|_| Client::start(&outside, &asked(manager), Manner::Anew)).collect();
    let by_own = Client::start(&outside, &asked(&cluster.workers[0]), Manner::Anew);
    let patient: Vec<Client> =
        (0..3).map(|_| Client::start(&outside, &asked(manager), Manner::Patient)).collect();
    // Two of them to each node.
    let open = format!("{}:8081/", manager.host.address());
    until("the other port is open", || get(&outside, &format!("http://{open}")), Option::is_some);
    let kept: Vec<Client> = (0..6).map(|_| Client::start(&outside, &open, Manner::Kept)).collect();
    thread::sleep(Duration::from_secs(1));

    let pulled = client::now();
    cluster.switch.plug(4, false);
    let cut = client::now();
    let state = || cluster.nodes(manager)["w3"].state.clone();
    until("it is known to be down", state, |state| state != "READY");
    let known = client::now();
    assert!(known - pulled <= DOWN_AFTER + SLACK, "known after {} ms", known - pulled);
    let others = || running(&cluster, "load_web");
    until("its task is another node's", others, |places| !places.contains_key("w3"));
    thread::sleep(Duration::from_secs(2));

    let mut failed: Vec<Failure> = Vec::new();
    for seen in by_all.into_iter().map(Client::end) {
        assert!(seen.requests > 100, "{seen:?}");
        failed.extend(seen.failed);
    }
    let late = known + SLACK / 4;
    println!("known after {} ms; {} requests failed", known - pulled, failed.len());
    // A request that is under way when the cable is pulled began up to a second before.
    let is_allowed = |one: &Failure| (pulled - 1000..late).contains(&one.began);
    assert!(failed.iter().all(is_allowed), "from {pulled} until {late}: {failed:?}");
    let seen = by_own.stop();
    assert!(seen.requests > 100, "{seen:?}");
    // Who waits is served by another node as soon as it is known; only an answer under way is lost.
    let patient: Vec<Seen> = patient.into_iter().map(Client::end).collect();
    let kept: Vec<Seen> = kept.into_iter().map(Client::end).collect();
    for seen in patient.iter().chain(&kept) {
        assert!(seen.failed.iter().all(|one| one.began < cut), "cut at {cut}: {seen:?}");
    }
    // An open connection is over then, and its client is told.
    let over = kept.iter().filter(|seen| seen.closed + seen.failed.len() as u64 > 0);
    assert!((1..=4).contains(&over.count()), "{kept:?}");
    cluster.switch.plug(4, true);
    cluster.until_whole();
    manager.must(&["stack", "rm", "load"]);
    manager.must(&["service", "rm", "open"]);
}
