//! A node that reconnects receives only what changed. The acceptance tests cover stalls.

#![allow(clippy::unwrap_used)]

use shoal_tests::{Agent, TestCluster, serial_guard, skip, until};

pub(crate) const METRICS: &str = "--metrics-listen=127.0.0.1:9323";

/// Returns the value of the first series that contains `text`.
pub(crate) fn metric(agent: &Agent, text: &str) -> u64 {
    let scrape = || agent.host.get_from_loopback(9323, "/metrics");
    let page = until("the metrics are served", scrape, Option::is_some).unwrap();
    let line = page.lines().find(|line| !line.starts_with('#') && line.contains(text)).unwrap();
    line.rsplit(' ').next().unwrap().parse::<f64>().unwrap() as u64
}

/// Returns how many full and how many resumed sessions the agent has had.
pub(crate) fn sessions(agent: &Agent) -> (u64, u64) {
    (metric(agent, "start=\"full\""), metric(agent, "start=\"resumed\""))
}

#[test]
fn worker_resumes_with_a_restarted_manager() {
    const CONFIG_BYTES: usize = 100_000;
    let _turn = serial_guard();
    if skip() {
        return;
    }
    let mut cluster = TestCluster::start_with(1, 1, &[METRICS]);
    let (manager, worker) = (&mut cluster.managers[0], &cluster.workers[0]);
    manager.must(&["config", "create", "large", &manager.file("large", &"x".repeat(CONFIG_BYTES))]);
    let create = "service create --name web --config large --constraint node.role==worker \
                  --stop-grace-period 0s --no-resolve-image busybox sleep 1000";
    manager.must(&create.split(' ').collect::<Vec<_>>());
    manager.kill("-9");
    manager.restart();
    until("the session resumes", || sessions(worker), |(full, resumed)| *full == 1 && *resumed > 0);
    let bytes = metric(worker, "shoal_session_assignment_bytes_total") as usize;
    assert_eq!(bytes / CONFIG_BYTES, 1, "the config should be sent once: {bytes} bytes");
    // A new task needs the config that the first session delivered.
    manager.must(&["service", "scale", "web=2"]);
    manager.must(&["service", "rm", "web"]);
}
