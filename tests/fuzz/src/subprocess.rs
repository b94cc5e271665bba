//! Runs a test in a subprocess, so that aborts are detected and allocations are counted for that
//! test only.

use std::alloc::System;
use std::path::PathBuf;
use std::process::Command;
use std::sync::{Mutex, Once, PoisonError};
use std::time::{Duration, Instant};

use cap::Cap;
use rustix::time::{ClockId, clock_gettime};

/// Counting allocator. An allocation above the limit fails and aborts the process.
#[global_allocator]
static ALLOCATOR: Cap<System> = Cap::new(System, usize::MAX);

/// CPU time limit for one unit of work. Other tests on the machine do not count against it.
const CPU_LIMIT: Duration = Duration::from_secs(30);
/// Wall-clock limit for one unit of work, which ends work that is blocked.
const TIMEOUT: Duration = Duration::from_secs(300);
const SUBPROCESS_ENV: &str = "SHOAL_FUZZ_ALONE";

/// Identifies a test so that it can be re-executed. See [`test!`].
#[derive(Debug, Clone, Copy)]
pub struct Test {
    /// Package name.
    pub package: &'static str,
    /// Module path.
    pub module: &'static str,
    /// Test function name.
    pub name: &'static str,
}

/// Builds a [`Test`] for the enclosing test. Call it directly in the test function.
#[macro_export]
macro_rules! test {
    () => {{
        fn marker() {}
        let path = std::any::type_name_of_val(&marker);
        let name = path.rsplit("::").nth(1).expect("the marker is inside a function");
        $crate::Test { package: env!("CARGO_PKG_NAME"), module: module_path!(), name }
    }};
}

/// Re-executes the calling test in a subprocess, runs `work` there, and returns whether it
/// succeeded. Output is not captured.
///
/// # Panics
///
/// Panics if the subprocess cannot be started.
pub fn run_isolated(test: Test, work: impl FnOnce()) -> bool {
    if std::env::var_os(SUBPROCESS_ENV).is_some() {
        work();
        // Only the parent process runs the rest of the test.
        std::process::exit(0);
    }
    let module = test.module.split_once("::").map_or("", |(_, module)| module);
    let path =
        if module.is_empty() { test.name.to_owned() } else { format!("{module}::{}", test.name) };
    let program = std::env::current_exe().expect("test binary path should be available");
    let status = Command::new(program)
        .args([&path, "--exact", "--nocapture", "--test-threads=1"])
        .env(SUBPROCESS_ENV, "1")
        .status();
    status.expect("test subprocess should start").success()
}

/// Runs `work` with a budget of `memory` additional bytes and a time limit. Exceeding either aborts
/// the process, so call this inside [`run_isolated`].
pub fn with_limits<T>(memory: usize, work: impl FnOnce() -> T) -> T {
    /// Wall-clock and CPU time at the start of the current work.
    static BEGAN: Mutex<Option<(Instant, Duration)>> = Mutex::new(None);
    static WATCHDOG: Once = Once::new();
    let began = || BEGAN.lock().unwrap_or_else(PoisonError::into_inner);
    WATCHDOG.call_once(|| {
        std::thread::spawn(move || {
            loop {
                std::thread::sleep(Duration::from_millis(100));
                let Some((wall, cpu)) = *began() else { continue };
                let (wall, cpu) = (wall.elapsed(), cpu_time().saturating_sub(cpu));
                if cpu > CPU_LIMIT || wall > TIMEOUT {
                    eprintln!("timed out after {wall:.0?}, with {cpu:.0?} of CPU time");
                    std::process::abort();
                }
            }
        });
    });
    *began() = Some((Instant::now(), cpu_time()));
    // Neither call can fail, because both limits exceed current usage.
    let _ = ALLOCATOR.set_limit(ALLOCATOR.allocated() + memory);
    let result = work();
    let _ = ALLOCATOR.set_limit(usize::MAX);
    *began() = None;
    result
}

fn cpu_time() -> Duration {
    Duration::try_from(clock_gettime(ClockId::ProcessCPUTime)).unwrap_or_default()
}

/// Returns the `fuzz` directory under Cargo's target directory.
pub(crate) fn scratch() -> PathBuf {
    // target/PROFILE/deps/PROGRAM
    let program = std::env::current_exe().unwrap_or_default();
    program.ancestors().nth(3).map_or_else(std::env::temp_dir, PathBuf::from).join("fuzz")
}
