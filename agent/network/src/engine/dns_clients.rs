//! Tells the DNS server where to read each container's routes.

use std::net::IpAddr;
use std::path::Path;

use ipnet::Ipv4Net;

use super::{AttachRequest, Engine};
use crate::proxy::dns::client_routes::ClientRoutes;

impl Engine {
    /// Registers the main process of an attached container, so that its DNS queries cannot bypass a
    /// gateway container. Call this before its command starts, and when its networks change.
    pub async fn register_dns_client(&self, pid: u32, requests: &[AttachRequest]) {
        if requests.is_empty() {
            return;
        }
        let mut routes = ClientRoutes { pid, is_router: false, gateways: Vec::new() };
        let mut sources: Vec<IpAddr> = Vec::new();
        for AttachRequest { network, address, settings, .. } in requests {
            routes.is_router |= settings.is_router;
            routes.gateways.push(Ipv4Net::new_assert(network.gateway, network.subnet.prefix_len()));
            if network.lan.is_some() {
                let lease = self.with_dns_leases(|leases| leases.lease(*address));
                sources.extend(lease.map(IpAddr::V4));
            } else {
                sources.extend(network.dual_stack(*address));
            }
        }
        let mut saved = self.shared.client_routes.lock().await;
        let mut all = saved.get().clone();
        all.retain(|_, client| Path::new("/proc").join(client.pid.to_string()).exists());
        for source in sources {
            all.insert(source, routes.clone());
        }
        saved.set(all.clone());
        let acknowledgement = self.shared.proxy.lock().await.set_client_routes(all);
        drop(saved);
        acknowledgement.received().await;
    }
}
