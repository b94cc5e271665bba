//! The cost of usage sampling and Prometheus scrapes on a node with 200 containers.
//!
//! The CPU figure covers the whole agent, so it is an upper bound for monitoring.

use std::thread::sleep;
use std::time::{Duration, Instant};

use shoal_tests::bench_stats::{Report, anonymous_kilobytes, seconds};
use shoal_tests::{Agent, Host};

/// Default number of containers. Override with `SHOAL_BENCH_CONTAINERS`.
const CONTAINERS: usize = 200;
const SCRAPES: usize = 3;
const SCRAPE_INTERVAL: Duration = Duration::from_secs(15);
/// Size of one service's history after 24 hours, as the agent's unit tests assert.
const FULL_HISTORY_KILOBYTES: f64 = 22.0;

pub(crate) fn measure(report: &mut Report) {
    let count = std::env::var("SHOAL_BENCH_CONTAINERS").map_or(CONTAINERS, |n| n.parse().unwrap());
    let mut agent = Agent::on(Host::new(), &["--metrics-listen", "127.0.0.1:9323"]);
    agent.restart();
    agent.import_busybox();
    // One service per container is the worst case, because the history is per service.
    let service =
        |n| format!("  s{n}: {{image: busybox, command: sleep 1000, stop_grace_period: 0s}}\n");
    let services: String = (0..count).map(service).collect();
    let file = agent.file("idle.yml", &format!("services:\n{services}"));
    agent.must(&["stack", "deploy", "-f", &file, "idle", "--timeout", "300s"]);

    let memory = || anonymous_kilobytes(&[agent.pid()]);
    let (started, cpu_before, memory_before) = (Instant::now(), cpu_seconds(&agent), memory());
    let (mut latencies, mut peak) = (Vec::new(), memory_before);
    for _ in 0..SCRAPES {
        let mut text = String::new();
        let latency = seconds(|| text = agent.host.get_from_loopback(9323, "/metrics").unwrap());
        assert_eq!(text.matches("\ncontainer_last_seen{").count(), count);
        latencies.push(latency * 1000.0);
        peak = peak.max(memory());
        sleep(SCRAPE_INTERVAL.saturating_sub(Duration::from_secs_f64(latency)));
    }
    let cpu = (cpu_seconds(&agent) - cpu_before) / started.elapsed().as_secs_f64() * 100.0;
    let growth = (peak - memory_before + count as f64 * FULL_HISTORY_KILOBYTES) / 1000.0;
    report.add(
        &format!("agent CPU with {count} containers scraped, % of a core"),
        vec![cpu],
        None,
        "<= 1 %",
    );
    report.add("memory for scrapes plus a full history, MB", vec![growth], None, "<= 15 MB");
    report.add("scrape with curl, ms", latencies, None, "");
    agent.must(&["stack", "rm", "idle"]);
}

/// Returns the agent's user and system time (proc_pid_stat(5)).
fn cpu_seconds(agent: &Agent) -> f64 {
    let stat = std::fs::read_to_string(format!("/proc/{}/stat", agent.pid())).unwrap();
    let fields = stat.rsplit_once(')').unwrap().1.split_whitespace();
    fields.skip(11).take(2).map(|ticks| ticks.parse::<f64>().unwrap() / 100.0).sum()
}
