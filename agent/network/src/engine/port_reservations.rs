//! Reserves host ports for the agent, and claims and releases them for containers.

use std::collections::BTreeSet;

use super::Engine;
use crate::error::NetworkError;
use crate::model::desired::PublishedPort;
use crate::model::port_holders::PortHolder;

impl Engine {
    /// Keeps one of the agent's own ports from being published, whether or not it is bound. Call
    /// this before the first [`Self::apply`].
    pub async fn reserve_port(&self, purpose: &str, port: &PublishedPort) {
        self.shared.proxy.lock().await.reserve(purpose, port);
    }

    /// Claims host-mode ports for the container `owner` until [`Self::release_ports`], and checks
    /// that ingress ports can be opened.
    ///
    /// # Errors
    ///
    /// Returns an error that names the holder if a port is in use. Earlier claims are kept.
    pub async fn claim_ports(
        &self,
        owner: &str,
        holder: &PortHolder,
        ports: &[PublishedPort],
    ) -> Result<(), NetworkError> {
        self.shared.proxy.lock().await.claim(owner, holder, ports)
    }

    /// Returns the host ports used by containers' masqueraded UDP flows. Publishing such a port
    /// would intercept their replies. Returns an empty set if conntrack cannot be read.
    pub async fn udp_source_ports(&self) -> BTreeSet<u16> {
        let ports = shoal_spawn::blocking(crate::conntrack_cleanup::udp_source_ports).await;
        ports.ok().and_then(Result::ok).unwrap_or_default()
    }

    /// Releases the ports claimed by `owner`. Ports in the desired state stay open.
    pub async fn release_ports(&self, owner: &str) {
        let mut proxy = self.shared.proxy.lock().await;
        let (has_closed, acknowledgement) = proxy.release(owner);
        let idle = proxy.idle_ports();
        drop(proxy);
        acknowledgement.received().await;
        if !has_closed {
            return;
        }
        // Stop rejecting connections to the ports, which another process may now bind.
        let has_reconciled = self.update_observed(|host| host.idle_ports = idle).await;
        if !has_reconciled {
            // Another service may be waiting for a released port.
            self.retry_ports(|_| true).await;
        }
    }
}
