//! A test in a process of its own: what it does to the process is seen, and whatever is allocated
//! there is its own.

use std::alloc::System;
use std::path::PathBuf;
use std::process::Command;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use cap::Cap;

/// Counts, and refuses what is above the limit; the process then ends.
#[global_allocator]
static MEMORY: Cap<System> = Cap::new(System, usize::MAX);

/// The longest that one piece of work may take, on a machine that has other things to do as well.
const PATIENCE: Duration = Duration::from_secs(30);
const ALONE: &str = "SHOAL_FUZZ_ALONE";

/// Names a test, so that it can be started again: see [`test!`].
#[derive(Debug, Clone, Copy)]
pub struct Test {
    /// Its crate.
    pub package: &'static str,
    /// The module that it is in.
    pub module: &'static str,
    /// Its function.
    pub name: &'static str,
}

/// The test that this stands in, by its function's name.
#[macro_export]
macro_rules! test {
    ($name:literal) => {
        $crate::Test { package: env!("CARGO_PKG_NAME"), module: module_path!(), name: $name }
    };
}

/// Starts the calling test again in a process of its own, does the work there, and says whether that
/// went well. What it prints is shown.
///
/// # Panics
///
/// When the test can't be started again.
pub fn alone(test: Test, work: impl FnOnce()) -> bool {
    if std::env::var_os(ALONE).is_some() {
        work();
        // The rest of the test is for the process that waits.
        std::process::exit(0);
    }
    let module = test.module.split_once("::").map_or("", |(_, module)| module);
    let path =
        if module.is_empty() { test.name.to_owned() } else { format!("{module}::{}", test.name) };
    let program = std::env::current_exe().expect("a test is a program");
    let status = Command::new(program)
        .args([&path, "--exact", "--nocapture", "--test-threads=1"])
        .env(ALONE, "1")
        .status();
    status.expect("a test can be started again").success()
}

/// Does some work with so much more memory than there is in use, and in a time that is not felt as a
/// hang. Whatever needs more ends the process. To be called in [`alone`].
pub fn limited<T>(memory: usize, work: impl FnOnce() -> T) -> T {
    /// When the work that is under way began, in milliseconds after `START` and never 0.
    static BEGAN: AtomicU64 = AtomicU64::new(0);
    static START: std::sync::OnceLock<Instant> = std::sync::OnceLock::new();
    let start = *START.get_or_init(|| {
        let start = Instant::now();
        std::thread::spawn(move || {
            loop {
                std::thread::sleep(Duration::from_millis(100));
                let began = Duration::from_millis(BEGAN.load(Ordering::Relaxed));
                if !began.is_zero() && start.elapsed() > began + PATIENCE {
                    eprintln!("it takes more than {} s", PATIENCE.as_secs());
                    std::process::abort();
                }
            }
        });
        start
    });
    BEGAN.store(start.elapsed().as_millis() as u64 + 1, Ordering::Relaxed);
    // Neither can fail: there is more than what is in use.
    let _ = MEMORY.set_limit(MEMORY.allocated() + memory);
    let result = work();
    let _ = MEMORY.set_limit(usize::MAX);
    BEGAN.store(0, Ordering::Relaxed);
    result
}

/// A folder that goes with the build.
pub(crate) fn scratch() -> PathBuf {
    // target/PROFILE/deps/PROGRAM
    let program = std::env::current_exe().unwrap_or_default();
    program.ancestors().nth(3).map_or_else(std::env::temp_dir, PathBuf::from).join("fuzz")
}
