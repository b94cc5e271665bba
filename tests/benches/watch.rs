//! Measures commit latency with and without watchers, and the size of snapshots and resumed watches.
//!
//! One real agent holds pending tasks, and each commit scales a service by one task. The watchers
//! run on the same machine. `SHOAL_BENCH_TASKS` and `SHOAL_BENCH_WATCHERS` change the size.

#![allow(missing_docs, clippy::unwrap_used, clippy::print_stdout)] // Benchmark code.

use std::time::{Duration, Instant};

use prost::Message as _;
use shoal_fuzz::env_number;
use shoal_proto::v1::{ListTasksRequest, ScaleServiceRequest, WatchRequest};
use shoal_rpc::client::Client;
use shoal_tests::api_client::{Mirror, connect, create_pending_service};
use shoal_tests::bench_results::Figure;
use shoal_tests::bench_stats::{percentile, rss_megabytes};
use shoal_tests::{Agent, skip};
use tokio::runtime::Builder;
use tokio::task::JoinSet;
use tokio::time::sleep;

const REPLICAS: u64 = 100;
const ROUNDS: u64 = 3;
const COMMITS_PER_ROUND: u64 = 150;
const COMMIT_INTERVAL: Duration = Duration::from_millis(20);

fn main() {
    if skip() {
        return;
    }
    // The watchers get their own thread, so that they do not delay the measuring client.
    let watchers = Builder::new_multi_thread().worker_threads(1).enable_all().build().unwrap();
    let runtime = Builder::new_current_thread().enable_all().build().unwrap();
    runtime.block_on(measure(&Agent::start(), watchers.handle()));
}

async fn measure(agent: &Agent, watcher_runtime: &tokio::runtime::Handle) {
    let services = env_number("SHOAL_BENCH_TASKS", 10_000).div_ceil(REPLICAS);
    let (tasks, watchers) = (services * REPLICAS, env_number("SHOAL_BENCH_WATCHERS", 200));
    let mut writer = Writer { client: connect(agent).await, services, commits: 0 };
    for number in 0..services {
        create_pending_service(&writer.client, &format!("s{number}"), REPLICAS, 1500).await;
    }
    let listing = ListTasksRequest { omit_specs: true, ..Default::default() };
    while (writer.client.list(listing.clone()).await.unwrap().len() as u64) < tasks {
        sleep(COMMIT_INTERVAL).await;
    }
    sleep(Duration::from_secs(2)).await;
    println!("{tasks} tasks, agent RSS {:.0} MB", rss_megabytes(&[agent.pid()]));
    measure_transfers(&mut writer).await;

    let (mut alone, mut watched, mut rss) = (Vec::new(), Vec::new(), 0.0);
    for _ in 0..ROUNDS {
        alone.extend(writer.commit(COMMITS_PER_ROUND).await);
        let readers = std::thread::scope(|scope| {
            scope.spawn(|| watcher_runtime.block_on(start_watchers(agent, watchers))).join()
        });
        watched.extend(writer.commit(COMMITS_PER_ROUND).await);
        rss = rss_megabytes(&[agent.pid()]);
        readers.unwrap().shutdown().await;
    }
    for (count, samples) in [(0, &alone), (watchers, &watched)] {
        Figure::lower("", &format!("write with {tasks} tasks and {count} watchers"), "ms")
            .shoal(samples)
            .record();
    }
    for percent in [50, 90, 99] {
        let (alone, watched) = (percentile(&alone, percent), percentile(&watched, percent));
        let ratio = watched / alone;
        println!("commit p{percent}: {alone:.2} ms, {watched:.2} ms with watchers, {ratio:.2} x");
    }
    println!("{watchers} watchers, agent RSS {rss:.0} MB; target for p50: at most 1.2 x");
}

fn request() -> WatchRequest {
    WatchRequest { omit_task_specs: true, ..Default::default() }
}

async fn measure_transfers(writer: &mut Writer) {
    async fn report(name: &str, mirror: &mut Mirror, start: Instant) {
        let responses = mirror.sync().await.unwrap();
        let events: usize = responses.iter().map(|response| response.events.len()).sum();
        let bytes: usize = responses.iter().map(|response| response.encoded_len()).sum();
        println!("{name}: {events} objects, {} kB, {:.0?}", bytes / 1000, start.elapsed());
    }
    let start = Instant::now();
    let mut mirror = Mirror::open(&writer.client, request()).await;
    report("snapshot", &mut mirror, start).await;
    writer.commit(10).await;
    let start = Instant::now();
    mirror.resume(&writer.client).await;
    report("resume after 10 changes", &mut mirror, start).await;
}

/// Opens watches on separate connections and waits for their snapshots.
async fn start_watchers(agent: &Agent, count: u64) -> JoinSet<()> {
    let mut readers = JoinSet::new();
    for _ in 0..count {
        let mut stream = connect(agent).await.control.watch(request()).await.unwrap().into_inner();
        while !stream.message().await.unwrap().unwrap().synced {}
        readers.spawn(async move { while stream.message().await.unwrap().is_some() {} });
    }
    readers
}

struct Writer {
    client: Client,
    services: u64,
    commits: u64,
}

impl Writer {
    /// Scales the services in turn, and returns each call's latency in milliseconds.
    async fn commit(&mut self, count: u64) -> Vec<f64> {
        let mut latencies = Vec::new();
        for _ in 0..count {
            let request = ScaleServiceRequest {
                service: format!("s{}", self.commits % self.services),
                replicas: Some(REPLICAS + 1 - self.commits / self.services % 2),
                ..Default::default()
            };
            self.commits += 1;
            let start = Instant::now();
            self.client.control.scale_service(request).await.unwrap();
            latencies.push(start.elapsed().as_secs_f64() * 1000.0);
            sleep(COMMIT_INTERVAL).await;
        }
        latencies
    }
}
