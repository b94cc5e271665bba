//! Runs examples/monitoring unmodified, with Debian's Prometheus and promtool.

use serde_json::Value;
use shoal_tests::{Agent, TestCluster, cgroup, example, until};

use super::{LOAD_BYTES, NODES, exporter};

pub(super) const IMAGES: [&str; 3] = ["nginx", "node-exporter", "prometheus"];

pub(super) fn deploy_example(cluster: &TestCluster) {
    let manager = &cluster.managers[0];
    IMAGES.iter().for_each(|image| manager.import_packed(image));
    cluster.workers.iter().for_each(|worker| worker.import_packed("node-exporter"));
    let file = example("monitoring/compose.yml").display().to_string();
    let output = manager.expect_exit(0, &["stack", "deploy", "--timeout", "120s", "-f", &file]);
    assert!(!output.stderr.contains("warning"), "{output:#?}");
}

/// Lints the leader's metrics, and compares their names with the alert rules and the reference.
pub(super) fn check_lint(manager: &Agent) {
    let script =
        "wget -qO /tmp/page http://manager:9323/metrics && promtool check metrics </tmp/page";
    manager.must(&["exec", "monitoring_prometheus", "sh", "-c", script]);

    let page = until("a scrape succeeds", || exporter::scrape(manager), |page| !page.is_empty());
    let names = page.lines().filter_map(|line| line.strip_prefix("# TYPE ")?.split(' ').next());
    let names: Vec<&str> = names.collect();
    let reference = std::fs::read_to_string(example("../docs/reference/metrics.md")).unwrap();
    for name in &names {
        assert!(reference.contains(&format!("`{name}`")), "{name} is not documented");
    }
    let rules = std::fs::read_to_string(example("monitoring/alerts.yml")).unwrap();
    let words = rules.split(|character: char| !character.is_alphanumeric() && character != '_');
    for word in words.filter(|word| word.starts_with("shoal_") || word.starts_with("container_")) {
        assert!(names.contains(&word.trim_end_matches("_bucket")), "{word} is not exported");
    }
}

pub(super) fn check_scrapes(cluster: &TestCluster) {
    let manager = &cluster.managers[0];
    for metric in ["shoal_node_info{job='shoal'}", "node_uname_info{job='tasks'}"] {
        let is_complete =
            |found: &Vec<(String, f64)>| found.iter().map(|sample| &sample.0).eq(NODES);
        until("all nodes are discovered and scraped", || query(manager, metric), is_complete);
    }
    assert!(request(manager, "demo:wrong", "up").contains("401 Authorization Required"));

    let tasks = manager.running("app");
    let loads =
        tasks.iter().filter_map(|(_, pid, name)| Some((*pid, name.strip_prefix("app_load.")?)));
    assert_eq!(loads.clone().count(), 3);
    for (pid, slot) in loads {
        let reported = |metric: &str| {
            let series = format!("{metric}{{stack='app',service='app_load',slot='{slot}'}}");
            query(manager, &series).first().map_or(0.0, |sample| sample.1)
        };
        let agrees = |(reported, actual): &(f64, f64)| (reported / actual - 1.0).abs() < 0.05;
        let memory = || (reported("container_memory_usage_bytes"), memory_bytes(pid));
        until("memory matches the cgroup", memory, |pair| pair.1 > LOAD_BYTES && agrees(pair));
        let cpu = || (reported("container_cpu_usage_seconds_total"), cpu_seconds(pid));
        until("CPU time matches the cgroup", cpu, agrees);
    }
}

fn request(agent: &Agent, credentials: &str, query: &str) -> String {
    let mut curl = agent.host.command("curl");
    curl.args(["-s", "-m", "20", "-u", credentials, "--data-urlencode", &format!("query={query}")]);
    shoal_tests::Output::of(curl.arg("http://127.0.0.1:9090/api/v1/query")).stdout
}

/// Returns the `node` label and the value of each series, sorted by node.
fn query(agent: &Agent, query: &str) -> Vec<(String, f64)> {
    let response: Value =
        serde_json::from_str(&request(agent, "demo:demo", query)).unwrap_or_default();
    let parse = |sample: &Value| {
        Some((
            sample["metric"]["node"].as_str()?.to_owned(),
            sample["value"][1].as_str()?.parse().ok()?,
        ))
    };
    let series = response["data"]["result"].as_array().into_iter().flatten();
    let mut series: Vec<(String, f64)> = series.filter_map(parse).collect();
    series.sort_by(|left, right| left.0.cmp(&right.0));
    series
}

fn memory_bytes(pid: u64) -> f64 {
    cgroup::limit(pid, "memory", "memory.usage_in_bytes", "memory.current").parse().unwrap()
}

fn cpu_seconds(pid: u64) -> f64 {
    let text = cgroup::limit(pid, "cpuacct", "cpuacct.usage", "cpu.stat");
    match text.lines().find_map(|line| line.strip_prefix("usage_usec ")) {
        Some(microseconds) => microseconds.parse::<f64>().unwrap() / 1e6,
        None => text.parse::<f64>().unwrap() / 1e9,
    }
}
