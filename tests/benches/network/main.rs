//! Network benchmarks: container traffic on one host and across two, published ports, load balancer
//! convergence, DNS, and availability during an agent restart.
//!
//! Runs alternate with bare namespaces, and with Docker and dnsmasq if installed. Medians are
//! printed; slow results do not fail the run. Run everything with `make bench`, or one part with
//! `make bench ONLY=network/NAME`.

#![allow(missing_docs, clippy::unwrap_used, clippy::print_stdout, clippy::print_stderr)] // benchmark

mod agent_restart;
mod dns;
mod dns_throughput;
mod docker;
mod encryption;
mod endpoint_propagation;
mod http;
mod kernel_baseline;
mod many_services;
mod namespace;
mod port_range;
mod published_ports;
mod shoal;
mod tcp_stream;
mod traffic;

use std::fs;
use std::path::Path;
use std::process::Command;

use docker::Docker;
use endpoint_propagation::Tasks;
use kernel_baseline::Bare;
use nix::sched::{CloneFlags, unshare};
use shoal::Shoal;
use shoal_tests::bench_stats::Report;

/// Runs per measurement. Override with `SHOAL_BENCH_RUNS`.
const RUNS: usize = 5;
/// Runs of the parts that have neither a target nor a rival product.
const SHORT_RUNS: usize = 3;
/// Upstream DNS server for the agents: host [`shoal::RESOLVER`] on their switch.
const UPSTREAM: &str = "192.0.2.18";

fn main() {
    if shoal_tests::skip() {
        return;
    }
    let runs = std::env::var("SHOAL_BENCH_RUNS").ok().and_then(|text| text.parse().ok());
    let scratch = tempfile::Builder::new().prefix("shoal-bench-").tempdir().unwrap();
    // Must happen before threads and agents start, so that they inherit the mount.
    let upstream = override_resolv_conf(scratch.path());
    let needs_precision =
        ["traffic", "published", "names", "services"].into_iter().any(is_selected);
    let runs = runs.unwrap_or(if needs_precision { RUNS } else { SHORT_RUNS });
    let mut report = Report::with_peer(runs, "peer");
    if is_selected("services") {
        many_services::measure(&mut report);
    }
    let mut shoal = Shoal::start();
    let bare = Bare::start();
    let has_docker_part = is_selected("traffic") || is_selected("published");
    let docker = has_docker_part.then(Docker::start).flatten();
    if is_selected("traffic") {
        traffic::measure(&mut report, &shoal, &bare, docker.as_ref());
    }
    if is_selected("published") {
        published_ports::measure(&mut report, &shoal, docker.as_ref());
    }
    // Stop Docker so that it cannot disturb the remaining benchmarks.
    drop(docker);
    if is_selected("range") {
        port_range::measure(&mut report, &shoal);
    }
    if is_selected("names") {
        dns_throughput::measure(&mut report, &shoal, &bare, scratch.path(), upstream);
    }
    if is_selected("balance") || is_selected("restart") {
        let mut tasks = Tasks::start(&shoal);
        if is_selected("balance") {
            endpoint_propagation::measure(&mut report, &mut tasks);
        }
    }
    if is_selected("encryption") {
        encryption::measure(&report, &shoal);
    }
    if is_selected("restart") {
        agent_restart::measure(&mut report, &mut shoal);
    }
    report.print();
}

/// Returns whether `part` is named on the command line, or no part is named.
fn is_selected(part: &str) -> bool {
    let named: Vec<String> = std::env::args().skip(1).filter(|arg| !arg.starts_with('-')).collect();
    named.is_empty() || named.iter().any(|name| name == part)
}

/// Overrides /etc/resolv.conf for this process and its children in a private mount namespace.
/// Returns the resolver address, or `None` on failure.
fn override_resolv_conf(scratch: &Path) -> Option<&'static str> {
    let file = scratch.join("resolv.conf");
    fs::write(&file, format!("nameserver {UPSTREAM}\n")).unwrap();
    unshare(CloneFlags::CLONE_NEWNS).ok()?;
    let mount = |args: &[&str]| Command::new("mount").args(args).output().unwrap().status.success();
    let file = file.to_str().unwrap();
    let done = mount(&["--make-rprivate", "/"]) && mount(&["--bind", file, "/etc/resolv.conf"]);
    done.then_some(UPSTREAM)
}
