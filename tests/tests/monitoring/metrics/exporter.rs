//! The metrics port, as a plain HTTP client sees it.

use std::io::Write as _;
use std::net::TcpStream;

use shoal_tests::{Agent, TestCluster, until};

use super::PORT;

pub(super) fn scrape(agent: &Agent) -> String {
    agent.host.get_from_loopback(PORT, "/metrics").unwrap_or_default()
}

/// Waits until a series of `metric` whose labels contain `label` has a value of at least `minimum`.
pub(super) fn expect(agent: &Agent, metric: &str, label: &str, minimum: f64) {
    let series = || -> Vec<String> {
        scrape(agent).lines().filter(|line| line.starts_with(metric)).map(str::to_owned).collect()
    };
    let value = |line: &str| line.rsplit(' ').next().unwrap().parse::<f64>().unwrap();
    until(&format!("{metric}{{{label}}} >= {minimum}"), series, |series| {
        series.iter().any(|line| line.contains(label) && value(line) >= minimum)
    });
}

/// Opens more connections than the agent allows. They send nothing, half a request, or a request
/// whose response they never read.
pub(super) fn stall_scrapers(agent: &Agent) -> Vec<TcpStream> {
    let connect = |request: &&str| {
        let mut stream = TcpStream::connect(("127.0.0.1", PORT)).unwrap();
        stream.write_all(request.as_bytes()).unwrap();
        stream
    };
    let requests = ["", "GET /metrics HT", "GET /metrics HTTP/1.1\r\nHost: a\r\n\r\n"].repeat(30);
    agent.host.block_on(async || requests.iter().map(connect).collect())
}

pub(super) fn check_series(cluster: &TestCluster) {
    let (manager, worker) = (&cluster.managers[0], &cluster.workers[0]);
    manager.expect_exit(1, &["pull", "cluster/missing"]);
    for (metric, label, minimum) in [
        ("shoal_service_replicas_desired", r#"stack="app",service="app_load""#, 3.0),
        ("shoal_service_replicas_running", "app_load", 3.0),
        ("shoal_node_ready", r#"node="w2""#, 1.0),
        ("shoal_raft_is_leader", r#"node="m1""#, 1.0),
        ("shoal_raft_commit_duration_seconds_count", "", 1.0),
        ("shoal_scheduler_latency_seconds_count", "", 4.0),
        ("shoal_api_requests_total", r#"method="ListNodes",code="Ok""#, 1.0),
        ("shoal_image_pull_failures_total", "", 1.0),
    ] {
        expect(manager, metric, label, minimum);
    }
    expect(worker, "shoal_dns_queries_total", "local", 1.0);
    expect(worker, "shoal_node_certificate_expiry_timestamp_seconds", "", 1e9);
    expect(worker, "container_network_transmit_bytes_total", "app_load", 1.0);
    assert!(!scrape(worker).contains("shoal_service_"), "only the leader describes the cluster");
    // An empty list would make Prometheus drop its targets.
    assert_eq!(worker.host.get_from_loopback(PORT, "/discovery/nodes"), None);
    assert_eq!(manager.host.get_from_loopback(PORT, "/discovery/tasks?network=typo"), None);
}

pub(super) fn check_restart(manager: &Agent) {
    let (task, pid, _) =
        manager.running("app").into_iter().find(|running| running.2 == "app_web.1").unwrap();
    expect(manager, "container_last_seen", &task, 1.0);
    let _ = manager.host.run("kill", &["-9", &pid.to_string()]);
    expect(manager, "shoal_service_restarts_total", "app_web", 1.0);
    expect(manager, "shoal_service_oom_kills_total", "app_web", 0.0);
    expect_absent(manager, &task);
}

pub(super) fn check_removal(manager: &mut Agent) {
    manager.must(&["service", "rm", "app_web"]);
    expect_absent(manager, "app_web");
    // An agent measures its volumes when it starts.
    manager.kill("-TERM");
    manager.restart();
    expect(manager, "shoal_volume_size_bytes", "app_data", 6.0);
}

fn expect_absent(agent: &Agent, text: &str) {
    let is_absent = |page: &String| !page.is_empty() && !page.contains(text);
    until(&format!("the series of {text} disappear"), || scrape(agent), is_absent);
}
