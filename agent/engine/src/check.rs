//! Checks the host (docs/internals/host.md#findings).
//!
//! Detecting missing features is cheap, and runs in the background. The other checks start processes and
//! containers, and run only on request.

mod connection;
mod features;
mod next_kernel;

use std::path::Path;
use std::process::Stdio;
use std::time::{Duration, Instant};

use futures_util::future::BoxFuture;
use shoal_proto::advice;
use shoal_proto::v1::{Finding, HostCheck, RemedyKind};
use shoal_spawn::sync::Modify as _;

use crate::node::{Node, disk};
use crate::standalone::StandaloneContainers;
pub use connection::{start_failure, without_node as connection_without_node};
pub use features::{is_in_user_namespace, mirror_capability, missing_privilege};

const REFRESH_INTERVAL: Duration = Duration::from_secs(300);
/// How long `timedatectl` may take.
const CLOCK_TIMEOUT: Duration = Duration::from_secs(3);
/// How long to wait for a session, which is briefly missing after a leader change.
const SESSION_TIMEOUT: Duration = Duration::from_secs(3);

/// Starts to detect missing features and to copy the findings to the node's warnings.
pub fn spawn_monitor(node: Node) {
    shoal_spawn::task(next_kernel::watch(node.clone()));
    shoal_spawn::task(async move {
        loop {
            refresh().await;
            // Most hosts never need DRBD, so only a requested check shows this finding.
            features::mirrors().await;
            tokio::time::sleep(REFRESH_INTERVAL).await;
        }
    });
    shoal_spawn::task(shoal_findings::follow(move |findings| {
        node.warnings.modify(|warnings| warnings.findings = findings);
    }));
}

async fn refresh() {
    shoal_findings::set("features", features::run().await);
    shoal_findings::expire_events(Instant::now());
}

/// Runs the checks that need no containers and no network engine. `dir` is on the filesystem of the
/// data directory.
pub fn host(dir: &Path) -> BoxFuture<'_, Vec<Finding>> {
    Box::pin(async move {
        let ((), clock, mirrors) = tokio::join!(refresh(), clock(), features::mirrors());
        let requested = [clock, mirrors].into_iter().flatten();
        shoal_findings::current()
            .into_iter()
            .chain(requested)
            .chain(disk::check_space(dir))
            .collect()
    })
}

/// Runs all checks on a running node.
pub(crate) async fn node(standalone: &StandaloneContainers) -> Vec<Finding> {
    let node = standalone.node();
    let mut findings = connection::on_node(standalone).await;
    next_kernel::refresh(node).await;
    findings.extend(host(&node.data_dir).await);
    if node.leader_client.leader(SESSION_TIMEOUT).await.is_none() {
        findings.push(HostCheck::Agent.error(
            "the node has no session with a manager",
            "run \"ctl status\" on a manager, and read the cause with \"journalctl -u shoal\"",
        ));
    }
    // These problems reach the managers by other means.
    let warnings = node.warnings.borrow().clone();
    if !warnings.ingress.is_empty() {
        findings.push(HostCheck::Network.error(
            format!("cannot serve HTTP routes: {}", warnings.ingress),
            "free the ports, or change them with \"ctl ingress update\"",
        ));
    }
    let encryption = node.network.encryption().borrow().clone().unwrap_or_default();
    if !encryption.error.is_empty() {
        findings.push(HostCheck::Network.error(
            format!("cannot encrypt the traffic to other nodes: {}", encryption.error),
            "make WireGuard and its UDP port available; the agent retries by itself",
        ));
    }
    if !warnings.unreachable_node_ids.is_empty() {
        let problem = "containers cannot reach some of the other nodes";
        let fix = advice!("run \"{check}\"", check = RemedyKind::CheckPaths.of(""));
        findings.push(HostCheck::Network.warning(problem, fix));
    }
    shoal_findings::sort(&mut findings);
    findings
}

/// Reports a clock that no NTP client keeps synchronized. That is unknown without systemd.
async fn clock() -> Option<Finding> {
    let mut command = tokio::process::Command::new("timedatectl");
    command.args(["show", "--property=NTPSynchronized"]).stdin(Stdio::null()).kill_on_drop(true);
    let output = tokio::time::timeout(CLOCK_TIMEOUT, command.output()).await.ok()?.ok()?;
    output.stdout.starts_with(b"NTPSynchronized=no").then(|| {
        HostCheck::Clock.note(
            "the clock is not synchronized; certificates and schedules depend on it",
            "install chrony or systemd-timesyncd, and run \"timedatectl set-ntp true\"",
        )
    })
}
