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
const REST: u32 = 100;
/// Maximum pause between route checks, which can be slow merely because the host is busy.
const LONGEST_REST: Duration = Duration::from_secs(20);

impl Engine {
    /// Runs one repair pass over ports, routes and firewall rules.
    pub(crate) async fn guard(&self) {
        self.try_ports(|next| next <= Instant::now()).await;
        let mut applied = self.shared.applied.lock().await;
        let begin = Instant::now();
        if applied.next_look.is_none_or(|next| next <= begin) {
            self.keep_ways(&mut applied).await;
            let rest = (begin.elapsed() * REST).min(LONGEST_REST);
            applied.next_look = Some(Instant::now() + rest);
        }
        if let Err(error) = self.keep_rules(&mut applied).await {
            tracing::error!(%error, "cannot restore externally modified firewall rules");
        }
        let families = applied.families.clone();
        if let Some(coexist) = self.shared.coexist.as_ref().filter(|_| !families.is_empty()) {
            // Do not block updates during the check. Only removal of the last network waits for it,
            // so that the check cannot re-add removed rules.
            let mut coexist = coexist.lock().await;
            drop(applied);
            coexist.look(&families).await;
        }
    }

    /// Fails if the firewall rules are known to be missing and cannot be restored, because
    /// containers would not be isolated.
    pub(super) async fn require_rules(&self) -> Result<(), NetworkError> {
        match self.shared.are_rules_lost.load(Ordering::Relaxed) {
            true => self.keep_rules(&mut *self.shared.applied.lock().await).await,
            false => Ok(()),
        }
    }

    async fn keep_rules(&self, applied: &mut Applied) -> Result<(), NetworkError> {
        let restored = applied.firewall.restore().await;
        self.shared.are_rules_lost.store(restored.is_err(), Ordering::Relaxed);
        if restored? {
            tracing::warn!("restored firewall rules that were modified externally");
            self.shared.flows.look_at_all();
        }
        Ok(())
    }

    /// Retries ports that were in use, if `is_now` accepts the scheduled retry time.
    pub(super) async fn try_ports(&self, is_now: impl FnOnce(Instant) -> bool) {
        let applied = self.shared.applied.lock().await;
        if applied.next_try.is_some_and(is_now)
            && let Some(desired) = applied.desired.clone()
            && let Err(error) = self.bring_about(applied, desired).await
        {
            tracing::error!(%error, "cannot retry published ports that were in use");
        }
    }

    async fn keep_ways(&self, applied: &mut Applied) {
        let Shared { netlink, names, .. } = &*self.shared;
        let was_told = applied.overlay.is_incomplete();
        match applied.overlay.restore(netlink, &names.overlay()).await {
            Ok(false) => {}
            Ok(true) if was_told => {
                tracing::info!("containers on other nodes can be reached again");
            }
            Ok(true) => {
                tracing::warn!("restored routes to other nodes that were removed externally");
            }
            Err(_) if was_told => {}
            Err(error) => tracing::error!(%error, "cannot restore routes to other nodes"),
        }
        let Some(desired) = applied.desired.clone().filter(|one| !one.networks.is_empty()) else {
            return;
        };
        match self.keep_containers(&desired).await {
            Ok(false) => {}
            Ok(true) => {
                tracing::warn!("restored routes to containers that were removed externally")
            }
            Err(error) => tracing::error!(%error, "cannot restore routes to containers"),
        }
    }

    /// Restores missing gateway addresses and container routes. Returns whether any were missing.
    async fn keep_containers(&self, desired: &Desired) -> Result<bool, NetworkError> {
        let mut lacked = self.ensure_gateways(&desired.networks).await?;
        let Shared { netlink, names, .. } = &*self.shared;
        let there: BTreeSet<(IpNet, u32)> = link::routes(netlink).await?.into_iter().collect();
        let anchor = link::index(&names.anchor())?;
        let gateways = desired.networks.iter().flat_map(Network::gateways);
        for gateway in gateways.filter(|one| !there.contains(&(one.trunc(), anchor))) {
            link::add_subnet(netlink, anchor, gateway).await?;
            lacked = true;
        }
        let mut ways = Vec::new();
        for container in &desired.containers {
            // Containers that are not currently attached have no state file.
            let Ok(record) = fs::read_to_string(self.record(&container.id)) else { continue };
            let interfaces = interface_state::parse(&record);
            for place in &container.attachments {
                let device = interfaces.iter().find(|one| one.network == place.network);
                let Some(device) = device.and_then(|one| link::index(&one.outer).ok()) else {
                    continue;
                };
                let network = desired.networks.iter().find(|one| one.id == place.network);
                let own = network.into_iter().flat_map(|network| network.both(place.address));
                ways.extend(own.map(|address| (address, device)));
            }
        }
        for (address, device) in missing(&ways, &there) {
            veth::lead_to(netlink, device, address).await?;
            lacked = true;
        }
        Ok(lacked)
    }
}

/// Returns the routes whose address is not routed to any of its interfaces. An address can be
/// reassigned while the old interface is still being deleted, and its route must not be moved back.
fn missing(ways: &[(IpAddr, u32)], there: &BTreeSet<(IpNet, u32)>) -> Vec<(IpAddr, u32)> {
    let is_there =
        |(address, device): &&(IpAddr, u32)| there.contains(&(IpNet::from(*address), *device));
    let led: BTreeSet<IpAddr> = ways.iter().filter(is_there).map(|(address, _)| *address).collect();
    ways.iter().filter(|(address, _)| !led.contains(address)).copied().collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keeps_route_of_reassigned_address() {
        let [one, other] = [[10, 0, 0, 2], [10, 0, 0, 3]].map(IpAddr::from);
        let (gone, next, last) = (7, 8, 9);
        let ways = [(one, gone), (one, next), (other, last)];
        let there = BTreeSet::from([(IpNet::from(one), next)]);
        assert_eq!(missing(&ways, &there), [(other, last)]);
    }
}
