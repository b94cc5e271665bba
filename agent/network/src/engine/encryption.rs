//! Connects the overlay to the WireGuard tunnel, and reports the state of encryption.

use std::collections::BTreeMap;
use std::net::Ipv4Addr;
use std::sync::atomic::Ordering;
use std::time::SystemTime;

use shoal_proto::v1::NodeEncryption;
use shoal_spawn::sync::Modify as _;
use tokio::sync::watch;
use tokio::time::Instant;

use super::{Applied, Engine, Shared};
use crate::error::NetworkError;
use crate::model::desired::Desired;
use crate::overlay::{self, Underlay};

impl Engine {
    /// Subscribes to the node's encryption state. It is `None` until the cluster's setting is known.
    #[must_use]
    pub fn encryption(&self) -> watch::Receiver<Option<NodeEncryption>> {
        self.shared.encryption.subscribe()
    }

    /// Returns the time of the last WireGuard handshake by node address, or `None` if traffic is
    /// not encrypted.
    pub async fn handshakes(&self) -> Option<BTreeMap<Ipv4Addr, SystemTime>> {
        let applied = self.shared.applied.lock().await;
        self.shared.is_encrypted.load(Ordering::Relaxed).then(|| applied.tunnel.handshakes())
    }

    /// Applies the tunnel and selects the underlay. Returns the tunnel's error, if any, which
    /// affects only traffic between nodes and never causes a fallback to plaintext.
    pub(super) async fn apply_encryption(
        &self,
        applied: &mut Applied,
        desired: &Desired,
    ) -> Result<Option<NetworkError>, NetworkError> {
        let Shared { netlink, names, is_encrypted, peers, .. } = &*self.shared;
        let host_mtu = match &desired.overlay {
            Some(overlay) => self.host_mtu(overlay.local_addr).await?,
            None => 0,
        };
        let mtu = overlay::mtu(host_mtu, true) + overlay::OVERHEAD;
        let error = applied.tunnel.apply(desired, mtu).await.err();
        let underlay = match desired.is_encrypted() {
            true => Underlay::Tunnel(applied.tunnel.netlink()),
            false => Underlay::Host,
        };
        applied.overlay.set_underlay(netlink, &names.overlay(), underlay).await?;
        if is_encrypted.swap(desired.is_encrypted(), Ordering::Relaxed) != desired.is_encrypted() {
            // Probe the path MTUs again.
            peers.modify(|_| {});
        }
        Ok(error)
    }

    /// Publishes the tunnel's status, once the engine has applied everything that it claims.
    pub(super) fn report_encryption(&self, applied: &Applied) {
        let wanted = applied.desired.as_ref().and_then(|desired| desired.encryption.as_ref());
        let status = applied.tunnel.status();
        if status.map(NodeEncryption::mode) == wanted.map(|wanted| wanted.mode)
            && self.shared.encryption.borrow().as_ref() != status
        {
            self.shared.encryption.send_replace(status.cloned());
        }
    }

    /// Checks the tunnel, and schedules an immediate retry of the desired state if it has failed.
    pub(super) async fn check_tunnel(&self) {
        let mut applied = self.shared.applied.lock().await;
        if let Err(error) = applied.tunnel.check().await {
            tracing::warn!(%error, "the WireGuard tunnel has failed; restoring it");
            applied.next_retry = Some(Instant::now());
        }
        if self.shared.is_encrypted.load(Ordering::Relaxed) {
            applied.tunnel.tune(&self.shared.names.overlay());
        }
        self.report_encryption(&applied);
    }
}
