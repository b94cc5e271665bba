//! Measures registry traffic when many agents pull the same large image concurrently.

#[path = "../host/image.rs"]
#[allow(dead_code)] // Other benchmarks use the rest of this module.
mod image;

use serde_json::Value;
use shoal_tests::bench_stats::{Report, seconds};
use shoal_tests::{Agent, Host, Registry, TestCluster};

/// Default number of agents, including one manager. Override with `SHOAL_BENCH_NODES`.
const NODES: u8 = 20;
/// Number of image layers, about 120 MB unpacked in total.
const LAYERS: usize = 2;

pub(crate) fn measure() {
    if !Registry::is_installed() {
        return println!("docker-registry is not installed; skipping concurrent pulls");
    }
    let nodes = std::env::var("SHOAL_BENCH_NODES").ok().and_then(|text| text.parse().ok());
    let nodes = nodes.unwrap_or(NODES);
    let mut cluster = TestCluster::start(1, 0);
    let (host, mut registry) = (cluster.switch.host(nodes + 1), Registry::new());
    let address = registry.serve_external(&host);
    let settings = format!("[registries.\"{address}\"]\nhttp = true\n");
    let first = &mut cluster.managers[0];
    first.kill("-TERM");
    first.write_config(&settings);
    first.restart();
    for number in 2..=nodes {
        let mut worker = cluster.joining(number, &format!("w{number}"), "worker", &[]);
        worker.write_config(&settings);
        worker.restart_worker();
        cluster.workers.push(worker);
    }
    cluster.wait_until_healthy();

    let (digest, megabytes) = image::put(&registry, "large", LAYERS);
    let layers = registry.manifest(&digest)["layers"].as_array().cloned().unwrap_or_default();
    let size: f64 = layers.iter().filter_map(|layer| layer["size"].as_f64()).sum();
    let image = format!("{address}/large@{digest}");
    let before = tx_bytes(&host);
    let time = seconds(|| {
        std::thread::scope(|scope| {
            for agent in cluster.agents() {
                scope.spawn(|| Agent::must(agent, &["image", "pull", "-q", &image]));
            }
        });
    });
    let mut report = Report::new(1);
    let label = format!("{nodes} agents pull {megabytes} MB at once");
    let times = (tx_bytes(&host) - before) / size;
    report.add(&format!("{label}: registry traffic / image size"), vec![times], None, "<= 2");
    report.add(&format!("{label}, s"), vec![time], None, "");
    report.print();
}

/// Returns the bytes transmitted on the host's uplink.
pub(crate) fn tx_bytes(host: &Host) -> f64 {
    let text = host.run("ip", &["-s", "-j", "link", "show", "up0"]);
    let links: Value = serde_json::from_str(&text).unwrap();
    links[0]["stats64"]["tx"]["bytes"].as_f64().unwrap()
}
