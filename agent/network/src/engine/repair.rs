//! Repairs external changes to the engine's rules and routes. Firewall restarts flush all rules,
//! and network managers delete routes that they did not create.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::net::IpAddr;
use std::sync::atomic::Ordering;
use std::time::Duration;

use ipnet::IpNet;
use shoal_findings::HostCheck;
use tokio::time::Instant;

use super::{Applied, Engine, Shared};
use crate::endpoint::{interface_state, veth};
use crate::error::NetworkError;
use crate::kernel::link::{self, Route};
use crate::model::desired::{Desired, Network};
use crate::model::switch_port::Ports;

/// Ratio of the pause after a route check to the check's duration. Limits the cost on hosts with
/// many routes.
const PAUSE_FACTOR: u32 = 100;
/// Maximum pause between route checks, which can be slow merely because the host is busy.
const MAX_CHECK_INTERVAL: Duration = Duration::from_secs(20);
const CONTAINER_ROUTES: &str = "the routes to containers";

impl Engine {
    /// Runs one repair pass over the tunnel, ports, sysctls, routes and firewall rules.
    pub(crate) async fn repair(&self) {
        self.check_tunnel().await;
        self.retry_ports(|next| next <= Instant::now()).await;
        let mut applied = self.shared.applied.lock().await;
        self.repair_sysctls(&mut applied).await;
        let begin = Instant::now();
        if applied.next_check.is_none_or(|next| next <= begin) {
            self.repair_routes(&mut applied).await;
            let pause = (begin.elapsed() * PAUSE_FACTOR).min(MAX_CHECK_INTERVAL);
            applied.next_check = Some(Instant::now() + pause);
        }
        let error = self.repair_rules(&mut applied).await.err();
        report(HostCheck::Firewall, "Shoal's firewall rules", error);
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
        // Before the first apply, the copies belong to the rules of the previous run.
        if applied.desired.is_some() {
            applied.input_rules.check().await;
            self.report_kept_ports(applied);
        }

        // A flush also deletes the copy of the input rules, without which no port may be forwarded.
        let restored = applied.firewall.restore(applied.input_rules.restore()).await;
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

    /// Restores the overlay's routes, the guard and the routes to local containers.
    async fn repair_routes(&self, applied: &mut Applied) {
        let Shared { netlink, names, .. } = &*self.shared;
        if applied.route_events.take() {
            applied.are_routes_verified = false;
            applied.overlay.is_verified = false;
            // The event may have removed these entries, so their presence is no longer known.
            applied.has_blackhole.take_if(|is_installed| *is_installed);
            applied.has_guard_rule.take_if(|is_installed| *is_installed);
        }

        let already_reported = applied.overlay.is_incomplete();
        let restored = applied.overlay.restore(netlink, &names.overlay()).await;
        match restored {
            Ok(false) | Err(_) => {}
            Ok(true) if already_reported => {
                tracing::info!("containers on other nodes can be reached again");
            }
            Ok(true) => {
                tracing::warn!("restored routes to other nodes that were removed externally");
            }
        }
        if restored.is_ok() || !already_reported {
            report(HostCheck::Network, "the routes to other nodes", restored.err());
        }

        if applied.desired.is_some() {
            let error = self.ensure_guard(applied).await.err();
            report(HostCheck::Firewall, "the protection against a firewall flush", error);
        }

        let Some(desired) = applied.desired.clone().filter(|desired| !desired.networks.is_empty())
        else {
            return report(HostCheck::Network, CONTAINER_ROUTES, None);
        };
        if applied.are_routes_verified {
            return;
        }

        // Determine the routes before listing the existing ones, so that an attach that finishes in
        // between does not look like a removal.
        let switch = self.shared.switch_state.lock().await;
        let (routes, is_complete) = self.container_routes(&desired, &switch.get().ports);
        drop(switch);

        let repaired = self.repair_container_routes(&desired, &routes).await;
        applied.are_routes_verified = is_complete && repaired.is_ok();
        if matches!(repaired, Ok(true)) {
            tracing::warn!("restored routes to containers that were removed externally");
        }
        report(HostCheck::Network, CONTAINER_ROUTES, repaired.err());
    }

    /// Returns the routes that containers should have, and whether that covers all containers. A
    /// container that is being attached is left out, because its interfaces are not ready.
    fn container_routes(&self, desired: &Desired, ports: &Ports) -> (Vec<Route>, bool) {
        let mut routes = Vec::new();
        let mut is_complete = true;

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
                let interface =
                    interfaces.iter().find(|interface| interface.network == attachment.network);
                let Some(interface) = interface else { continue };
                let Ok(device) = link::index(&interface.outer) else { continue };
                let port = ports.get(&interface.outer);
                routes.extend(interface.addresses.iter().map(|address| Route {
                    destination: IpNet::from(*address),
                    device,
                    source: port.and_then(|port| port.host_source(*address)),
                }));
            }
        }
        (routes, is_complete)
    }

    /// Restores missing gateway addresses and container routes. Returns whether any were missing.
    async fn repair_container_routes(
        &self,
        desired: &Desired,
        routes: &[Route],
    ) -> Result<bool, NetworkError> {
        let mut repaired = self.ensure_gateways(&desired.networks).await?;
        let Shared { netlink, names, .. } = &*self.shared;
        let existing = sources(&link::routes(netlink).await?);
        let anchor = link::index(&names.anchor())?;
        let gateways = desired.networks.iter().flat_map(Network::gateways);
        for gateway in gateways.filter(|gateway| !existing.contains_key(&(gateway.trunc(), anchor)))
        {
            link::add_subnet(netlink, anchor, gateway).await?;
            repaired = true;
        }

        let missing = missing(routes, &existing);
        let devices = if missing.is_empty() { Vec::new() } else { link::devices(netlink).await? };
        for Route { destination, device, source } in missing {
            let address = destination.addr();
            // Setting `disable_ipv6` deletes the interface's address along with its routes.
            if address.is_ipv6()
                && let Some((_, name)) = devices.iter().find(|(index, _)| *index == device)
                && let Err(error) = veth::enable_ipv6(netlink, device, name).await
            {
                tracing::debug!(%error, "cannot enable IPv6; the interface may be gone");
            }
            match veth::add_host_route(netlink, device, address, source).await {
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

/// Reports the failure to restore `what` as a finding, or clears that finding.
fn report(check: HostCheck, what: &str, error: Option<NetworkError>) {
    let fix = "stop the program that changes Shoal's network configuration, and run `systemctl restart shoal`";
    let finding = error.map(|error| check.error(format!("cannot restore {what}: {error}"), fix));
    shoal_findings::set(what, finding);
}

/// The preferred sources of routes, by destination and interface index.
type Sources = BTreeMap<(IpNet, u32), Option<IpAddr>>;

fn sources(routes: &[Route]) -> Sources {
    routes.iter().map(|route| ((route.destination, route.device), route.source)).collect()
}

/// Returns the routes to add or replace.
///
/// An address can be reassigned while the old interface is still being deleted, and its route must
/// not be moved back. A route is therefore added only if no interface with its address has it.
///
/// When a gateway address is removed, the kernel deletes the IPv4 routes that have it as their
/// source. It keeps the IPv6 routes and clears their source, so those are replaced.
fn missing(routes: &[Route], existing: &Sources) -> Vec<Route> {
    let current_source = |route: &Route| existing.get(&(route.destination, route.device)).copied();
    let routed = routes.iter().filter(|route| current_source(route).is_some());
    let routed: BTreeSet<IpNet> = routed.map(|route| route.destination).collect();

    let needs_repair = |route: &Route| match current_source(route) {
        Some(source) => route.source.is_some() && route.source != source,
        None => !routed.contains(&route.destination),
    };
    routes.iter().copied().filter(needs_repair).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn route(host: u8, device: u32, source: Option<u8>) -> Route {
        let address = |host| IpAddr::from([10, 0, 0, host]);
        Route { destination: address(host).into(), device, source: source.map(address) }
    }

    #[test]
    fn keeps_route_of_reassigned_address() {
        let (gone, next, last) = (7, 8, 9);
        let routes = [route(2, gone, None), route(2, next, None), route(3, last, None)];
        assert_eq!(missing(&routes, &sources(&[routes[1]])), [routes[2]]);
    }

    #[test]
    fn corrects_source_only_of_routes_that_need_one() {
        for (wanted, current, is_replaced) in [
            (Some(1), Some(1), false),
            (Some(1), None, true),
            (Some(1), Some(9), true),
            (None, None, false),
            (None, Some(1), false),
        ] {
            let replaced = missing(&[route(2, 7, wanted)], &sources(&[route(2, 7, current)]));
            assert_eq!(!replaced.is_empty(), is_replaced, "{wanted:?} {current:?}");
        }
    }
}
