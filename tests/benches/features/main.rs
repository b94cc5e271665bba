//! Times each feature through each interface, beside a baseline, on a usual input and on one that
//! is ten times larger. The files in `cases` hold the inputs and the cases; see [`table`].
//!
//! `SHOAL_BENCH_CASES` selects cases by comma-separated parts of their names or their files' names.
//! A failure is reported, costs only the figures that depend on it, and fails the run at its end.

#![allow(missing_docs, clippy::unwrap_used, clippy::print_stdout, clippy::print_stderr)] // Benchmark code.

mod lab;
mod table;

use std::fs;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::path::PathBuf;
use std::process::ExitCode;
use std::time::{Duration, Instant};

use serde_json::json;
use shoal_tests::bench_results::Figure;
use shoal_tests::bench_stats::percentile;
use shoal_tests::{Disk, current_docker_client};

use lab::Lab;
use table::{Case, Comparison, Group, Input};

/// Default number of samples per figure. Override with `SHOAL_BENCH_RUNS`.
const RUNS: usize = 5;
/// The time after which a comparison gets no further round of samples, unless cases are selected.
const SAMPLING_TIMEOUT: Duration = Duration::from_secs(1);
const DISK_BYTES: u64 = 16 << 30;
const MOUNT_POINT: &str = "disk";
const SCALES: [u64; 2] = [1, 10];

struct Run {
    /// The directory of the current input's disk.
    dir: PathBuf,
    samples: usize,
    selection: Option<String>,
    failures: Vec<String>,
}

fn main() -> ExitCode {
    if shoal_tests::skip() {
        return ExitCode::SUCCESS;
    }
    if !current_docker_client("docker").exists() {
        println!("the current Docker CLI is not installed; skipping the features");
        return ExitCode::SUCCESS;
    }

    let dir = tempfile::tempdir().unwrap();
    tempfile::env::override_temp_dir(&dir.path().join(MOUNT_POINT)).unwrap();

    let mut run = Run {
        dir: dir.path().to_owned(),
        samples: std::env::var("SHOAL_BENCH_RUNS").map_or(RUNS, |text| text.parse().unwrap()),
        selection: std::env::var("SHOAL_BENCH_CASES").ok(),
        failures: Vec::new(),
    };
    for group in table::read() {
        for usual in &group.inputs {
            for scale in SCALES {
                run.measure_input(&group, &usual.times(scale), scale);
            }
        }
    }

    for failure in &run.failures {
        eprintln!("failed: {failure}");
    }
    if run.failures.is_empty() { ExitCode::SUCCESS } else { ExitCode::FAILURE }
}

impl Run {
    fn is_selected(&self, group: &Group, case: &Case) -> bool {
        let is_named = |word: &str| group.name.contains(word) || case.name.contains(word);
        self.selection.as_ref().is_none_or(|words| words.split(',').any(is_named))
    }

    /// Returns the result of `work`, or notes a failure if it panics.
    fn attempt<T>(&mut self, what: &str, work: impl FnOnce() -> T) -> Option<T> {
        let result = catch_unwind(AssertUnwindSafe(work)).ok();
        if result.is_none() {
            self.failures.push(what.to_owned());
        }
        result
    }

    /// Replaces the previous input's disk, which holds all temporary directories. On a host that
    /// discards freed blocks at once, deleting their files one by one would take most of the time.
    fn new_disk(&self) -> Disk {
        fs::remove_dir_all(&self.dir).unwrap();
        fs::create_dir(&self.dir).unwrap();
        Disk::with_size("ext4", &self.dir.join(MOUNT_POINT), DISK_BYTES)
    }

    /// Runs the selected cases of `group` on new daemons that have `input`.
    fn measure_input(&mut self, group: &Group, input: &Input, scale: u64) {
        let is_wanted = |case: &&Case| case.accepts(input) && self.is_selected(group, case);
        let cases: Vec<&Case> = group.cases.iter().filter(is_wanted).collect();
        if cases.is_empty() {
            return;
        }

        let (started, title) = (Instant::now(), format!("{} with {input}", group.name));
        let _disk = self.new_disk();
        let Some(lab) = self.attempt(&title, || Lab::start(group, input)) else { return };
        for case in cases {
            for comparison in case.comparisons() {
                let name = format!("{}, {input}", case.name);
                let (own, baseline) = self.sample(&lab, case, &comparison, &name);

                for ((interface, _), samples) in comparison.interfaces.iter().zip(own) {
                    let name = format!("{name} ({interface})");
                    print(&name, &samples, &comparison.baseline_name, &baseline);
                    let cell = json!({
                        "name": case.name, "interface": interface, "scale": scale,
                        "count": input.count, "unit": input.unit,
                    });
                    Figure::lower("", &name, if case.cpu { "ms of CPU time" } else { "ms" })
                        .shoal(&samples)
                        .peer(&comparison.baseline_name, &baseline)
                        .json("case", &cell.to_string())
                        .record();
                }
            }
        }
        self.attempt(&title, || drop(lab));
        println!("{title} took {:.0?}\n", started.elapsed());
    }

    /// Returns interleaved samples of each interface and of the baseline. A side that fails has
    /// none.
    fn sample(
        &mut self,
        lab: &Lab,
        case: &Case,
        comparison: &Comparison,
        name: &str,
    ) -> (Vec<Vec<f64>>, Vec<f64>) {
        let mut sides = Vec::new();
        for (interface, steps) in &comparison.interfaces {
            sides.push((*interface, steps, Some(Vec::new())));
        }
        let can_compare = lab.has_docker() || !comparison.baseline.needs_dockerd();
        sides.push(("baseline", &comparison.baseline, can_compare.then(Vec::new)));

        let started = Instant::now();
        for _ in 0..self.samples {
            for (side, steps, samples) in &mut sides {
                let Some(taken) = samples else { continue };
                match self.attempt(&format!("{name} ({side})"), || lab.time(steps, case.cpu)) {
                    Some(millis) => taken.push(millis),
                    None => *samples = None,
                }
            }
            if self.selection.is_none() && started.elapsed() > SAMPLING_TIMEOUT {
                break;
            }
        }

        let mut own: Vec<_> = sides.into_iter().map(|side| side.2.unwrap_or_default()).collect();
        let baseline = own.pop().unwrap();
        (own, baseline)
    }
}

fn print(name: &str, own: &[f64], baseline_name: &str, baseline: &[f64]) {
    let [own, baseline] = [own, baseline].map(|samples| percentile(samples, 50));
    println!("{name:70} {own:7.1} ms, {:6.2} times {baseline_name}", own / baseline);
}
