//! What the engine finds of its host and of other nodes, beside what it is told to bring about.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, Ipv4Addr};

use super::Engine;
use crate::engine::reachability::path_mtu::Ways;
use crate::kernel::link;
use crate::model::firewall::Host;

impl Engine {
    /// Brings the last state about once more, by what is known now. Whether that is anything else than before.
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
            tracing::error!(%error, "the network does not follow what was found");
        }
        true
    }

    /// These nodes' hosts do not answer, and all others do: no new connection goes there, and those that are open there
    /// are over.
    pub(crate) async fn lose(&self, nodes: BTreeSet<Ipv4Addr>) {
        let containers = self.shared.applied.lock().await.overlay.on(&nodes);
        self.note(|host| host.gone = nodes).await;
        self.shared.flows.give_up(&containers);
    }

    /// No larger packets than these get to these nodes.
    pub(crate) async fn narrow(&self, narrow: BTreeMap<Ipv4Addr, u32>) {
        self.note(|host| host.narrow = narrow).await;
    }

    /// The ways to other nodes; none when there are none, or when they are not answered at this host's own address.
    pub(crate) async fn ways(&self) -> Option<Ways> {
        let (own, marks) = self.shared.applied.lock().await.overlay.ways()?;
        link::device_of(own).ok()??;
        let device = link::index(&self.shared.names.overlay()).ok()?;
        Some(Ways { own, device, marks, mtu: self.overlay_mtu(own).await.ok()? })
    }

    /// These containers, and no others, get no new connections.
    pub(crate) async fn bound(&self, crowding: BTreeSet<IpAddr>) -> bool {
        self.note(|host| host.crowding = crowding).await
    }

    /// How many connections each container has.
    pub(crate) async fn holders(&self) -> BTreeMap<IpAddr, usize> {
        let flows = self.shared.flows.clone();
        let holders = tokio::task::spawn_blocking(move || flows.holders()).await;
        holders.map_err(std::io::Error::other).flatten().unwrap_or_else(|error| {
            tracing::warn!(%error, "connections can't be counted");
            BTreeMap::new()
        })
    }

    /// Ends so many connections of the containers that are bounded.
    pub(crate) async fn relieve(&self, count: usize) {
        let crowding = self.shared.applied.lock().await.host.crowding.clone();
        if count == 0 || crowding.is_empty() {
            return;
        }
        let flows = self.shared.flows.clone();
        let relieved = tokio::task::spawn_blocking(move || flows.relieve(&crowding, count)).await;
        if let Err(error) = relieved.map_err(std::io::Error::other).flatten() {
            tracing::warn!(%error, "connections of containers that have most of them stay");
        }
    }
}
