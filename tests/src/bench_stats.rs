//! Benchmark measurements, statistics and result tables.

use std::time::{Duration, Instant};

use crate::bench_results::Figure;

pub fn seconds(work: impl FnOnce()) -> f64 {
    let started = Instant::now();
    work();
    started.elapsed().as_secs_f64()
}

/// Polls `done` until it returns true. Panics after two minutes.
///
/// The pause grows with the wait. A probe usually starts a CLI, and polling at a fixed rate would
/// take a core from the system that is being measured.
pub fn wait(what: &str, mut done: impl FnMut() -> bool) {
    let started = Instant::now();
    while !done() {
        assert!(started.elapsed() < Duration::from_secs(120), "timed out waiting for: {what}");
        std::thread::sleep((started.elapsed() / 25).max(Duration::from_millis(5)));
    }
}

struct Row {
    name: String,
    own: Vec<f64>,
    peer: Option<Vec<f64>>,
    target: String,
}

pub struct Report {
    pub runs: usize,
    peer_name: &'static str,
    rows: Vec<Row>,
}

impl Report {
    pub fn new(runs: usize) -> Self {
        Self::with_peer(runs, "Docker")
    }

    /// Creates a report whose comparison column is labeled `peer`.
    pub fn with_peer(runs: usize, peer: &'static str) -> Self {
        Self { runs, peer_name: peer, rows: Vec::new() }
    }

    /// Adds a row and records it for the benchmarks page. `name` has the form
    /// `WHAT[, UNIT][; vs. PEER]`. Less is better, unless the unit ends in `/s`.
    pub fn add(&mut self, name: &str, own: Vec<f64>, peer: Option<Vec<f64>>, target: &str) {
        eprintln!("{name}: {own:.3?}, {}: {peer:.3?}", self.peer_name);
        let (label, peer_name) = name.split_once("; vs. ").unwrap_or((name, self.peer_name));
        let (what, unit) = label.rsplit_once(", ").unwrap_or((label, ""));
        let new = if unit.ends_with("/s") { Figure::higher } else { Figure::lower };
        new("", what, unit)
            .shoal(&own)
            .peer(peer_name, peer.as_deref().unwrap_or_default())
            .record();
        self.rows.push(Row { name: name.to_owned(), own, peer, target: target.to_owned() });
    }

    pub fn print(&self) {
        let peer_name = self.peer_name;
        println!("\n| figure | shoal | {peer_name} | ratio | target |\n|---|---|---|---|---|");
        for row in &self.rows {
            let own = median(&row.own);
            let peer = row.peer.as_deref().map(median);
            let ratio = peer.map_or(String::new(), |peer| format!("{:.3}", own / peer));
            let peer = peer.map_or(String::new(), format_value);
            println!(
                "| {} | {} | {peer} | {ratio} | {} |",
                row.name,
                format_value(own),
                row.target
            );
        }
    }
}

fn format_value(value: f64) -> String {
    if value >= 100.0 { format!("{value:.0}") } else { format!("{value:.3}") }
}

fn median(samples: &[f64]) -> f64 {
    let mut sorted = samples.to_vec();
    sorted.sort_by(f64::total_cmp);
    match sorted.len() {
        0 => f64::NAN,
        count if count % 2 == 1 => sorted[count / 2],
        count => f64::midpoint(sorted[count / 2 - 1], sorted[count / 2]),
    }
}

/// Returns the given percentile of the samples, using the nearest-rank method.
pub fn percentile(samples: &[f64], percent: usize) -> f64 {
    let mut sorted = samples.to_vec();
    sorted.sort_by(f64::total_cmp);
    let rank = (sorted.len() * percent).div_ceil(100).saturating_sub(1);
    sorted.get(rank).copied().unwrap_or(f64::NAN)
}

/// Returns the total resident memory of the processes, in MiB.
pub fn rss_megabytes(pids: &[u32]) -> f64 {
    pids.iter().map(|pid| kilobytes(&format!("/proc/{pid}/status"), &["VmRSS:"])).sum::<f64>()
        / 1024.0
}

/// Returns the largest resident memory that a process has had, in MiB.
pub fn peak_megabytes(pid: u32) -> f64 {
    kilobytes(&format!("/proc/{pid}/status"), &["VmHWM:"]) / 1024.0
}

/// Returns the peak growth of a process's resident memory during `work`, in MiB.
pub fn growth_megabytes(pid: u32, work: impl FnOnce()) -> f64 {
    // Reset the peak RSS (proc_pid_clear_refs(5)).
    std::fs::write(format!("/proc/{pid}/clear_refs"), "5").unwrap();
    let before = rss_megabytes(&[pid]);
    work();
    peak_megabytes(pid) - before
}

/// Returns the mean private memory of the processes, in KiB.
pub fn private_kilobytes(pids: &[u32]) -> f64 {
    mean_kilobytes(pids, &["Private_Clean:", "Private_Dirty:"])
}

/// Returns the mean anonymous memory of the processes, in KiB. This excludes the executable's
/// pages, which the agent's copy keeps in memory anyway.
pub fn anonymous_kilobytes(pids: &[u32]) -> f64 {
    mean_kilobytes(pids, &["Anonymous:"])
}

/// Returns the mean proportional set size (PSS) of the processes, in KiB.
pub fn proportional_kilobytes(pids: &[u32]) -> f64 {
    mean_kilobytes(pids, &["Pss:"])
}

fn mean_kilobytes(pids: &[u32], names: &[&str]) -> f64 {
    let usage = |pid: &u32| kilobytes(&format!("/proc/{pid}/smaps_rollup"), names);
    pids.iter().map(usage).sum::<f64>() / pids.len().max(1) as f64
}

fn kilobytes(file: &str, names: &[&str]) -> f64 {
    let text = std::fs::read_to_string(file).unwrap_or_default();
    text.lines()
        .filter(|line| names.iter().any(|name| line.starts_with(name)))
        .filter_map(|line| line.split_whitespace().nth(1)?.parse::<f64>().ok())
        .sum()
}

/// Returns the total CPU time of the processes and their finished children, in seconds.
pub fn cpu_seconds(pids: &[u32]) -> f64 {
    let mut ticks = 0.0;
    for pid in pids {
        let stat = std::fs::read_to_string(format!("/proc/{pid}/stat")).unwrap_or_default();
        // Fields 14 to 17 of proc_pid_stat(5), in hundredths of a second. Field 2 may have spaces.
        let fields = stat.rsplit(") ").next().unwrap_or_default().split(' ').skip(11).take(4);
        ticks += fields.map(|field| field.parse::<f64>().unwrap()).sum::<f64>();
    }
    ticks / 100.0
}

/// Returns the PIDs of processes whose command line contains all of `words`.
pub fn processes(words: &[&str]) -> Vec<u32> {
    let entries = std::fs::read_dir("/proc").unwrap().flatten();
    let found = entries.filter_map(|entry| {
        let pid: u32 = entry.file_name().to_str()?.parse().ok()?;
        let command = std::fs::read(entry.path().join("cmdline")).ok()?;
        let command = String::from_utf8_lossy(&command);
        words.iter().all(|word| command.contains(word)).then_some(pid)
    });
    found.collect()
}
