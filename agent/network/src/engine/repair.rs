//! Repairs external changes to the engine's rules and routes. Firewall restarts flush all rules,
//! and network managers delete routes that they did not create.

use std::collections::BTreeSet;
use std::fs;
use std::net::IpAddr;
use std::sync::atomic::Ordering;
use std::time::Duration;

use ipnet::IpNet;
use tokio::time::Instant;

use super::{Applied, Engine, Shared};
use crate::endpoint::{interface_state, veth};
use crate::error::NetworkError;
use crate::kernel::link;
use crate::model::desired::{Desired, Network};

/// Ratio of the pause after a route check to the check's duration. Limits the cost on hosts with
/// many routes.
const PAUSE_FACTOR: u32 = 100;
/// Maximum pause between route checks, which can be slow merely because the host is busy.
const MAX_CHECK_INTERVAL: Duration = Duration::from_secs(20);

impl Engine {
    /// Runs one repair pass over the tunnel, ports, routes and firewall rules.
    pub(crate) async fn repair(&self) {
        self.check_tunnel().await;
        self.retry_ports(|next| next <= Instant::now()).await;
        let mut applied = self.shared.applied.lock().await;
        let begin = Instant::now();
        if applied.next_check.is_none_or(|next| next <= begin) {
            self.repair_routes(&mut applied).await;
            let rest = (begin.elapsed() * PAUSE_FACTOR).min(MAX_CHECK_INTERVAL);
            applied.next_check = Some(Instant::now() + rest);
        }
        if let Err(error) = self.repair_rules(&mut applied).await {
            tracing::error!(%error, "cannot restore externally modified firewall rules");
        }
        let families = applied.families.clone();
        if let Some(coexist) = self.shared.coexist.as_ref().filter(|_| !families.is_empty()) {
            // Do not block updates during the check. Only removal of the last network waits for it,
            // so that the check cannot re-add removed rules.
            let mut coexist = coexist.lock().await;
            drop(applied);
            coexist.check(&families).await;
        }
    }

    /// Fails if the firewall rules are known to be missing and cannot be restored, because
    /// containers would not be isolated.
    pub(super) async fn require_rules(&self) -> Result<(), NetworkError> {
        match self.shared.are_rules_lost.load(Ordering::Relaxed) {
            true => self.repair_rules(&mut *self.shared.applied.lock().await).await,
            false => Ok(()),
        }
    }

    async fn repair_rules(&self, applied: &mut Applied) -> Result<(), NetworkError> {
        let restored = applied.firewall.restore().await;
        self.shared.are_rules_lost.store(restored.is_err(), Ordering::Relaxed);
        if restored? {
            tracing::warn!("restored firewall rules that were modified externally");
            self.shared.flows.schedule_full_scan();
        }
        Ok(())
    }

    /// Retries ports that were in use, if `is_due` accepts the scheduled retry time.
    pub(super) async fn retry_ports(&self, is_due: impl FnOnce(Instant) -> bool) {
        let applied = self.shared.applied.lock().await;
        if applied.next_retry.is_some_and(is_due)
            && let Some(desired) = applied.desired.clone()
            && let Err(error) = self.reconcile(applied, desired).await
        {
            tracing::error!(%error, "cannot retry published ports that were in use");
        }
    }

    async fn repair_routes(&self, applied: &mut Applied) {
        let Shared { netlink, names, .. } = &*self.shared;
        let already_reported = applied.overlay.is_incomplete();
        match applied.overlay.restore(netlink, &names.overlay()).await {
            Ok(false) => {}
            Ok(true) if already_reported => {
                tracing::info!("containers on other nodes can be reached again");
            }
            Ok(true) => {
                tracing::warn!("restored routes to other nodes that were removed externally");
            }
            Err(_) if already_reported => {}
            Err(error) => tracing::error!(%error, "cannot restore routes to other nodes"),
        }
        if applied.desired.is_some()
            && let Err(error) = self.ensure_guard(applied).await
        {
            tracing::error!(%error, "cannot restore the protection against a firewall flush");
        }
        let Some(desired) = applied.desired.clone().filter(|one| !one.networks.is_empty()) else {
            return;
        };
        if !applied.route_events.take() && applied.are_routes_verified {
            return;
        }
        // Determine the routes before listing the existing ones, so that an attach that finishes in
        // between does not look like a removal.
        let (routes, is_complete) = self.container_routes(&desired);
        let repaired = self.repair_container_routes(&desired, &routes).await;
        applied.are_routes_verified = is_complete && repaired.is_ok();
        match repaired {
            Ok(false) => {}
            Ok(true) => {
                tracing::warn!("restored routes to containers that were removed externally")
            }
            Err(error) => tracing::error!(%error, "cannot restore routes to containers"),
        }
    }

    /// Returns the routes that containers should have, and whether that covers all containers. A
    /// container that is being attached is left out, because its interfaces are not ready.
    fn container_routes(&self, desired: &Desired) -> (Vec<(IpAddr, u32)>, bool) {
        let (mut routes, mut is_complete) = (Vec::new(), true);
        for container in &desired.containers {
            // The lock keeps an attach from recording new interfaces before they are looked up.
            let attaching = self.shared.attaching.lock();
            if attaching.contains(&container.id) {
                is_complete = false;
                continue;
            }
            // Containers that are not currently attached have no state file.
            let Ok(record) = fs::read_to_string(self.state_file(&container.id)) else { continue };
            let interfaces = interface_state::parse(&record);
            for attachment in &container.attachments {
                let interface = interfaces.iter().find(|one| one.network == attachment.network);
                let Some(interface) = interface else { continue };
                let Ok(device) = link::index(&interface.outer) else { continue };
                routes.extend(interface.addresses.iter().map(|address| (*address, device)));
            }
        }
        (routes, is_complete)
    }

    /// Restores missing gateway addresses and container routes. Returns whether any were missing.
    async fn repair_container_routes(
        &self,
        desired: &Desired,
        routes: &[(IpAddr, u32)],
    ) -> Result<bool, NetworkError> {
        let mut repaired = self.ensure_gateways(&desired.networks).await?;
        let Shared { netlink, names, .. } = &*self.shared;
        let existing: BTreeSet<(IpNet, u32)> = link::routes(netlink).await?.into_iter().collect();
        let anchor = link::index(&names.anchor())?;
        let gateways = desired.networks.iter().flat_map(Network::gateways);
        for gateway in gateways.filter(|one| !existing.contains(&(one.trunc(), anchor))) {
            link::add_subnet(netlink, anchor, gateway).await?;
            repaired = true;
        }
        for (address, device) in missing(routes, &existing) {
            match veth::add_host_route(netlink, device, address).await {
                Ok(()) => repaired = true,
                // The container is being detached. If the interface comes up again instead, that
                // event causes another check.
                Err(NetworkError::Netlink { source, .. }) if link::is_down_or_gone(&source) => {}
                Err(error) => return Err(error),
            }
        }
        Ok(repaired)
    }
}

/// Returns the routes whose address is not routed to any of its interfaces. An address can be
/// reassigned while the old interface is still being deleted, and its route must not be moved back.
///
/// Each route is a (destination, interface index) pair.
fn missing(routes: &[(IpAddr, u32)], existing: &BTreeSet<(IpNet, u32)>) -> Vec<(IpAddr, u32)> {
    let exists =
        |(address, device): &&(IpAddr, u32)| existing.contains(&(IpNet::from(*address), *device));
    let routed: BTreeSet<IpAddr> =
        routes.iter().filter(exists).map(|(address, _)| *address).collect();
    routes.iter().filter(|(address, _)| !routed.contains(address)).copied().collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keeps_route_of_reassigned_address() {
        let [one, other] = [[10, 0, 0, 2], [10, 0, 0, 3]].map(IpAddr::from);
        let (gone, next, last) = (7, 8, 9);
        let routes = [(one, gone), (one, next), (other, last)];
        let existing = BTreeSet::from([(IpNet::from(one), next)]);
        assert_eq!(missing(&routes, &existing), [(other, last)]);
    }
}
