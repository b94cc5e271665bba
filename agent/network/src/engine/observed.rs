//! Feeds the observed state of the host and its peers into the engine.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, Ipv4Addr};

use super::Engine;
use crate::engine::reachability::path_mtu::Ways;
use crate::kernel::link;
use crate::model::firewall::Host;

impl Engine {
    /// Updates the observed state and, if it changed, reapplies the last desired state. Returns
    /// whether it changed.
    pub(super) async fn note(&self, note: impl FnOnce(&mut Host)) -> bool {
        let mut applied = self.shared.applied.lock().await;
        let before = applied.host.clone();
        note(&mut applied.host);
        if applied.host == before {
            return false;
        }
        if let Some(desired) = applied.desired.clone()
            && let Err(error) = self.bring_about(applied, desired).await
        {
            tracing::error!(%error, "cannot update the network after a change in host or peer state");
        }
        true
    }

    /// Replaces the set of unreachable nodes. They get no new connections, and their existing flows
    /// are deleted.
    pub(crate) async fn lose(&self, nodes: BTreeSet<Ipv4Addr>) {
        let containers = self.shared.applied.lock().await.overlay.on(&nodes);
        self.note(|host| host.gone = nodes).await;
        self.shared.flows.give_up(&containers);
    }

    /// Replaces the reduced path MTUs, keyed by node address.
    pub(crate) async fn narrow(&self, narrow: BTreeMap<Ipv4Addr, u32>) {
        self.note(|host| host.narrow = narrow).await;
    }

    /// Returns the overlay paths to other nodes, or `None` if there is no overlay or the advertised
    /// address is not on a local interface.
    pub(crate) async fn ways(&self) -> Option<Ways> {
        let (own, marks) = self.shared.applied.lock().await.overlay.ways()?;
        link::device_of(own).ok()??;
        let device = link::index(&self.shared.names.overlay()).ok()?;
        Some(Ways { own, device, marks, mtu: self.overlay_mtu(own).await.ok()? })
    }

    /// Replaces the set of containers that may not open new connections. Returns whether it
    /// changed.
    pub(crate) async fn bound(&self, crowding: BTreeSet<IpAddr>) -> bool {
        self.note(|host| host.crowding = crowding).await
    }

    /// Returns the number of conntrack entries per container address.
    pub(crate) async fn holders(&self) -> BTreeMap<IpAddr, usize> {
        let flows = self.shared.flows.clone();
        let holders = tokio::task::spawn_blocking(move || flows.holders()).await;
        holders.map_err(std::io::Error::other).flatten().unwrap_or_else(|error| {
            tracing::warn!(%error, "cannot count conntrack entries");
            BTreeMap::new()
        })
    }

    /// Evicts up to `count` conntrack entries of the throttled containers.
    pub(crate) async fn relieve(&self, count: usize) {
        let crowding = self.shared.applied.lock().await.host.crowding.clone();
        if count == 0 || crowding.is_empty() {
            return;
        }
        let flows = self.shared.flows.clone();
        let relieved = tokio::task::spawn_blocking(move || flows.relieve(&crowding, count)).await;
        if let Err(error) = relieved.map_err(std::io::Error::other).flatten() {
            tracing::warn!(%error, "cannot evict conntrack entries of throttled containers");
        }
    }
}
