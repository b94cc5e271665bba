//! Derives the configuration of the HTTP ingress from a node's assignments.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{Ipv4Addr, SocketAddrV4};

use shoal_ingress::RoutedService;
use shoal_ingress::proxy::Backend;
use shoal_network::Network;
use shoal_proto::spec::namespace::NamespaceMode;
use shoal_proto::v1::{
    Endpoint, HttpRoute, ProxyClusterAddresses, ProxyRoutes, ServiceFrontend, ServingTask,
};

use super::desired_network::{address, is_ready};
use crate::node::Assigned;

/// A local address that reaches listeners on 0.0.0.0, but none on 127.0.0.1.
const WILDCARD_ONLY: Ipv4Addr = Ipv4Addr::new(127, 0, 0, 2);

impl Assigned {
    /// Returns the addresses of all nodes, and this node's addresses on `networks`. `find` resolves
    /// an advertised address.
    pub(super) fn cluster_addresses<'a>(
        &self,
        node_id: String,
        networks: impl Iterator<Item = &'a Network>,
        find: impl Fn(&str) -> Option<Ipv4Addr>,
    ) -> ProxyClusterAddresses {
        let nodes = self.peers.values().flat_map(|peer| {
            let advertised = find(&peer.address).map(|address| address.to_string());
            peer.host_addresses.iter().cloned().chain(advertised)
        });
        let gateways = networks.flat_map(Network::gateways).map(|gateway| gateway.to_string());
        ProxyClusterAddresses {
            node_id,
            nodes: nodes.collect(),
            gateways: gateways.collect(),
            managers: Vec::new(),
        }
    }

    /// Returns the node ports that serve the dashboard's domain. All nodes use the same order, so
    /// that a client's connections reach one manager. `nodes` has the other nodes' addresses by ID.
    pub(super) fn dashboard_managers(
        &self,
        own: &str,
        own_port: Option<SocketAddrV4>,
        nodes: &BTreeMap<String, Ipv4Addr>,
    ) -> Vec<SocketAddrV4> {
        if self.is_private(own) {
            return Vec::new();
        }

        let mut managers: Vec<_> =
            self.peers.values().filter(|peer| peer.serves_dashboard).collect();
        // Unresponsive managers come last.
        managers.sort_by_key(|peer| peer.heartbeat_expired);
        let addresses = managers.into_iter().filter_map(|peer| {
            if peer.node_id == own {
                return own_port;
            }
            let port = peer.address.rsplit(':').next()?.parse().ok()?;
            Some(SocketAddrV4::new(*nodes.get(&peer.node_id)?, port))
        });
        addresses.collect()
    }

    /// Returns a service's routes with its ready tasks.
    pub(super) fn routed_service(
        &self,
        service: &ServiceFrontend,
        endpoints: &[&Endpoint],
        own: &str,
    ) -> RoutedService {
        let routes = service.routes.clone();
        let password_files = service.password_files.clone();
        let ready = endpoints.iter().filter(|endpoint| is_ready(endpoint) && !service.closed);
        let tasks = ready.filter_map(|endpoint| {
            let address = self.routed_address(service, endpoint, own)?.into();
            let revision = service.revisions.get(&endpoint.spec_version).copied();
            let task = ServingTask { id: endpoint.task_id.clone(), slot: endpoint.slot, revision };
            Some(Backend { address, spec_version: endpoint.spec_version, task })
        });
        RoutedService {
            name: service.name.clone(),
            routes: ProxyRoutes {
                routes,
                maintenance: service.maintenance.clone(),
                password_files,
                former_routes: service.former_routes.clone(),
                health_path: service.health_path.clone(),
                service_id: service.service_id.clone(),
            },
            tasks: tasks.collect(),
        }
    }

    /// Returns the destinations that the firewall allows the proxy. They include tasks that are not
    /// ready, so that the rules never lag behind the proxy.
    pub(super) fn http_backends(
        &self,
        service: &ServiceFrontend,
        endpoints: &[&Endpoint],
        own: &str,
    ) -> Vec<SocketAddrV4> {
        let mut backends = Vec::new();
        for endpoint in endpoints {
            let Some(address) = self.routed_address(service, endpoint, own) else { continue };
            // The current routes include those of `forward_auth`, which have no former port.
            let routes = service.routes.iter().chain(service.routes_to(endpoint.spec_version));
            let ports: BTreeSet<u16> = routes.filter_map(HttpRoute::target_port).collect();
            backends.extend(ports.into_iter().map(|port| SocketAddrV4::new(address, port)));
        }
        backends
    }

    /// Returns the IDs of the local tasks whose stop would interrupt requests, with the routes. They
    /// include the tasks whose namespaces a routed task shares.
    pub(crate) fn routed_tasks(&self) -> impl Iterator<Item = (&str, &[HttpRoute])> {
        let routed = self.tasks().filter_map(|task| {
            let routes = self.frontends.get(&task.service_id)?.routes_to(task.spec_version);
            (!routes.is_empty()).then_some((task, routes))
        });
        routed.flat_map(move |(task, routes)| {
            let owner = NamespaceMode::parse(&task.spec().container().network_mode).service();
            let owner = task
                .colocated_tasks
                .iter()
                .find(|colocated| Some(colocated.service.as_str()) == owner);
            let ids = [
                Some(&task.id),
                owner.and_then(|colocated| Some(&self.task(&colocated.task_id)?.id)),
            ];
            ids.into_iter().flatten().map(move |id| (id.as_str(), routes))
        })
    }

    /// Returns the address of a task that published ports use. Replies from its other addresses have
    /// no route to other nodes.
    pub(crate) fn routed_address(
        &self,
        service: &ServiceFrontend,
        endpoint: &Endpoint,
        own: &str,
    ) -> Option<Ipv4Addr> {
        if endpoint.host_network {
            return self.host_address(&endpoint.node_id, own);
        }
        if let Some(shared) = &endpoint.shared_network {
            let is_known = self.networks.contains_key(&shared.network_id);
            return if is_known { address(&shared.address) } else { None };
        }
        let network = self.default_network(&endpoint.networks, &service.networks);
        let network = network.filter(|id| self.networks.contains_key(id))?;
        address(
            &endpoint.networks.iter().find(|attachment| attachment.network_id == network)?.address,
        )
    }

    /// Returns the address of the tasks in a node's own network namespace. The overlay address
    /// keeps requests within the overlay and its encryption, but a single node has none.
    fn host_address(&self, node: &str, own: &str) -> Option<Ipv4Addr> {
        let peer = self.peers.get(node);
        if node != own || self.peers.len() > 1 {
            return peer?.overlay_address.parse().ok();
        }
        // Applications often trust clients on loopback, so it is the last resort.
        let public = peer.and_then(|peer| {
            let advertised = peer.address.parse::<SocketAddrV4>().ok().map(|socket| *socket.ip());
            let all = peer.host_addresses.iter().filter_map(|text| text.parse::<Ipv4Addr>().ok());
            // Prefer the advertised address.
            all.filter(|ip| !ip.is_loopback()).min_by_key(|ip| Some(*ip) != advertised)
        });
        Some(public.unwrap_or(WILDCARD_ONLY))
    }
}
