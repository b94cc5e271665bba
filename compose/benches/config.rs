//! Benchmarks `ctl stack config` against `docker-compose config`, if installed. Inputs are
//! the first file of each corpus application and a 1 MB file.

// The benchmark runs processes and reads files, although the crate itself does no I/O.
#![allow(clippy::unwrap_used, clippy::print_stdout, clippy::disallowed_methods)]
#![allow(clippy::disallowed_types)]

#[path = "../tests/compose/archive.rs"]
mod archive;

#[path = "../../tests/src/bench_results.rs"]
#[allow(dead_code, unreachable_pub)] // Shared by all benchmarks.
mod bench_results;

use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};
use std::{env, fs};

use serde_json::Value;

use archive::{ROOT, files};

use crate::bench_results::Figure;

/// Times one run. Returns `None` if the program is not installed or rejects the file.
fn run(program: &Path, arguments: &[&str], file: &Path) -> Option<Duration> {
    let start = Instant::now();
    let status = Command::new(program)
        .args(arguments)
        .current_dir(file.parent()?)
        .stdout(Stdio::null())
        .stderr(Stdio::null())
        .status()
        .ok()?;
    status.success().then(|| start.elapsed())
}

/// Returns the fastest of `runs` runs, since background load only adds time.
fn best(program: &Path, arguments: &[&str], file: &Path, runs: usize) -> Option<Duration> {
    (0..runs).map(|_| run(program, arguments, file)).min().flatten()
}

fn compare(title: &str, ctl: &Path, files: &[PathBuf], runs: usize) {
    let (mut own, mut other, mut count) = (Duration::ZERO, Duration::ZERO, 0_u32);
    for file in files {
        let path = file.to_str().unwrap();
        let Some(first) = best(ctl, &["stack", "config", "-f", path], file, runs) else { continue };
        let second = best(Path::new("docker-compose"), &["-f", path, "config"], file, runs);
        let Some(second) = second else { continue };
        (own, other, count) = (own + first, other + second, count + 1);
    }
    if count == 0 {
        println!("{title}: docker-compose is not installed or rejected every file");
        return;
    }
    Figure::lower("", &format!("load and print {title}"), "ms")
        .shoal(&[own.as_secs_f64() * 1000.0 / f64::from(count)])
        .peer("Docker Compose", &[other.as_secs_f64() * 1000.0 / f64::from(count)])
        .note("Each Compose file counts with its fastest run, for both tools.")
        .record();
    let ratio = own.as_secs_f64() / other.as_secs_f64();
    println!("{title}: {count} files, ctl {own:.1?}, docker-compose {other:.1?}, ratio {ratio:.3}");
}

fn main() {
    let usual = Path::new(env!("CARGO_MANIFEST_DIR")).join("../target/release/ctl");
    let ctl = env::var_os("SHOAL_CTL").map_or(usual, PathBuf::from);
    let dir = env::temp_dir().join(format!("shoal-compose-bench-{}", std::process::id()));
    let all = files();
    let mut apps = Vec::new();
    for (path, content) in &all {
        let own = dir.join(path.strip_prefix(ROOT).unwrap().trim_start_matches('/'));
        fs::create_dir_all(own.parent().unwrap()).unwrap();
        fs::write(&own, content).unwrap();
        if path.starts_with(&format!("{ROOT}/apps/")) && path.ends_with("/case.json") {
            let case: Value = serde_json::from_slice(content).unwrap();
            let file = case["runs"][0]["files"][0].as_str().unwrap();
            apps.push(own.parent().unwrap().join(file));
        }
    }
    compare("a real application (mean)", &ctl, &apps, 2);
    let service = |n: usize| {
        format!(
            "  s{n}:\n    image: registry.example.com/shop/service:{n}\n    command: run --number {n}\n    \
             environment:\n      NUMBER: \"{n}\"\n      URL: http://s{n}:8080/\n    volumes: [\"data:/data\"]\n"
        )
    };
    let services: String = (0..5_800).map(service).collect();
    let large = dir.join("large.yml");
    fs::write(&large, format!("version: \"3\"\nservices:\n{services}volumes: {{data: }}\n"))
        .unwrap();
    compare("a 1 MB file", &ctl, &[large], 2);
    fs::remove_dir_all(&dir).unwrap();
}
