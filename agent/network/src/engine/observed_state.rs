//! Feeds the observed state of the host and its peers into the engine.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, Ipv4Addr};

use super::Engine;
use crate::engine::reachability::path_mtu::OverlayPaths;
use crate::kernel::link;
use crate::model::firewall::HostState;

impl Engine {
    /// Updates the observed state and, if it changed, reapplies the last desired state. Returns
    /// whether it changed.
    pub(super) async fn update_observed(&self, update: impl FnOnce(&mut HostState)) -> bool {
        let mut applied = self.shared.applied.lock().await;
        let before = applied.host.clone();
        update(&mut applied.host);
        if applied.host == before {
            return false;
        }
        if let Some(desired) = applied.desired.clone()
            && let Err(error) = self.reconcile(applied, desired).await
        {
            tracing::error!(%error, "cannot update the network after a change in host or peer state");
        }
        true
    }

    /// Replaces the set of unreachable nodes. They get no new connections, and their existing flows
    /// are deleted.
    pub(crate) async fn set_unreachable(&self, nodes: BTreeSet<Ipv4Addr>) {
        let applied = self.shared.applied.lock().await;
        let lost = &nodes - &applied.host.unreachable;
        let containers = applied.overlay.containers_on(&lost);
        drop(applied);

        self.update_observed(|host| host.unreachable = nodes).await;
        if !containers.is_empty() {
            self.shared.flows.mark_unreachable(&containers);
        }
    }

    /// Replaces the reduced path MTUs, keyed by node address.
    pub(crate) async fn set_path_mtus(&self, path_mtus: BTreeMap<Ipv4Addr, u32>) {
        self.update_observed(|host| host.path_mtus = path_mtus).await;
    }

    /// Returns the overlay paths to other nodes, or `None` if there is no overlay.
    pub(crate) async fn overlay_paths(&self) -> Option<OverlayPaths> {
        let applied = self.shared.applied.lock().await;
        let (local_addr, marks) = applied.overlay.peer_marks()?;
        let private_addr = applied.host.private_addr;
        drop(applied);
        let device = link::index(&self.shared.names.overlay()).ok()?;
        Some(OverlayPaths {
            local_addr: private_addr.unwrap_or(local_addr),
            device,
            marks,
            mtu: self.overlay_mtu(local_addr).await.ok()?,
        })
    }

    /// Replaces the set of containers that may not open new connections. Returns whether it
    /// changed.
    pub(crate) async fn set_throttled(&self, throttled: BTreeSet<IpAddr>) -> bool {
        self.update_observed(|host| host.throttled = throttled).await
    }

    /// Returns the number of conntrack entries per container address.
    pub(crate) async fn flow_counts(&self) -> BTreeMap<IpAddr, usize> {
        let flows = self.shared.flows.clone();
        let counts = shoal_spawn::blocking(move || flows.count_by_container()).await;
        counts.map_err(std::io::Error::other).flatten().unwrap_or_else(|error| {
            tracing::warn!(%error, "cannot count conntrack entries");
            BTreeMap::new()
        })
    }

    /// Evicts up to `count` conntrack entries of the throttled containers.
    pub(crate) async fn evict_flows(&self, count: usize) {
        let throttled = self.shared.applied.lock().await.host.throttled.clone();
        if count == 0 || throttled.is_empty() {
            return;
        }
        let flows = self.shared.flows.clone();
        let evicted = shoal_spawn::blocking(move || flows.evict(&throttled, count)).await;
        if let Err(error) = evicted.map_err(std::io::Error::other).flatten() {
            tracing::warn!(%error, "cannot evict conntrack entries of throttled containers");
        }
    }
}
