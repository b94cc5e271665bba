//! Maintains the firewall models. An update visits only the services and routes that have changed.

use std::collections::{BTreeMap, BTreeSet};
use std::mem::replace;
use std::net::{IpAddr, Ipv4Addr};
use std::sync::Arc;

use super::addressing::Addressing;
use super::{
    Family, FirewallModel, Frontend, HostState, LoadBalancer, OverlayPeers, ServiceSnapshot,
};
use crate::model::collections::{
    CountedSet, OrdMap, OrdSet, entry_changes, map_changes, set_changes, set_entry,
};
use crate::model::conntrack_marks::Marks;
use crate::model::desired::{Desired, HostPort, Outbound, Overlay, Protocol};
use crate::model::masquerade::SourcePortIndex;
use crate::model::port_range::PortRange;

/// The source of successive [`FirewallModel`]s, which share their unchanged parts.
#[derive(Default)]
pub(crate) struct FirewallModels(BTreeMap<Family, (Addressing, FamilyState)>);

impl FirewallModels {
    /// Returns a model of the effective state for each address family, IPv4 first. IPv6 is included
    /// even if no network uses it, because containers could reach the host through link-local
    /// addresses.
    pub(crate) fn update(
        &mut self,
        desired: &Desired,
        marks: &Marks,
        host: &HostState,
    ) -> Vec<FirewallModel> {
        let is_closed = host.restricted_devices.get(&Family::V6).is_some_and(|all| !all.is_empty());
        let v6 = host.has_ipv6
            && (is_closed
                || marks.iter().next().is_some()
                || !desired.networks.is_empty()
                || desired.http_backends.is_some());
        let mut before = std::mem::take(&mut self.0);
        let mut models = Vec::new();
        for family in [Some(Family::V4), v6.then_some(Family::V6)].into_iter().flatten() {
            let addressing = Addressing::new(family, &desired.networks);
            let state = before.remove(&family).filter(|(known, _)| *known == addressing);
            let mut state = state.map(|(_, state)| state).unwrap_or_default();
            models.push(state.update(&addressing, desired, marks, host));
            self.0.insert(family, (addressing, state));
        }
        models
    }
}

/// Returns the addresses of the local containers that have the exception `outbound`.
fn addresses_with(
    outbound: Outbound,
    addressing: &Addressing,
    desired: &Desired,
) -> BTreeSet<IpAddr> {
    let containers = desired.containers.iter();
    containers
        .filter(|container| desired.outbound.get(&container.id) == Some(&outbound))
        .flat_map(|container| &container.attachments)
        .filter_map(|attachment| addressing.address(&attachment.network, attachment.address))
        .collect()
}

/// The last inputs for one address family, and the collections derived from them.
#[derive(Default)]
struct FamilyState {
    snapshot: ServiceSnapshot,
    routes: OrdMap<Ipv4Addr, Ipv4Addr>,
    idle_ports: OrdSet<HostPort>,
    /// All load balancers by frontend key and service ID. The first one for each key takes effect.
    candidates: BTreeMap<(Frontend, String), Arc<LoadBalancer>>,
    balancers: OrdMap<Frontend, Arc<LoadBalancer>>,
    forwarded_ports: CountedSet<(Protocol, u16)>,
    endpoints: CountedSet<IpAddr>,
    /// Container ports that peers forward to, each with the name of its service.
    target_ports: CountedSet<(String, Protocol, PortRange)>,
    container_nodes: OrdMap<IpAddr, Ipv4Addr>,
    refused: CountedSet<HostPort>,
    source_ports: SourcePortIndex,
}

impl FamilyState {
    fn update(
        &mut self,
        addressing: &Addressing,
        desired: &Desired,
        marks: &Marks,
        host: &HostState,
    ) -> FirewallModel {
        let family = addressing.family;
        self.update_services(addressing, ServiceSnapshot::new(desired, host));

        let before = replace(&mut self.idle_ports, host.idle_ports.clone());
        for (&(protocol, port, at), is_added) in set_changes(&before, &host.idle_ports) {
            if at.is_none_or(|at| family.has(at)) {
                self.refused
                    .count((protocol, port, at.filter(|at| !at.is_unspecified())), is_added);
            }
        }

        let overlay = desired.overlay.as_ref();
        let attachments = desired.containers.iter().flat_map(|container| &container.attachments);
        FirewallModel {
            family,
            networks: desired
                .networks
                .iter()
                .filter_map(|network| family.range(network, host))
                .collect(),
            local_addresses: attachments
                .filter_map(|attachment| {
                    addressing.address(&attachment.network, attachment.address)
                })
                .collect(),
            balancers: self.balancers.clone(),
            forwarded_ports: self.forwarded_ports.snapshot(),
            endpoints: self.endpoints.snapshot(),
            peers: overlay.map(|overlay| self.update_peers(addressing, overlay, marks, host)),
            restricted_devices: host.restricted_devices.get(&family).cloned().unwrap_or_default(),
            throttled: host
                .throttled
                .iter()
                .filter(|address| family.has(**address))
                .copied()
                .collect(),
            refused: self.refused.snapshot(),
            source_ports: self.source_ports.policy(&host.reserved, host.first_local_port),
            targets: overlay.map(|_| self.targets(addressing, desired)).unwrap_or_default(),
            http_backends: desired.http_backends.as_ref().map(|backends| match family {
                Family::V4 => backends.clone(),
                Family::V6 => OrdSet::new(),
            }),
            block_cloud_metadata: desired.block_cloud_metadata,
            metadata_clients: if desired.block_cloud_metadata {
                addresses_with(Outbound::CloudMetadata, addressing, desired)
            } else {
                BTreeSet::new()
            },
            offline: Some(addresses_with(Outbound::Offline, addressing, desired))
                .filter(|addresses| !addresses.is_empty()),
        }
    }

    fn update_services(&mut self, addressing: &Addressing, now: ServiceSnapshot) {
        for (_, service, is_added) in entry_changes(&self.snapshot.services, &now.services) {
            for address in addressing.endpoints(service) {
                self.endpoints.count(address, is_added);
            }
            for port in service.ingress_ports().filter(|port| !port.requires_proxy()) {
                let target = (service.name.clone(), port.protocol, port.target_range());
                self.target_ports.count(target, is_added);
            }
            service.ports.iter().for_each(|port| self.source_ports.count_port(port, is_added));
        }

        let mut keys = BTreeSet::new();
        for id in now.changed_since(&self.snapshot) {
            for old in addressing.balancers(&self.snapshot, id) {
                keys.insert(old.frontend.key());
                self.candidates.remove(&(old.frontend.key(), id.clone()));
            }
            for new in addressing.balancers(&now, id) {
                keys.insert(new.frontend.key());
                self.candidates.entry((new.frontend.key(), id.clone())).or_insert(Arc::new(new));
            }
        }

        let before = self.balancers.clone();
        for key in keys {
            let first = self.candidates.range((key, String::new())..).next();
            let first =
                first.filter(|((of, _), _)| *of == key).map(|(_, balancer)| Arc::clone(balancer));
            set_entry(&mut self.balancers, &key, first);
        }
        for (_, balancer, is_added) in entry_changes(&before, &self.balancers) {
            for port in balancer.frontend.bound_ports() {
                self.forwarded_ports.count(port, is_added);
            }
            self.source_ports.count_balancer(balancer, is_added);
        }
        self.snapshot = now;
    }

    fn update_peers(
        &mut self,
        addressing: &Addressing,
        overlay: &Overlay,
        marks: &Marks,
        host: &HostState,
    ) -> OverlayPeers {
        let family = addressing.family;
        let before = replace(&mut self.routes, overlay.routes.clone());
        for (address, _, node) in map_changes(&before, &overlay.routes) {
            if let Some(address) = addressing.routed(*address) {
                set_entry(&mut self.container_nodes, &address, node.copied());
            }
        }

        let stale = host.stale_endpoints.iter().filter(|(_, address)| family.has(*address));
        OverlayPeers {
            overlay_address: overlay.own_address().filter(|_| family == Family::V4),
            mirrors: if family == Family::V4 { overlay.mirrors.clone() } else { BTreeMap::new() },
            local_addr: overlay.local_addr,
            private_addr: host.private_addr,
            marks: marks.iter().collect(),
            container_nodes: self.container_nodes.clone(),
            stale_endpoints: stale.copied().collect(),
            accept_vxlan: true,
        }
    }

    /// Returns the ingress targets of all local containers. Includes containers that are not ready
    /// yet, because peers may learn of their readiness first.
    fn targets(
        &self,
        addressing: &Addressing,
        desired: &Desired,
    ) -> BTreeSet<(IpAddr, Protocol, PortRange)> {
        let mut targets = BTreeSet::new();
        for container in &desired.containers {
            let first = (container.service.clone(), Protocol::Tcp, PortRange::from(0));
            let ports = self.target_ports.range(first..);
            for (_, protocol, ports) in ports.take_while(|(name, ..)| *name == container.service) {
                let all = container.attachments.iter();
                let all = all.filter_map(|attachment| {
                    addressing.address(&attachment.network, attachment.address)
                });
                targets.extend(all.map(|address| (address, *protocol, *ports)));
            }
        }
        targets
    }
}
