//! Measures the waits with a real application: Django and PostgreSQL on three nodes, compared with
//! Docker Swarm. Each run starts new clusters, deploys `project`, changes one line of it, and reboots
//! all nodes. The clusters of the last run are also measured at rest.

mod node_watch;
mod platform;
mod timeline;

use std::fs;
use std::path::Path;
use std::process::Command;
use std::thread::{self, JoinHandle, sleep};
use std::time::Duration;

use serde_json::json;
use shoal_tests::bench_results::Figure;
use shoal_tests::bench_stats::{cpu_seconds, seconds, wait};
use shoal_tests::{Registry, images_missing, test_artifact};

use node_watch::{NodeHistory, NodeWatch};
use platform::{NODES, Platform, Shoal};
use timeline::Timeline;

use crate::swarm::Swarm;

const PROJECT: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/benches/cluster/application/project");
const BASE_IMAGES: [&str; 2] = ["webapp", "postgres"];
/// The text of the project's page, before and after the change.
const FIRST_RELEASE: &str = "first release";
const SECOND_RELEASE: &str = "second release";
const PEER: &str = "Docker Swarm";

const IDLE_CONTAINERS: usize = 50;
/// The running containers of the project: the database and three web tasks.
const PROJECT_CONTAINERS: usize = 4;
const SETTLE_TIME: Duration = Duration::from_secs(5);
/// The interval of the project's health checks, so that each sample includes the same number.
const IDLE_SAMPLE_TIME: Duration = Duration::from_secs(10);

/// The runs of one platform.
#[derive(Default)]
struct Runs {
    deploys: Vec<Timeline>,
    changes: Vec<Timeline>,
    reboots: Vec<Timeline>,
}

pub(crate) fn measure(runs: usize) {
    if images_missing(BASE_IMAGES) {
        return;
    }
    let mut registry = registry_with_base_images();
    let (mut own, mut peer) = (Runs::default(), Runs::default());

    for _ in 1..runs {
        drop(start_swarm(&mut registry).map(|swarm| run_scenarios(swarm, &mut peer)));
        drop(run_scenarios(Shoal::start(&mut registry), &mut own));
    }
    let swarm = start_swarm(&mut registry).map(|swarm| run_scenarios(swarm, &mut peer));
    let shoal = run_scenarios(Shoal::start(&mut registry), &mut own);

    record("first deploy on three empty nodes -> first response", &own.deploys, &peer.deploys);
    record("one-line change -> all three replicas serve it", &own.changes, &peer.changes);
    record("daemons start after a reboot -> first response", &own.reboots, &peer.reboots);
    measure_idle(runs, &shoal, swarm.as_ref());
}

fn registry_with_base_images() -> Registry {
    let registry = Registry::new();
    for name in BASE_IMAGES {
        let layer = registry.scratch().join("layer.tar");
        fs::copy(test_artifact(&format!("{name}.tar")), &layer).unwrap();
        let _ = registry.put(name, "latest", &[layer], &json!({"Entrypoint": ["/start"]}));
    }
    registry
}

fn start_swarm(registry: &mut Registry) -> Option<Swarm> {
    let swarm = Swarm::start_empty(registry)?;
    swarm.must(0, &["node", "update", "--label-add", "database=true", "d1"]);
    Some(swarm)
}

/// Runs each scenario once on an empty cluster, and returns the cluster with the project running.
fn run_scenarios<P: Platform>(mut platform: P, runs: &mut Runs) -> P {
    let dir = tempfile::Builder::new().prefix("shoal-bench-").tempdir().unwrap();
    let project = dir.path().join("project");
    assert!(Command::new("cp").args(["-r", PROJECT]).arg(&project).status().unwrap().success());

    runs.deploys.push(deploy(&platform, &project, FIRST_RELEASE).until_first_response());

    let source = project.join("shop/urls.py");
    let changed = fs::read_to_string(&source).unwrap().replace(FIRST_RELEASE, SECOND_RELEASE);
    fs::write(source, changed).unwrap();
    runs.changes.push(deploy(&platform, &project, SECOND_RELEASE).until_last_response());

    runs.reboots.push(reboot(&mut platform).until_first_response());

    let times = [&runs.deploys, &runs.changes, &runs.reboots].map(|all| all.last().unwrap().result);
    eprintln!("{}: deploy, change and reboot, s: {times:.1?}", P::NAME);
    platform
}

/// Deploys the project, and waits until every node serves `release`.
fn deploy(platform: &impl Platform, project: &Path, release: &'static str) -> Timeline {
    flush_disk();
    let mut timeline = Timeline::start();
    let watches = watch_nodes(platform, release);
    platform.deploy(project, &mut timeline);

    add_nodes(platform, watches, &mut timeline);
    platform.wait_for_rollout(project);
    timeline
}

/// Reboots all nodes at once, and waits until each of them serves the page again.
fn reboot(platform: &mut impl Platform) -> Timeline {
    platform.shut_down();
    // The new hosts have other MAC addresses.
    let _ = platform.client().run("ip", &["neighbor", "flush", "all"]);
    flush_disk();

    let mut timeline = Timeline::start();
    platform.boot();
    let watches = watch_nodes(platform, SECOND_RELEASE);
    add_nodes(platform, watches, &mut timeline);
    timeline
}

/// Keeps the writes of earlier work out of the next measurement.
fn flush_disk() {
    assert!(Command::new("sync").status().unwrap().success());
}

fn watch_nodes(platform: &impl Platform, release: &'static str) -> Vec<JoinHandle<NodeHistory>> {
    let mut watches = Vec::new();
    for node in 0..NODES {
        let client = platform.client().namespace();
        let watch = NodeWatch { node, daemon: platform.daemon_pid(node), client, release };
        watches.push(thread::spawn(move || watch.until_served()));
    }
    watches
}

/// Waits until every node has responded, and adds what the nodes did to the timeline.
fn add_nodes(
    platform: &impl Platform,
    watches: Vec<JoinHandle<NodeHistory>>,
    timeline: &mut Timeline,
) {
    let histories: Vec<NodeHistory> =
        watches.into_iter().map(|watch| watch.join().unwrap()).collect();

    let (since, until) = (format!("{:.3}", timeline.origin), format!("{:.3}", timeline::now()));
    let events = [
        "events",
        "--filter=type=container",
        "--format=json",
        "--since",
        &since,
        "--until",
        &until,
    ];
    for (node, history) in histories.iter().enumerate() {
        timeline.add_node(node, history, &platform.cli(node, &events));
    }
}

/// Records the results of a scenario, and the timeline of each platform's median run.
fn record(name: &str, own: &[Timeline], peer: &[Timeline]) {
    let results = |runs: &[Timeline]| runs.iter().map(|run| run.result).collect::<Vec<f64>>();
    let timelines = json!({"Shoal": timeline::median(own), PEER: timeline::median(peer)});
    let figure = Figure::lower("", name, "s").shoal(&results(own)).peer(PEER, &results(peer));
    figure.json("timelines", &timelines.to_string()).record();
}

/// Measures the CPU time of both platforms' processes during the same intervals.
fn measure_idle(samples: usize, shoal: &Shoal, swarm: Option<&Swarm>) {
    add_idle_containers(shoal);
    if let Some(swarm) = swarm {
        add_idle_containers(swarm);
    }
    sleep(SETTLE_TIME);

    let own_cpu = || cpu_seconds(&shoal.processes());
    let peer_cpu = || swarm.map(|swarm| cpu_seconds(&swarm.processes()));
    let (mut own, mut peer) = (Vec::new(), Vec::new());
    for _ in 0..samples {
        let (own_before, peer_before) = (own_cpu(), peer_cpu());
        let elapsed = seconds(|| sleep(IDLE_SAMPLE_TIME));
        let percent = |before: f64, after: f64| (after - before) / elapsed * 100.0;
        own.push(percent(own_before, own_cpu()));
        peer.extend(peer_before.zip(peer_cpu()).map(|(before, after)| percent(before, after)));
    }

    let name = format!("idle CPU of daemons and shims with {IDLE_CONTAINERS} containers");
    eprintln!("{name}, % of a core: {own:.2?}, {PEER}: {peer:.2?}");
    Figure::lower("", &name, "% of a core").shoal(&own).peer(PEER, &peer).record();
}

fn add_idle_containers(platform: &impl Platform) {
    let create = format!(
        "service create -d --name idle --replicas {} --network shop_default --endpoint-mode dnsrr \
         --stop-grace-period 0s {} sleep 3600",
        IDLE_CONTAINERS - PROJECT_CONTAINERS,
        platform.image()
    );
    platform.cli(0, &create.split(' ').collect::<Vec<_>>());

    let running = |node| platform.cli(node, &["ps", "-q"]).lines().count();
    wait("all containers run", || (0..NODES).map(running).sum::<usize>() == IDLE_CONTAINERS);
}
