//! Metrics, usage history and listings across three nodes. The checks share one cluster, so that
//! the waits for Prometheus and for the first history interval overlap.

#![allow(clippy::unwrap_used)]

mod exporter;
mod prometheus;
mod usage;

use shoal_tests::{API_FLAGS, TestCluster, images_missing, serial_guard, skip};

const PORT: u16 = 9323;
const NODES: [&str; 3] = ["m1", "w1", "w2"];
/// Memory that each task of `app_load` holds.
const LOAD_BYTES: f64 = (32 << 20) as f64;

/// Each `load` task uses CPU and memory and then idles, so that all observers see the same values.
const APP: &str = r#"
services:
  load:
    image: busybox
    command:
      - sh
      - -c
      - dd if=/dev/urandom of=/dev/shm/held bs=1M count=32; nslookup web; exec sleep 1000
    stop_grace_period: 0s
    deploy:
      replicas: 3
      placement: {max_replicas_per_node: 1}
      resources: {limits: {memory: 100m}}
  web:
    image: busybox
    command: sh -c 'echo hello >>/data/index.html; exec httpd -f -p 8080 -h /data'
    stop_grace_period: 0s
    volumes: ["data:/data"]
    x-shoal-ingress: {host: app.test, port: 8080, tls: none}
    deploy:
      placement: {constraints: [node.role == manager]}
volumes:
  data:
"#;

#[test]
fn three_nodes_report_usage_to_prometheus_and_the_api() {
    let _turn = serial_guard();
    if skip() || images_missing(prometheus::IMAGES) {
        return;
    }
    let flags = [API_FLAGS, &["--metrics-listen", "0.0.0.0:9323"]].concat();
    let mut cluster = TestCluster::start_with(1, 2, &flags);
    let manager = &cluster.managers[0];
    let stalled = exporter::stall_scrapers(manager);
    manager.must(&["stack", "deploy", "-f", &manager.file("app.yml", APP), "app"]);
    prometheus::deploy_example(&cluster);
    exporter::check_series(&cluster);
    drop(stalled);

    let token = manager.create_token("charts", &["--role", "viewer"]);
    usage::check_commands(&cluster);
    usage::check_listings(manager, &token);
    usage::check_route_traffic(&cluster, &token);
    prometheus::check_lint(manager);
    prometheus::check_scrapes(&cluster);
    usage::check_history(manager, &token);
    exporter::check_restart(manager);
    usage::check_node_failure(&mut cluster, &token);
    exporter::check_removal(&mut cluster.managers[0]);
    usage::check_reused_name(&cluster.managers[0], &token);
}
