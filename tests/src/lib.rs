//! Integration test harness. Runs real agents, each with its own network namespace and directories.
//! All resources are cleaned up when a test finishes, even if it panics.

#![allow(missing_docs, clippy::unwrap_used, clippy::print_stdout, clippy::print_stderr)] // tests

mod agent;
pub mod bench_stats;
pub mod builder;
mod busybox;
mod cdi;
pub mod cgroup;
pub mod client;
pub mod connectivity;
mod disk;
mod host;
mod host_mount;
pub mod linearizability;
mod managers;
pub mod register_client;
mod registry;
pub mod sim;
mod socket_relay;
mod wait;

pub use agent::{Agent, Output, firewall};
pub use busybox::busybox_root;
pub use cdi::CdiFile;
pub use disk::Disk;
pub use host::{Host, Switch};
pub use host_mount::Mounted;
pub use managers::{Listed, Managers};
pub use registry::Registry;
pub use socket_relay::Relay;
pub use wait::{patience, until};

use std::path::PathBuf;
use std::sync::{Mutex, MutexGuard, PoisonError};

/// Returns true and prints the reason if privileged tests cannot run here. Panics instead if
/// `SHOAL_REQUIRE_PRIVILEGED` is set.
#[must_use]
pub fn skip() -> bool {
    let root = std::fs::read_to_string("/proc/self/status").unwrap_or_default();
    let is_root = root.lines().any(|line| line.starts_with("Uid:\t0\t"));
    let lack = if !is_root {
        Some("root".to_owned())
    } else {
        [binary("agent"), binary("ctl"), hello_tar()]
            .into_iter()
            .find(|path| !path.exists())
            .map(|path| format!("{} (run them with \"make test\")", path.display()))
    };
    let Some(lack) = lack else { return false };
    assert!(std::env::var_os("SHOAL_REQUIRE_PRIVILEGED").is_none(), "the tests require {lack}");
    eprintln!("SKIPPED: the tests require {lack}");
    true
}

/// Returns true if any of the given images from examples/images has not been built. Panics instead
/// if `SHOAL_REQUIRE_PRIVILEGED` is set.
#[must_use]
pub fn lacks_packed<'a>(images: impl IntoIterator<Item = &'a str>) -> bool {
    let mut paths = images.into_iter().map(|image| for_containers(&format!("{image}.tar")));
    let Some(lack) = paths.find(|path| !path.exists()) else { return false };
    let lack = format!("the test requires {} (run it with \"make test\")", lack.display());
    assert!(std::env::var_os("SHOAL_REQUIRE_PRIVILEGED").is_none(), "{lack}");
    eprintln!("SKIPPED: {lack}");
    true
}

/// Acquires the lock that serializes the tests in one binary. Two cores can only run one cluster at
/// a time.
pub fn turn() -> MutexGuard<'static, ()> {
    static TURN: Mutex<()> = Mutex::new(());
    TURN.lock().unwrap_or_else(PoisonError::into_inner)
}

fn project() -> PathBuf {
    PathBuf::from(env!("CARGO_MANIFEST_DIR")).parent().unwrap().to_owned()
}

/// Returns the path of a built binary. Benchmarks set `SHOAL_PROFILE` to `release`.
#[must_use]
pub fn binary(name: &str) -> PathBuf {
    let profile = std::env::var("SHOAL_PROFILE").unwrap_or_else(|_| "debug".to_owned());
    project().join("target").join(profile).join(name)
}

#[must_use]
pub fn hello_tar() -> PathBuf {
    for_containers("hello.tar")
}

/// Returns the path of a test image or helper binary built by scripts/test.sh.
#[must_use]
pub fn for_containers(name: &str) -> PathBuf {
    project().join("target/test-images").join(name)
}

#[must_use]
pub fn example(name: &str) -> PathBuf {
    project().join("examples").join(name)
}
