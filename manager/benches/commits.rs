//! Benchmarks small commits per second on a single-member Raft group, with 1 and 64 clients.
//!
//! The baseline is sequential writes of the same size, each followed by fdatasync. Runs are
//! interleaved, and medians are reported. Run with `make bench`; `SHOAL_BENCH_DIR` selects the
//! disk.

#![allow(missing_docs, clippy::unwrap_used, clippy::print_stdout)] // Benchmark code.

#[path = "../../tests/src/bench_results.rs"]
#[allow(dead_code, unreachable_pub)] // Shared by all benchmarks.
mod bench_results;

use std::fs::File;
use std::io::{Seek, SeekFrom, Write};
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::{Duration, Instant};

use shoal_core::store::{Change, Meta, Stack};
use shoal_manager::raft::{BootstrapMode, DataKey, Raft, RaftConfig, start};
use shoal_proto::StackId;
use shoal_proto::v1::StackSpec;

use crate::bench_results::Figure;

const ROUNDS: usize = 5;
const ROUND_DURATION: Duration = Duration::from_secs(1);
/// Approximate on-disk size of one log entry, in bytes.
const RECORD_SIZE: usize = 256;

#[tokio::main(flavor = "multi_thread", worker_threads = 2)]
async fn main() {
    let parent = std::env::var_os("SHOAL_BENCH_DIR").map_or_else(std::env::temp_dir, Into::into);
    let dir = parent.join(format!("shoal-bench-{}", std::process::id()));
    std::fs::create_dir_all(&dir).unwrap();
    let config = RaftConfig {
        bootstrap_mode: BootstrapMode::New,
        ..RaftConfig::new(dir.join("raft"), DataKey::generate())
    };
    let raft = start(config, Box::new(drop)).await.unwrap();
    raft.elected().await;
    let (mut disk, mut single, mut many, mut batches) = (vec![], vec![], vec![], vec![]);
    for _ in 0..ROUNDS {
        disk.push(measure_syncs(&dir));
        single.push(measure_commits(&raft, 1).await.0);
        let (rate, batch) = measure_commits(&raft, 64).await;
        many.push(rate);
        batches.push(batch);
    }
    Figure::higher("", "Raft log with 1 client", "commits/s")
        .shoal(&single)
        .peer("bare fdatasync", &disk)
        .record();
    Figure::higher("", "Raft log with 64 clients", "commits/s").shoal(&many).record();
    let (disk, single, many) = (median(disk), median(single), median(many));
    println!("baseline, sequential {RECORD_SIZE}-byte writes with fdatasync: {disk:.0}/s");
    println!("commits, 1 client: {single:.0}/s, {:.2} x baseline", single / disk);
    println!("commits, 64 clients: {many:.0}/s, {:.2} x baseline", many / disk);
    println!("commits per fdatasync, 64 clients: {:.1}", median(batches));
    raft.shutdown().await;
    std::fs::remove_dir_all(&dir).unwrap();
}

fn median(mut figures: Vec<f64>) -> f64 {
    figures.sort_by(f64::total_cmp);
    figures[figures.len() / 2]
}

fn measure_syncs(dir: &Path) -> f64 {
    let mut file = File::create(dir.join("syncs")).unwrap();
    // Preallocate the file, as the Raft log does.
    file.write_all(&vec![0; 8 << 20]).unwrap();
    file.sync_all().unwrap();
    file.seek(SeekFrom::Start(0)).unwrap();
    let (start, mut count) = (Instant::now(), 0);
    while start.elapsed() < ROUND_DURATION {
        file.write_all(&[1; RECORD_SIZE]).unwrap();
        file.sync_data().unwrap();
        count += 1;
    }
    f64::from(count) / start.elapsed().as_secs_f64()
}

/// Returns commits per second and the average batch size.
async fn measure_commits(raft: &Raft, clients: u64) -> (f64, f64) {
    static NUMBER: AtomicU64 = AtomicU64::new(0);
    let stop = Arc::new(AtomicBool::new(false));
    let before = raft.status().log_writes;
    let begin = Instant::now();
    let clients: Vec<_> = (0..clients)
        .map(|_| {
            let (raft, stop) = (raft.clone(), Arc::clone(&stop));
            tokio::spawn(async move {
                let number = NUMBER.fetch_add(1, Ordering::Relaxed);
                let id = StackId::from_bits(u128::from(number));
                let spec = StackSpec { name: format!("stack-{number}"), ..StackSpec::default() };
                let spec = Arc::new(spec);
                let (mut expected, mut count) = (0, 0u64);
                while !stop.load(Ordering::Relaxed) {
                    let (meta, spec) = (Meta::default(), Arc::clone(&spec));
                    let revision = count + 1;
                    let object = Stack {
                        id,
                        meta,
                        spec,
                        revision,
                        removing: false,
                        reserved: Default::default(),
                        rollout: None,
                        cutover: None,
                        maintenance: Vec::new(),
                        markers: Vec::new(),
                    }
                    .into();
                    let commit = raft.propose(vec![Change::Put { expected, object }]).await;
                    expected = commit.unwrap().index;
                    count += 1;
                }
                count
            })
        })
        .collect();
    tokio::time::sleep(ROUND_DURATION).await;
    stop.store(true, Ordering::Relaxed);
    let mut count = 0;
    for client in clients {
        count += client.await.unwrap();
    }
    let writes = raft.status().log_writes - before;
    (count as f64 / begin.elapsed().as_secs_f64(), count as f64 / writes as f64)
}
