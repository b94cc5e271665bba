//! Derives the configuration of the HTTP ingress from a node's assignments.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{Ipv4Addr, SocketAddrV4};

use shoal_network::Network;
use shoal_proto::v1::{
    Endpoint, HttpRoute, ProxyClusterAddresses, ProxyEndpoints, ProxyRoutes, ProxyUpdate,
    ServiceFrontend,
};

use super::Assigned;
use super::desired_network::{address, is_ready, network};

impl Assigned {
    /// Returns whether any service has a route.
    pub(crate) fn has_routes(&self) -> bool {
        self.frontends.values().any(|service| !service.routes.is_empty())
    }

    /// Returns the proxy's configuration, or `None` if there are no routes or no manager has sent
    /// the certificates since the agent started. `local` is the node-local network, and `find`
    /// resolves an advertised address.
    pub(crate) fn ingress_config(
        &self,
        local: &Network,
        find: impl Fn(&str) -> Option<Ipv4Addr>,
    ) -> Option<ProxyUpdate> {
        let settings = self.ingress.clone().filter(|_| self.has_routes())?;
        let routed = self.frontends.values().filter(|service| !service.routes.is_empty());
        let routes = routed.map(|ServiceFrontend { name, routes, password_files, .. }| {
            let (routes, password_files) = (routes.clone(), password_files.clone());
            (name.clone(), ProxyRoutes { routes, password_files })
        });
        let mut endpoints: BTreeMap<String, ProxyEndpoints> = BTreeMap::new();
        for (service, _, address) in self.routed_endpoints().filter(|(_, one, _)| is_ready(one)) {
            endpoints.entry(service.name.clone()).or_default().addresses.push(address.to_string());
        }
        let certificates =
            self.certificates.values().map(|one| (one.host.clone(), (**one).clone()));
        let nodes = self.peers.values().flat_map(|peer| {
            let advertised = find(&peer.address).map(|address| address.to_string());
            peer.host_addresses.iter().cloned().chain(advertised)
        });
        let networks = self.networks.values().filter_map(network);
        let gateways = networks.flat_map(|network| network.gateways()).chain(local.gateways());
        let gateways = gateways.map(|gateway| gateway.to_string()).collect();
        Some(ProxyUpdate {
            cluster_addresses: Some(ProxyClusterAddresses { nodes: nodes.collect(), gateways }),
            full: true,
            settings: Some(settings),
            routes: routes.collect(),
            endpoints,
            certificates: certificates.collect(),
        })
    }

    /// Returns the destinations that the firewall allows the proxy. They include tasks that are not
    /// ready, so that the rules never lag behind the proxy.
    pub(super) fn http_backends(&self) -> Option<BTreeSet<SocketAddrV4>> {
        let backends = self.routed_endpoints().flat_map(|(service, _, address)| {
            let ports = service.routes.iter().filter_map(HttpRoute::target_port);
            ports.map(move |port| SocketAddrV4::new(address, port))
        });
        self.has_routes().then(|| backends.collect())
    }

    /// Returns the local tasks that have routes, by ID.
    pub(crate) fn routed_tasks(&self) -> impl Iterator<Item = (&str, &[HttpRoute])> {
        self.tasks.values().filter_map(|task| {
            Some((task.id.as_str(), self.routed_service(&task.service_id)?.routes.as_slice()))
        })
    }

    fn routed_service(&self, id: &str) -> Option<&ServiceFrontend> {
        self.frontends.get(id).filter(|service| !service.routes.is_empty())
    }

    /// Returns each task of a routed service, with the address that published ports use. Replies
    /// from its other addresses have no route to other nodes.
    fn routed_endpoints(&self) -> impl Iterator<Item = (&ServiceFrontend, &Endpoint, Ipv4Addr)> {
        self.endpoints.values().filter_map(|endpoint| {
            let service = self.routed_service(&endpoint.service_id)?;
            let network = self.default_network(&endpoint.networks, &service.networks);
            let network = network.filter(|id| self.networks.contains_key(id))?;
            let attachment = endpoint.networks.iter().find(|one| one.network_id == network)?;
            Some((service, endpoint, address(&attachment.address)?))
        })
    }
}
