//! Runs examples/shop with Debian's nginx, redis, postgres and haproxy on three nodes, and updates
//! every service while clients hold connections open.

#![allow(clippy::unwrap_used, clippy::print_stdout)]

use std::collections::BTreeSet;
use std::process::{Command, Stdio};
use std::thread;
use std::time::Duration;

use serde_json::Value;
use shoal_tests::traffic_generator::{Client, ClientMode, ClientReport};
use shoal_tests::{
    Agent, Host, Output, TestCluster, binary, example, images_missing, serial_guard, skip, until,
};

const IMAGES: [&str; 4] = ["haproxy", "nginx", "postgres", "redis"];
const PASSWORD: &str = "a-password-of-the-test";

fn deploy(agent: &Agent, version: &str) {
    let output = Command::new(binary("ctl"))
        .arg("--host")
        .arg(format!("unix://{}", agent.socket().display()))
        .args(["stack", "deploy", "--timeout", "120s", "-f"])
        .arg(example("shop/compose.yml"))
        .env("VERSION", version)
        .env("PASSWORD", PASSWORD)
        .stdin(Stdio::null())
        .output()
        .unwrap();
    assert!(output.status.success(), "version {version}: {output:?}\n{}", agent.log());
}

/// Sends one request from `host`. The response contains a task name and its version.
fn get(host: &Host, address: &str) -> Option<String> {
    let url = format!("http://{address}/");
    let output = host.command("curl").args(["-fsS", "-m", "5", &url]).output().unwrap();
    let response = String::from_utf8_lossy(&output.stdout).trim().to_owned();
    output.status.success().then_some(response)
}

/// Runs a command in a one-off container on the database network.
fn run_on_backend(agent: &Agent, image_and_command: &[&str]) -> Output {
    let password = format!("PGPASSWORD={PASSWORD}");
    let run = ["run", "--rm", "--network", "shop_back", "-e", &password];
    agent.ctl(&[&run[..], image_and_command].concat())
}

fn redis(agent: &Agent, command: &[&str]) -> String {
    let output =
        run_on_backend(agent, &[&["redis", "redis-cli", "-h", "cache"][..], command].concat());
    assert_eq!(output.code, 0, "redis-cli {command:?}: {output:#?}");
    output.stdout.trim().to_owned()
}

fn sql(agent: &Agent, query: &str) -> String {
    let psql = ["postgres", "psql", "-qAt", "-h", "db", "-U", "postgres", "-c", query];
    let output = run_on_backend(agent, &psql);
    assert_eq!(output.code, 0, "{query}: {output:#?}");
    output.stdout.trim().to_owned()
}

fn running(agent: &Agent, service: &str) -> Vec<Value> {
    let text = agent.must(&["service", "ps", service, "--format", "api"]);
    let tasks: Value = serde_json::from_str(&text).unwrap();
    let live = tasks.as_array().unwrap().iter().filter(|task| {
        task["status"]["state"] == "TASK_STATE_RUNNING"
            && task["desiredState"] == "TASK_STATE_RUNNING"
    });
    live.cloned().collect()
}

/// Returns the number of tasks of `version` that responded.
fn count_version(seen: &ClientReport, version: &str) -> usize {
    let end = format!(" {version}");
    seen.responses.iter().filter(|response| response.ends_with(&end)).count()
}

#[test]
#[ignore = "make acceptance"]
fn shop_example_updates_under_keep_alive_clients() {
    let _turn = serial_guard();
    if skip() || images_missing(IMAGES) {
        return;
    }
    let cluster = TestCluster::start(1, 2);
    let agent = &cluster.managers[0];
    for agent in cluster.agents() {
        IMAGES.into_iter().for_each(|image| agent.import_packed(image));
    }
    deploy(agent, "1");
    for (service, count) in [("shop_proxy", 1), ("shop_web", 3), ("shop_cache", 1), ("shop_db", 1)]
    {
        let tasks = running(agent, service);
        assert_eq!(tasks.len(), count, "{service}: {tasks:#?}");
    }

    // Each node's published port reaches all three web tasks, regardless of placement.
    let outside = cluster.switch.host(9);
    for agent in cluster.agents() {
        let address = format!("{}:8080", agent.host.address());
        let fetch_page = || get(&outside, &address);
        until("the port is open", fetch_page, Option::is_some);
        let responses: Vec<String> = (0..6).filter_map(|_| fetch_page()).collect();
        let different: BTreeSet<&String> = responses.iter().collect();
        assert_eq!((responses.len(), different.len()), (6, 3), "via {address}: {responses:?}");
    }

    // The databases are reachable from every node, but their network is internal.
    sql(agent, "create table visits (node text)");
    for (number, agent) in cluster.agents().into_iter().enumerate() {
        assert_eq!(redis(agent, &["incr", "visits"]), (number + 1).to_string());
        sql(agent, &format!("insert into visits values ('{}')", agent.host.address()));
        assert_eq!(sql(agent, "select count(*) from visits"), (number + 1).to_string());
        let out = ["redis", "ping", "-c", "1", "-W", "1", outside.address()];
        assert_ne!(run_on_backend(agent, &out).code, 0, "the network is internal");
    }
    let wrong = ["-e", "PGPASSWORD=wrong", "postgres", "psql", "-h", "db", "-U", "postgres"];
    let refused = run_on_backend(agent, &wrong);
    assert!(refused.stderr.contains("password authentication failed"), "{refused:#?}");

    // Replace every nginx task. Client connections terminate at haproxy, so they stay open.
    let start = || -> Vec<Client> {
        let nodes = cluster.agents().into_iter().map(|agent| agent.host.address());
        let from_outside = nodes
            .map(|node| Client::start(&outside, &format!("{node}:8080"), ClientMode::KeepAlive));
        let own = Client::start(&agent.host, "127.0.0.1:8080", ClientMode::KeepAlive);
        from_outside.chain([own]).collect()
    };
    let clients = start();
    thread::sleep(Duration::from_secs(1));
    deploy(agent, "2");
    for seen in clients.into_iter().map(Client::stop) {
        assert!(seen.requests > 100 && seen.connections == 1, "{seen:#?}");
        assert_eq!((count_version(&seen, "1"), count_version(&seen, "2")), (3, 3), "{seen:#?}");
    }

    // Replace haproxy and then nginx again, this time also with clients connected directly to
    // nginx.
    agent.must(&["service", "update", "-q", "--publish-add", "8090:80", "shop_web"]);
    let mut clients = start();
    for agent in cluster.agents() {
        let target = format!("{}:8090", agent.host.address());
        until("the port is open", || get(&outside, &target), Option::is_some);
        clients.push(Client::start(&outside, &target, ClientMode::KeepAlive));
    }
    thread::sleep(Duration::from_secs(1));
    agent.must(&["service", "update", "-q", "--force", "shop_proxy"]);
    agent.must(&["service", "update", "-q", "--force", "shop_web"]);
    for seen in clients.into_iter().map(Client::stop) {
        assert!(seen.requests > 100 && seen.connections > 1, "{seen:#?}");
    }

    // Postgres data persists in its volume. Redis data is in memory and is lost.
    agent.must(&["service", "update", "-q", "--force", "shop_db"]);
    assert_eq!(sql(agent, "select count(distinct node) from visits"), "3");
    agent.must(&["service", "update", "-q", "--force", "shop_cache"]);
    assert_eq!(redis(agent, &["incr", "visits"]), "1");
    agent.must(&["stack", "rm", "shop"]);
}
