//! Integration test harness. Runs real agents, each with its own network namespace and directories.
//! All resources are cleaned up when a test finishes, even if it panics.

#![allow(missing_docs, clippy::unwrap_used, clippy::print_stdout, clippy::print_stderr)] // tests

mod agent;
pub mod api_client;
mod api_port;
pub mod backup_lab;
pub mod bench_docker;
pub mod bench_results;
pub mod bench_stats;
mod browser;
pub mod builder;
mod busybox;
mod cdi;
pub mod cgroup;
pub mod connectivity;
mod disk;
mod docker_cli;
mod dockerd;
mod git_server;
mod git_sources;
mod gitea;
mod host;
mod host_mount;
pub mod ingress_attack;
pub mod ingress_failover;
mod laptop;
pub mod linearizability;
pub mod linearizability_client;
mod managers;
pub mod migration_lab;
pub mod mirror_lab;
mod private_files;
mod receivers;
mod registry;
pub mod s3;
pub mod sim;
mod socket_relay;
mod sshd;
mod system;
mod teardown;
pub mod traffic_generator;
pub mod traffic_model;
mod tunnel;
mod wait;
pub mod wal_lab;

pub use agent::{Agent, Output, firewall};
pub use api_port::API_FLAGS;
pub use browser::BrowserLab;
pub use busybox::busybox_root;
pub use cdi::CdiFile;
pub use disk::Disk;
pub use docker_cli::{DockerCli, current_docker_client};
pub use dockerd::Dockerd;
pub use git_server::{GitFixture, GitRepository, GitServer};
pub use gitea::{Gitea, GiteaRepository};
pub use host::{BackgroundProcess, Host, Switch};
pub use host_mount::MountGuard;
pub use laptop::Laptop;
pub use managers::{ListedNode, TestCluster};
pub use receivers::{HttpReceiver, HttpRequest, Rsyslog};
pub use registry::Registry;
pub use socket_relay::Relay;
pub use sshd::Sshd;
pub use system::{System, SystemLab};
pub use teardown::remove_cgroup;
pub use wait::{timeout_multiplier, until, until_within};

use std::path::PathBuf;

use parking_lot::{Mutex, MutexGuard};
use shoal_prereq::{lacks, lacks_root};

/// Returns whether the test must be skipped because it cannot start agents; see [`lacks`].
#[must_use]
pub fn skip() -> bool {
    lacks_root() || [binary("agent"), binary("ctl"), hello_tar()].into_iter().any(lacks_file)
}

/// Returns whether the test must be skipped because an image from examples/images is missing.
#[must_use]
pub fn images_missing<'a>(images: impl IntoIterator<Item = &'a str>) -> bool {
    images.into_iter().map(|image| test_artifact(&format!("{image}.tar"))).any(lacks_file)
}

fn lacks_file(path: PathBuf) -> bool {
    lacks(&path.display().to_string(), path.exists())
}

/// Acquires the lock that serializes the tests in one binary. Two cores can only run one cluster at
/// a time.
pub fn serial_guard() -> MutexGuard<'static, ()> {
    static SERIAL_LOCK: Mutex<()> = Mutex::new(());
    SERIAL_LOCK.lock()
}

fn workspace_root() -> PathBuf {
    PathBuf::from(env!("CARGO_MANIFEST_DIR")).parent().unwrap().to_owned()
}

/// Returns the path of a built binary. Benchmarks set `SHOAL_PROFILE` to `release`.
#[must_use]
pub fn binary(name: &str) -> PathBuf {
    let profile = std::env::var("SHOAL_PROFILE").unwrap_or_else(|_| "debug".to_owned());
    workspace_root().join("target").join(profile).join(name)
}

#[must_use]
pub fn hello_tar() -> PathBuf {
    test_artifact("hello.tar")
}

/// Returns the path of a test image or helper binary built by scripts/test.sh.
#[must_use]
pub fn test_artifact(name: &str) -> PathBuf {
    workspace_root().join("target/test-images").join(name)
}

#[must_use]
pub fn example(name: &str) -> PathBuf {
    workspace_root().join("examples").join(name)
}
