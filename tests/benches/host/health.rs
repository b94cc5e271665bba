//! The CPU time of HTTP health checks, compared with `wget` checks on Docker.
//!
//! A check's work is spread over daemons, shims and short-lived processes, so the figure is the busy
//! time of the whole machine above its idle level. It includes the servers, which are the same on
//! both sides. The machine must be otherwise idle.

use std::thread::sleep;
use std::time::{Duration, Instant};

use shoal_tests::bench_stats::{Report, wait};

use crate::docker::Docker;
use crate::shoal::Shoal;

/// Default number of containers. Override with `SHOAL_BENCH_CONTAINERS`.
const CONTAINERS: usize = 100;
const CHECK_INTERVAL: Duration = Duration::from_secs(5);
const SAMPLE_TIME: Duration = Duration::from_secs(10);
const SAMPLES: usize = 2;
const SERVER: &str = "httpd -f -p 80 -h /etc";

pub(crate) fn measure(report: &mut Report, shoal: &Shoal, docker: Option<&Docker>) {
    let count = std::env::var("SHOAL_BENCH_CONTAINERS")
        .map_or(CONTAINERS, |number| number.parse().unwrap());
    let archive = shoal.import_busybox();

    let own = measure_shoal(shoal, count);
    let peer = docker.map(|docker| measure_docker(docker, &archive, count));
    let name = format!("CPU for HTTP health checks of {count} containers every 5 s, % of a core");
    report.add(&name, own, peer, "<= 0.1 x");
}

fn measure_shoal(shoal: &Shoal, count: usize) -> Vec<f64> {
    let idle = idle_percent();
    shoal.deploy_file(&format!(
        "services:
  web:
    image: busybox
    command: {SERVER}
    network_mode: none
    stop_grace_period: 0s
    healthcheck: {{x-shoal-http: 80/passwd, interval: {CHECK_INTERVAL:?}}}
    deploy: {{replicas: {count}}}
"
    ));

    let samples = samples_above(idle);
    assert_eq!(shoal.must(&["ps"]).matches("(healthy)").count(), count);
    shoal.remove();
    samples
}

fn measure_docker(docker: &Docker, archive: &str, count: usize) -> Vec<f64> {
    docker.must(&["import", archive, "checked"]);
    let idle = idle_percent();

    let options = format!("--network=none --health-interval={CHECK_INTERVAL:?} checked {SERVER}");
    let mut create = vec!["create", "--health-cmd=wget -qO- http://127.0.0.1/passwd"];
    create.extend(options.split(' '));
    let created: Vec<String> = (0..count).map(|_| docker.must(&create)).collect();
    let ids: Vec<&str> = created.iter().map(|id| id.trim()).collect();
    docker.must(&[&["start"][..], &ids].concat());
    wait("docker's containers are healthy", || {
        docker.must(&["ps", "-q", "--filter", "health=healthy"]).lines().count() == count
    });

    let samples = samples_above(idle);
    docker.must(&[&["rm", "-f"][..], &ids].concat());
    samples
}

fn idle_percent() -> f64 {
    // Earlier work would raise the idle level, and hide the cost of the checks.
    sleep(CHECK_INTERVAL);
    busy_percent()
}

fn samples_above(idle: f64) -> Vec<f64> {
    // Let the work of starting the containers end.
    sleep(CHECK_INTERVAL);
    (0..SAMPLES).map(|_| (busy_percent() - idle).max(0.0)).collect()
}

/// Returns the machine's CPU usage during [`SAMPLE_TIME`], in percent of one core.
fn busy_percent() -> f64 {
    let (started, before) = (Instant::now(), busy_ticks());
    sleep(SAMPLE_TIME);
    // A tick is a hundredth of a second.
    (busy_ticks() - before) / started.elapsed().as_secs_f64()
}

/// Returns the sum of user, nice, system, irq and softirq time of all CPUs (proc_stat(5)).
fn busy_ticks() -> f64 {
    let stat = std::fs::read_to_string("/proc/stat").unwrap();
    let fields: Vec<&str> = stat.lines().next().unwrap().split_whitespace().collect();
    [1, 2, 3, 6, 7].into_iter().map(|column| fields[column].parse::<f64>().unwrap()).sum()
}
