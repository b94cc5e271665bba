//! Maintains the [`Destinations`]. An update visits only the services and addresses that have
//! changed.

use std::collections::BTreeSet;
use std::net::{IpAddr, Ipv4Addr};
use std::sync::Arc;

use super::{Destinations, PortMapping, UdpFrontend};
use crate::model::collections::{
    CountedSet, OrdMap, OrdSet, entry_changes, keys_with_values, set_changes,
};
use crate::model::desired::{Desired, Network, Protocol, Service};
use crate::model::firewall::FirewallModel;
use crate::model::port_range::PortRange;

/// The last inputs, and the sets of [`Destinations`] that are derived from them.
#[derive(Default)]
pub(crate) struct DestinationIndex {
    /// The networks that have IPv6.
    dual: Vec<Network>,
    unresponsive_nodes: BTreeSet<Ipv4Addr>,
    services: OrdMap<String, Arc<Service>>,
    allocated: OrdSet<Ipv4Addr>,
    families: [FamilyInputs; 2],
    endpoints: CountedSet<IpAddr>,
    serving: CountedSet<IpAddr>,
    containers: CountedSet<IpAddr>,
    remote: CountedSet<IpAddr>,
    unresponsive: CountedSet<IpAddr>,
    preserved_ports: CountedSet<(IpAddr, PortRange)>,
    udp_mappings: CountedSet<PortMapping>,
    udp_frontends: CountedSet<UdpFrontend>,
    streams: CountedSet<(PortRange, IpAddr)>,
}

/// The inputs from one [`FirewallModel`].
#[derive(Default)]
struct FamilyInputs {
    endpoints: OrdSet<IpAddr>,
    preserved_ports: OrdSet<(IpAddr, PortRange)>,
    local: BTreeSet<IpAddr>,
    remote: OrdMap<IpAddr, Ipv4Addr>,
}

impl FamilyInputs {
    fn new(view: &FirewallModel) -> Self {
        Self {
            endpoints: view.endpoints.clone(),
            preserved_ports: view.source_ports.preserved.clone(),
            local: view.local_addresses.clone(),
            remote: view
                .peers
                .as_ref()
                .map(|peers| peers.container_nodes.clone())
                .unwrap_or_default(),
        }
    }
}

impl DestinationIndex {
    /// Returns the current destinations, which share their unchanged parts with the previous result.
    pub(crate) fn update(&mut self, desired: &Desired, views: &[FirewallModel]) -> Destinations {
        let dual = Vec::from_iter(
            desired.networks.iter().filter(|network| network.subnet6.is_some()).cloned(),
        );
        let peers = desired.overlay.iter().flat_map(|overlay| &overlay.peers);
        let unresponsive_nodes: BTreeSet<Ipv4Addr> =
            peers.filter(|(_, peer)| peer.is_unresponsive).map(|(node, _)| *node).collect();
        if dual != self.dual {
            // Every derived set depends on the IPv6 addresses.
            *self = Self { dual, ..Self::default() };
        }

        self.set_unresponsive_nodes(unresponsive_nodes);
        self.update_services(desired);
        self.update_addresses(desired, views);

        let networks = || views.iter().flat_map(|view| &view.networks);
        let marks = views.iter().flat_map(|view| &view.peers).flat_map(|peers| &peers.marks);
        let local = desired.containers.iter().flat_map(|container| {
            let addresses = container
                .attachments
                .iter()
                .flat_map(|attachment| dual_stack_addresses(&self.dual, attachment.address));
            addresses.map(|address| (address, container.id.clone()))
        });

        Destinations {
            subnets: networks().map(|network| network.subnet).collect(),
            gateways: networks().map(|network| network.gateway).collect(),
            endpoints: self.endpoints.snapshot(),
            serving: self.serving.snapshot(),
            containers: self.containers.snapshot(),
            local: local.collect(),
            remote: self.remote.snapshot(),
            unresponsive: self.unresponsive.snapshot(),
            // These ports are the same in both address families.
            published: views
                .first()
                .map(|view| view.source_ports.published.clone())
                .unwrap_or_default(),
            preserved_ports: self.preserved_ports.snapshot(),
            udp_mappings: self.udp_mappings.snapshot(),
            udp_frontends: self.udp_frontends.snapshot(),
            streams: self.streams.snapshot(),
            marks: marks.map(|(_, mark)| *mark).collect(),
        }
    }

    /// Reclassifies the known containers of the nodes that have become responsive or unresponsive.
    fn set_unresponsive_nodes(&mut self, nodes: BTreeSet<Ipv4Addr>) {
        let lost = &nodes - &self.unresponsive_nodes;
        let back = &self.unresponsive_nodes - &nodes;
        for family in &self.families {
            let on = |nodes| keys_with_values(&family.remote, nodes).into_iter().copied();
            self.unresponsive.replace(on(&back), on(&lost));
        }
        self.unresponsive_nodes = nodes;
    }

    fn update_services(&mut self, desired: &Desired) {
        for (_, service, is_added) in entry_changes(&self.services, &desired.services) {
            let addresses =
                service.endpoints.iter().flat_map(|endpoint| endpoint.addresses.values());
            for to in addresses.flat_map(|address| dual_stack_addresses(&self.dual, *address)) {
                self.serving.count(to, is_added);
                for port in &service.ports {
                    if port.protocol == Protocol::Udp {
                        let ports = (port.host_range(), port.target_range());
                        let mapping = PortMapping { at: port.bind_ip(), ports, to };
                        self.udp_mappings.count(mapping, is_added);
                        self.udp_frontends.count(mapping.frontend(), is_added);
                    } else {
                        self.streams.count((port.host_range(), to), is_added);
                    }
                }
            }
        }

        self.services = desired.services.clone();
    }

    fn update_addresses(&mut self, desired: &Desired, views: &[FirewallModel]) {
        for (address, is_added) in set_changes(&self.allocated, &desired.allocated) {
            dual_stack_addresses(&self.dual, *address)
                .for_each(|ip| self.containers.count(ip, is_added));
        }
        self.allocated = desired.allocated.clone();

        for (family, old) in self.families.iter_mut().enumerate() {
            let new = views.get(family).map(FamilyInputs::new).unwrap_or_default();
            self.endpoints.follow(&old.endpoints, &new.endpoints);
            self.preserved_ports.follow(&old.preserved_ports, &new.preserved_ports);
            self.containers.replace(&old.local - &new.local, &new.local - &old.local);

            for (address, node, is_added) in entry_changes(&old.remote, &new.remote) {
                self.containers.count(*address, is_added);
                self.remote.count(*address, is_added);
                if self.unresponsive_nodes.contains(node) {
                    self.unresponsive.count(*address, is_added);
                }
            }
            *old = new;
        }
    }
}

/// Returns an address, and its IPv6 address if it is on one of the `dual` networks.
fn dual_stack_addresses(
    dual: &[Network],
    address: Ipv4Addr,
) -> impl Iterator<Item = IpAddr> + use<> {
    let network = dual.iter().find(|network| network.subnet.contains(&address));
    let ipv6 = network.and_then(|network| network.ipv6_for(address));
    [IpAddr::V4(address)].into_iter().chain(ipv6.map(IpAddr::V6))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::model::conntrack_marks::Marks;
    use crate::model::firewall::FirewallModels;
    use crate::model::testing::random_steps;

    #[test]
    fn updates_equal_full_recomputation() {
        let (mut index, mut models) = (DestinationIndex::default(), FirewallModels::default());
        for (number, step) in random_steps().enumerate() {
            let views = models.update(&step.desired, &Marks::default(), &step.host);
            let expected = DestinationIndex::default().update(&step.desired, &views);
            assert_eq!(index.update(&step.desired, &views), expected, "step {number}");
        }
    }
}
