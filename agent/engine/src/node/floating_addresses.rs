//! Passes the cluster's floating addresses to their keeper, and reports whether this node can serve
//! them. Without addresses, there is no process and no timer.

use std::net::Ipv4Addr;
use std::path::Path;
use std::time::Duration;

use shoal_network::AddressKeeper;
use shoal_proto::v1::{AddressAssignment, AddressReport, AddressState};
use shoal_runtime::Runtime;
use shoal_spawn::sync::Modify as _;
use tokio::sync::watch;
use tokio::time::{sleep, timeout};

use super::Node;

/// Directory of the keeper within the run directory.
const KEEPER_DIR: &str = "addresses";
const REPORT_INTERVAL: Duration = Duration::from_millis(250);
const RETRY_INTERVAL: Duration = Duration::from_secs(10);
const PROXY_CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// Time after which an ingress proxy that does not respond makes the addresses move.
const PROXY_TIMEOUT: Duration = Duration::from_secs(3);

/// The floating addresses of the cluster, as this node sees them.
#[derive(Default)]
pub struct FloatingAddresses {
    /// `None` until a manager has sent them. They are not saved, because they may have moved.
    assignments: watch::Sender<Option<Vec<AddressAssignment>>>,
    reports: watch::Sender<Vec<AddressReport>>,
    is_proxy_hung: watch::Sender<bool>,
}

impl FloatingAddresses {
    /// Subscribes to the reports for the managers.
    #[must_use]
    pub fn reports(&self) -> watch::Receiver<Vec<AddressReport>> {
        self.reports.subscribe()
    }

    /// Releases the addresses that a stopped agent has left on the host.
    pub async fn release_all(runtime: &Runtime, run_dir: &Path) {
        if let Ok(mut keeper) = open_keeper(runtime, run_dir).await {
            keeper.release_all().await;
        }
    }

    pub(crate) fn assign(&self, new: Vec<AddressAssignment>) {
        self.assignments.modify_if(|known| known.replace(new) != *known);
    }
}

async fn open_keeper(runtime: &Runtime, run_dir: &Path) -> std::io::Result<AddressKeeper> {
    AddressKeeper::open(runtime.binary_path(), run_dir.join(KEEPER_DIR)).await
}

/// Applies the assignments and updates the reports. Never returns.
pub(super) async fn monitor(node: &Node) {
    tokio::join!(supervise(node), check_proxy(node));
}

async fn supervise(node: &Node) {
    let mut keeper = loop {
        match open_keeper(&node.runtime, &node.run_dir).await {
            Ok(keeper) => break keeper,
            Err(error) => tracing::warn!(%error, "cannot supervise floating addresses; retrying"),
        }
        sleep(RETRY_INTERVAL).await;
    };

    let mut assignments = node.addresses.assignments.subscribe();
    loop {
        let current = assignments.borrow_and_update().clone();
        let is_in_use = current.as_ref().is_some_and(|all| !all.is_empty());
        if let Some(current) = current {
            let new = apply(node, &mut keeper, current).await;
            node.addresses.reports.modify_if(|known| std::mem::replace(known, new) != *known);
        }
        tokio::select! {
            _ = assignments.changed() => {}
            () = sleep(REPORT_INTERVAL), if is_in_use => {}
        }
    }
}

async fn apply(
    node: &Node,
    keeper: &mut AddressKeeper,
    all: Vec<AddressAssignment>,
) -> Vec<AddressReport> {
    let unavailable = |assignment: &AddressAssignment, error: String| AddressReport {
        address: assignment.address.clone(),
        state: AddressState::Unavailable.into(),
        error,
        ..AddressReport::default()
    };

    // The managers know the subnets of all other networks.
    let subnet = node.fabric.network().subnet;
    let (local, usable): (Vec<_>, Vec<_>) = all.into_iter().partition(|assignment| {
        assignment.address.parse::<Ipv4Addr>().is_ok_and(|ip| subnet.contains(&ip))
    });

    let mut reports =
        keeper.apply(&node.id.to_string(), usable.clone()).await.unwrap_or_else(|error| {
            usable
                .iter()
                .map(|assignment| {
                    unavailable(assignment, format!("shoal-address has failed: {error}"))
                })
                .collect()
        });
    reports.extend(local.iter().map(|assignment| {
        unavailable(assignment, format!("it is in the container subnet {subnet}"))
    }));
    for report in &mut reports {
        report.proxy_unresponsive = *node.addresses.is_proxy_hung.borrow();
    }
    reports
}

async fn check_proxy(node: &Node) {
    let mut reports = node.addresses.reports();
    while reports.wait_for(|all| !all.is_empty()).await.is_ok() {
        let is_hung = timeout(PROXY_TIMEOUT, node.ingress.stats()).await.is_err();
        node.addresses.is_proxy_hung.send_replace(is_hung);
        sleep(PROXY_CHECK_INTERVAL).await;
    }
}
