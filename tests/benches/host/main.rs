//! Single-host benchmarks, compared with Docker if it is installed: `containers`, `images` (see
//! that module for subsets), `syslog`, `logs`, `metrics`, `health`, `readiness`, `docker-api`,
//! `docker-build`, `builds`, `written-data` and `manager-start`.
//!
//! Runs are interleaved, and medians and ratios are reported. A missed target does not fail the
//! run. Run with `make bench`.

#![allow(missing_docs, clippy::unwrap_used, clippy::print_stdout, clippy::print_stderr)] // Benchmark code.

mod build;
mod docker;
mod docker_api;
mod docker_build;
mod health;
mod image;
mod images;
mod logs;
mod manager_start;
mod metrics;
mod readiness;
mod shoal;
mod syslog;
mod written_data;

use docker::Docker;
use shoal::Shoal;
use shoal_tests::bench_stats::{Report, seconds};

/// Default number of runs per measurement. Override with `SHOAL_BENCH_RUNS`.
const RUNS: usize = 3;
/// The samples in one run of a command that takes only milliseconds.
const SHORT_SAMPLES_PER_RUN: usize = 7;
const SCALE_REPLICAS: u32 = 50;
const CONCURRENT_STARTS: usize = 200;

fn main() {
    // `cargo bench` and `cargo test` pass flags of their own.
    if shoal_tests::skip() {
        return;
    }
    let runs = std::env::var("SHOAL_BENCH_RUNS").ok().and_then(|text| text.parse().ok());
    let runs = runs.unwrap_or(RUNS);
    let shoal = Shoal::start();
    let is_only = |part| std::env::args().skip(1).eq([part]);
    let is_compared =
        !["metrics", "readiness", "written-data", "manager-start"].into_iter().any(is_only);
    let docker = is_compared.then(Docker::start).flatten();
    if let Some(docker) = &docker {
        println!("comparing with docker {}", docker.version());
    }
    let mut report = Report::new(runs);
    if is_selected("containers") {
        memory_idle(&mut report, &shoal, docker.as_ref());
        scales(&mut report, &shoal, docker.as_ref());
        run_and_exec(&mut report, &shoal, docker.as_ref());
        concurrent_starts(&mut report, &shoal);
    }
    images::measure(&mut report, &shoal, docker.as_ref());
    if is_selected("builds") {
        build::measure(&mut report, &shoal, docker.as_ref());
    }
    if is_selected("docker-build") {
        docker_build::measure(&mut report, &shoal, docker.as_ref());
    }
    if is_selected("metrics") {
        metrics::measure(&mut report);
    }
    if is_selected("health") {
        health::measure(&mut report, &shoal, docker.as_ref());
    }
    if is_selected("readiness") {
        readiness::measure(&mut report);
    }
    if is_selected("syslog") {
        syslog::measure(&mut report, &shoal, docker.as_ref());
    }
    if is_selected("logs") {
        logs::measure(&mut report, &shoal, docker.as_ref());
    }
    if is_selected("docker-api") {
        docker_api::measure(&mut report, docker.as_ref());
    }
    if is_selected("written-data") {
        written_data::measure(&mut report);
    }
    if is_selected("manager-start") {
        manager_start::measure(&mut report);
    }
    report.print();
}

/// Returns whether `part` was named after `--`, or no benchmark was named.
fn is_selected(part: &str) -> bool {
    let named: Vec<String> = std::env::args().skip(1).filter(|arg| !arg.starts_with('-')).collect();
    named.is_empty() || named.iter().any(|name| name == part)
}

fn memory_idle(report: &mut Report, shoal: &Shoal, docker: Option<&Docker>) {
    let own = vec![shoal.rss_megabytes()];
    let peer = docker.map(|docker| vec![docker.rss_megabytes()]);
    report.add("idle daemon RSS, MB", own, peer, "<= 30 MB");
}

fn scales(report: &mut Report, shoal: &Shoal, docker: Option<&Docker>) {
    shoal.deploy();
    if let Some(docker) = docker {
        docker.deploy();
    }
    let (mut up, mut down, mut memory) = (Vec::new(), Vec::new(), Vec::new());
    let (mut peer_up, mut peer_down, mut peer_memory) = (Vec::new(), Vec::new(), Vec::new());
    let mut shims = (Vec::new(), Vec::new());
    let mut shares = (Vec::new(), Vec::new());
    for _ in 0..report.runs {
        up.push(seconds(|| shoal.scale(SCALE_REPLICAS)));
        memory.push(shoal.rss_megabytes());
        shims.0.push(shoal.shim_private_kilobytes());
        shares.0.push(shoal.shim_pss_kilobytes());
        down.push(seconds(|| shoal.scale(1)));
        if let Some(docker) = docker {
            peer_up.push(seconds(|| docker.scale(SCALE_REPLICAS)));
            peer_memory.push(docker.rss_megabytes());
            shims.1.push(docker.shim_private_kilobytes());
            shares.1.push(docker.shim_pss_kilobytes());
            peer_down.push(seconds(|| docker.scale(1)));
        }
    }
    let baseline = |samples| docker.map(|_| samples);
    report.add("scale 1 -> 50 to all running, s", up, baseline(peer_up), "<= 0.1 x");
    report.add("scale 50 -> 1 to all gone, s", down, baseline(peer_down), "");
    report.add(
        "daemon and DNS proxy RSS with 50 containers, MB",
        memory,
        baseline(peer_memory),
        "",
    );
    report.add("a shim's private memory, kB", shims.0, baseline(shims.1), "<= 512 kB");
    report.add("a shim's PSS, kB", shares.0, baseline(shares.1), "<= 1024 kB");
    shoal.remove();
    if let Some(docker) = docker {
        docker.remove();
    }
}

fn run_and_exec(report: &mut Report, shoal: &Shoal, docker: Option<&Docker>) {
    let (mut own, mut peer) = (Vec::new(), Vec::new());
    let (mut own_exec, mut peer_exec) = (Vec::new(), Vec::new());
    shoal.run_in_background();
    if let Some(docker) = docker {
        docker.run_in_background();
    }
    for _ in 0..report.runs * SHORT_SAMPLES_PER_RUN {
        own.push(seconds(|| shoal.run_to_completion()) * 1000.0);
        own_exec.push(seconds(|| shoal.exec()) * 1000.0);
        if let Some(docker) = docker {
            peer.push(seconds(|| docker.run_to_completion()) * 1000.0);
            peer_exec.push(seconds(|| docker.exec()) * 1000.0);
        }
    }
    let baseline = |samples| docker.map(|_| samples);
    report.add("run --rm with a network, ms", own, baseline(peer), "");
    report.add("exec, ms", own_exec, baseline(peer_exec), "");
}

/// Measures 200 concurrent container starts, regardless of the number of cores.
fn concurrent_starts(report: &mut Report, shoal: &Shoal) {
    let (total, slowest) = shoal.start_many(CONCURRENT_STARTS);
    report.add("200 containers started at once: total, s", vec![total], None, "");
    report.add("200 containers started at once: slowest, s", vec![slowest], None, "");
}
