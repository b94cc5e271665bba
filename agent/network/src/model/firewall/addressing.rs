//! Translates the addresses and ports of one service into one address family.

use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv4Addr};

use super::{Family, Frontend, LoadBalancer, ServiceSnapshot};
use crate::model::desired::{Endpoint, Network, NetworkId, PublishedPort, Service};
use crate::model::port_range::PortRange;

/// The translation of IPv4 addresses into a family. A routed IPv4-only network does not affect it.
#[derive(PartialEq)]
pub(super) struct Addressing {
    pub(super) family: Family,
    /// The LAN networks for IPv4, and the dual-stack networks for IPv6.
    networks: BTreeMap<NetworkId, Network>,
}

impl Addressing {
    pub(super) fn new(family: Family, networks: &[Network]) -> Self {
        let networks = networks.iter().filter(|network| match family {
            Family::V4 => network.lan.is_some(),
            Family::V6 => network.subnet6.is_some(),
        });
        Self {
            family,
            networks: networks.map(|network| (network.id.clone(), network.clone())).collect(),
        }
    }

    pub(super) fn address(&self, network: &str, address: Ipv4Addr) -> Option<IpAddr> {
        match self.networks.get(network) {
            Some(network) => self.family.address_for(network, address),
            None => (self.family == Family::V4).then_some(address.into()),
        }
    }

    /// Translates the destination of an overlay route.
    pub(super) fn routed(&self, address: Ipv4Addr) -> Option<IpAddr> {
        let network = || self.networks.values().find(|network| network.subnet.contains(&address));
        match self.family {
            Family::V4 => Some(address.into()),
            Family::V6 => self.family.address_for(network()?, address),
        }
    }

    pub(super) fn endpoints(&self, service: &Service) -> Vec<IpAddr> {
        let all = service.endpoints.iter().flat_map(|endpoint| &endpoint.addresses);
        all.filter_map(|(network, address)| self.address(network, *address)).collect()
    }

    /// Returns the load balancers of the service `id`. Their frontends may repeat.
    pub(super) fn balancers(&self, snapshot: &ServiceSnapshot, id: &str) -> Vec<LoadBalancer> {
        let Some(service) = snapshot.services.get(id) else { return Vec::new() };
        let vips = service.vips.iter().chain(&service.former_addresses).enumerate();
        let vips = vips.filter_map(|(index, (network, vip))| {
            let to = |endpoint: &Endpoint| self.address(network, *endpoint.addresses.get(network)?);
            Some(LoadBalancer {
                frontend: Frontend::Vip(self.address(network, *vip)?),
                name: format!("vip_{id}_{index}"),
                targets: service.endpoints.iter().filter_map(to).collect(),
                sticky: service.sticky,
            })
        });

        let ports = service.ports.iter().enumerate().flat_map(|(index, port)| {
            snapshot.held_parts(service, port).into_iter().filter_map(move |part| {
                let name = match part.first == port.published {
                    true => format!("port_{id}_{index}"),
                    false => format!("port_{id}_{index}_{}", part.first),
                };
                self.published(name, service, port, part)
            })
        });

        vips.chain(ports).filter(|balancer| !balancer.targets.is_empty()).collect()
    }

    /// Returns the load balancer for a published port, or `None` if the port is unallocated, served
    /// only by the proxy or bound to the other family.
    fn published(
        &self,
        name: String,
        service: &Service,
        port: &PublishedPort,
        part: PortRange,
    ) -> Option<LoadBalancer> {
        // `0.0.0.0` covers only IPv4 and `::` only IPv6.
        let is_of_other = port.host_ip.is_some_and(|ip| !self.family.has(ip));
        if port.published == 0 || port.requires_proxy() || is_of_other {
            return None;
        }

        let targets = service.targets(port).into_iter();
        Some(LoadBalancer {
            name,
            frontend: Frontend::Port {
                address: port.bind_ip(),
                protocol: port.protocol,
                published: part,
                target: port.slice(part).target_range(),
                is_bound: port.is_bound(),
            },
            targets: targets.filter_map(|(network, own)| self.address(network, own)).collect(),
            sticky: service.sticky,
        })
    }
}
