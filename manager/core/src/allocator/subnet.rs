//! Allocates IPv4 subnets: the requested subnet, or the next subnet in the cluster's pools that
//! overlaps no other network or host route.

use std::net::{IpAddr, Ipv4Addr};
use std::sync::Arc;

use ipnet::{IpNet, Ipv4Net, Ipv6Net};
use shoal_proto::NodeId;
use shoal_proto::net::dual_stack;
use shoal_proto::spec::label::SHARED_SUBNET_LABEL;
use shoal_proto::v1::{NetworkSpec, NodeState};

use super::error::SubnetError;
use super::host_routes::{self, RouteSet};
use super::{DEFAULT_NETWORK, subnet6};
use crate::store::{Network, Node, Store};

/// Default address pools in order of preference. Several are needed because a host may route all of
/// 10.0.0.0/8.
const POOLS: [Ipv4Net; 3] = [
    Ipv4Net::new_assert(Ipv4Addr::new(10, 208, 0, 0), 12),
    Ipv4Net::new_assert(Ipv4Addr::new(172, 16, 0, 0), 12),
    Ipv4Net::new_assert(Ipv4Addr::new(192, 168, 0, 0), 16),
];
/// Prefix length of allocated subnets, which leaves 1,021 addresses for tasks and services.
const PREFIX_LENGTH: u8 = 22;
/// Preferred prefix length of the default network shared by services outside stacks. Falls back to
/// `PREFIX_LENGTH`.
const SHARED_PREFIX_LENGTH: u8 = 16;

/// Returns whether the network has the [`SHARED_SUBNET_LABEL`].
pub(crate) fn shares_subnet(spec: &NetworkSpec) -> bool {
    spec.labels.get(SHARED_SUBNET_LABEL).is_some_and(|value| value == "true")
}

/// The subnets and gateway allocated to a network.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct SubnetAllocation {
    subnet: Ipv4Net,
    gateway: IpAddr,
    subnet6: Option<Ipv6Net>,
}

impl SubnetAllocation {
    /// Returns `network` with this allocation applied.
    pub(crate) fn apply_to(self, network: Network) -> Network {
        let Self { subnet, gateway, subnet6 } = self;
        let mut network =
            Network { subnet: Some(subnet.into()), gateway: Some(gateway), subnet6, ..network };
        network.leases.clear();
        if let (IpAddr::V4(ipv4), Some(subnet6)) = (gateway, subnet6) {
            let ipv6 = dual_stack::gateway_in(&network.spec, subnet, subnet6);
            if network.ipv6_for(gateway) != Some(ipv6) {
                network.leases.insert(ipv4, ipv6);
            }
        }
        network
    }
}

/// Chooses and validates the subnets and gateway for a network.
pub(super) fn choose(store: &Store, spec: &NetworkSpec) -> Result<SubnetAllocation, SubnetError> {
    let subnet = if spec.subnet.is_empty() && !spec.node_id.is_empty() {
        SubnetCandidates::new(store, spec).local().ok_or(SubnetError::Exhausted { pools: POOLS })?
    } else if spec.subnet.is_empty() {
        let ranges = SubnetCandidates::new(store, spec);
        let shared = (spec.name == DEFAULT_NETWORK)
            .then(|| ranges.find_unrouted(SHARED_PREFIX_LENGTH))
            .flatten();
        let found = shared.or_else(|| ranges.find_unrouted(PREFIX_LENGTH));
        found.or_else(|| ranges.least_routed()).ok_or(SubnetError::Exhausted { pools: POOLS })?
    } else {
        let Ok(subnet) = spec.subnet.parse::<Ipv4Net>() else {
            return Err(SubnetError::Malformed(spec.subnet.clone()));
        };
        if subnet.prefix_len() > 30 || !is_usable(subnet) {
            return Err(SubnetError::Unusable(subnet));
        }
        if let Some(other) = overlap(store, spec, subnet.into()) {
            return Err(SubnetError::Overlap { subnet, other });
        }
        subnet.trunc()
    };

    let gateway = if spec.gateway.is_empty() {
        subnet.hosts().next()
    } else {
        let is_host = |gateway: &Ipv4Addr| {
            subnet.contains(gateway) && ![subnet.network(), subnet.broadcast()].contains(gateway)
        };
        spec.gateway.parse::<Ipv4Addr>().ok().filter(is_host)
    };
    let Some(gateway) = gateway else {
        return Err(SubnetError::Gateway { gateway: spec.gateway.clone(), subnet });
    };

    let subnet6 = subnet6::choose(store, spec)?;
    Ok(SubnetAllocation { subnet, gateway: gateway.into(), subnet6 })
}

/// Maximum number of subnets per pool to compare when all of them overlap host routes.
const MAX_CANDIDATES: usize = 64;

/// Candidate subnets for a network. All nodes route an allocated subnet to containers, and workers'
/// routes are self-reported and untrusted. Workers may therefore only influence the choice within
/// the first pool that the managers' routes leave available.
struct SubnetCandidates<'a> {
    store: &'a Store,
    spec: &'a NetworkSpec,
    manager_routes: RouteSet,
    cluster_subnets: RouteSet,
    local_subnets: RouteSet,
}

impl<'a> SubnetCandidates<'a> {
    fn new(store: &'a Store, spec: &'a NetworkSpec) -> Self {
        Self {
            store,
            spec,
            manager_routes: RouteSet::from_managers(store),
            cluster_subnets: RouteSet::from_networks(other_cluster_networks(store, spec)),
            local_subnets: RouteSet::from_networks(local_networks(store, spec)),
        }
    }

    /// Returns the subnets of `pool` that overlap no other network.
    fn unused(&self, pool: Ipv4Net, length: u8) -> impl Iterator<Item = Ipv4Net> {
        allocation_order(
            self.store,
            pool.subnets(length).into_iter().flatten(),
            length - pool.prefix_len(),
        )
        .filter(|range| !self.cluster_subnets.overlaps(*range))
    }

    /// Returns the unused subnets of `pool` that overlap no manager's routes.
    fn unrouted_by_managers(&self, pool: Ipv4Net, length: u8) -> impl Iterator<Item = Ipv4Net> {
        self.unused(pool, length).filter(|range| !self.manager_routes.overlaps(*range))
    }

    /// Finds a subnet that overlaps no node's routes. If workers' routes cover a whole pool, only
    /// the first subnet of the next pool is tried.
    fn find_unrouted(&self, length: u8) -> Option<Ipv4Net> {
        let pools =
            POOLS.into_iter().map(|pool| self.unrouted_by_managers(pool, length).peekable());
        let mut pools = pools.filter_map(|mut ranges| ranges.peek().is_some().then_some(ranges));
        let routed = RouteSet::from_nodes(self.store.nodes());
        let first_pool = pools.next()?;
        let first_of_next_pool = pools.flatten().take(1);
        first_pool
            .chain(first_of_next_pool)
            .find(|range| !routed.overlaps(*range) && !self.local_subnets.overlaps(*range))
    }

    /// Finds a subnet for a local network, preferably outside the routes of all nodes. The search
    /// starts at the end of a pool, away from where cluster networks are allocated.
    fn local(&self) -> Option<Ipv4Net> {
        let descending = |pool: Ipv4Net| {
            Vec::from_iter(pool.subnets(PREFIX_LENGTH).into_iter().flatten()).into_iter().rev()
        };
        let node = self.spec.node_id.parse().ok().and_then(|id| self.store.node(id));
        let own_routes = RouteSet::from_nodes(node);
        let first_outside = |routed: &RouteSet| {
            let taken = [routed, &own_routes, &self.cluster_subnets, &self.local_subnets];
            POOLS
                .into_iter()
                .flat_map(descending)
                .find(|range| !taken.iter().any(|set| set.overlaps(*range)))
        };
        first_outside(&RouteSet::from_nodes(self.store.nodes()))
            .or_else(|| first_outside(&self.manager_routes))
    }

    /// Returns the subnet that overlaps routes on the fewest nodes. This fallback keeps one host's
    /// VPN routes from blocking the whole cluster. Affected nodes reject the network's tasks if the
    /// overlap is harmful.
    fn least_routed(&self) -> Option<Ipv4Net> {
        let open = |pool| {
            self.unrouted_by_managers(pool, PREFIX_LENGTH).take(MAX_CANDIDATES).collect::<Vec<_>>()
        };
        let unused = |pool| self.unused(pool, PREFIX_LENGTH).take(MAX_CANDIDATES);
        let ranges = POOLS.into_iter().map(open).find(|ranges| !ranges.is_empty());
        let ranges = ranges.unwrap_or_else(|| POOLS.into_iter().flat_map(unused).collect());
        let hosts: Vec<RouteSet> =
            self.store.nodes().map(|node| RouteSet::from_nodes([node])).collect();
        ranges
            .into_iter()
            .min_by_key(|range| hosts.iter().filter(|host| host.overlaps(*range)).count())
    }
}

/// Returns a pool's `1 << bits` subnets in allocation order, normally from the first. A node that
/// is down may still run containers on deleted networks, which would join any new network that
/// reuses the subnet. While any node is down, the order therefore starts at a varying offset in the
/// upper half.
pub(super) fn allocation_order<T>(
    store: &Store,
    ranges: impl Iterator<Item = T> + Clone,
    bits: u8,
) -> impl Iterator<Item = T> {
    let half = (1_usize << bits) / 2;
    let any_node_down = store.nodes().any(|node| node.status.state() == NodeState::Down);
    let first = if any_node_down { half + store.version() as usize % half.max(1) } else { 0 };
    ranges.clone().skip(first).chain(ranges.take(first))
}

/// Returns whether the subnet avoids loopback, multicast, link-local and other special-purpose
/// ranges (RFC 6890).
fn is_usable(subnet: Ipv4Net) -> bool {
    let ends = [subnet.network(), subnet.broadcast()];
    ends.iter().all(|address| {
        !(address.is_loopback()
            || address.is_multicast()
            || address.is_link_local()
            || address.octets()[0] == 0
            || address.octets()[0] >= 240)
    })
}

/// Describes a network or host route that overlaps `subnet`, if any. Hosts are expected to have
/// routes to the subnet of a LAN network.
pub(super) fn overlap(store: &Store, spec: &NetworkSpec, subnet: IpNet) -> Option<String> {
    let route = || {
        let (node, route) = routes(store, spec, subnet).next().filter(|_| spec.lan.is_none())?;
        Some(format!("the route {route} of node {}", node.spec.name))
    };
    let floating = || {
        let mut all =
            crate::ingress::floating_address::all(store).iter().filter(|_| spec.lan.is_none());
        let found =
            all.find(|entry| entry.address.parse::<IpAddr>().is_ok_and(|ip| subnet.contains(&ip)))?;
        Some(format!("the floating address {}", found.address))
    };

    first_overlap(local_networks(store, spec).into_iter(), subnet)
        .map(|network| format!("the local {network}"))
        .or_else(|| first_overlap(other_cluster_networks(store, spec), subnet))
        .or_else(route)
        .or_else(floating)
}

fn overlaps(first: &IpNet, second: &IpNet) -> bool {
    first.contains(second) || second.contains(first)
}

/// Returns the cluster networks except the one that `spec` describes.
pub(super) fn other_cluster_networks<'a>(
    store: &'a Store,
    spec: &'a NetworkSpec,
) -> impl Iterator<Item = &'a Arc<Network>> {
    store.cluster_networks().filter(move |network| network.spec.name != spec.name)
}

/// Returns the local networks of the nodes that `spec` extends to. Like host routes, their subnets
/// are chosen by untrusted nodes, so a search must index them instead of scanning them repeatedly.
pub(super) fn local_networks<'a>(store: &'a Store, spec: &NetworkSpec) -> Vec<&'a Arc<Network>> {
    match spec.node_id.parse() {
        Ok(node) => store.local_networks(node).collect(),
        Err(_) => store.networks().filter(|network| !network.spec.node_id.is_empty()).collect(),
    }
}

fn first_overlap<'a>(
    others: impl Iterator<Item = &'a Arc<Network>>,
    subnet: IpNet,
) -> Option<String> {
    for other in others {
        let mut ranges = other.subnet.into_iter().chain(other.subnet6.map(IpNet::V6));
        if let Some(taken) = ranges.find(|range| overlaps(range, &subnet)) {
            return Some(format!("network {} ({taken})", other.spec.name));
        }
    }
    None
}

/// Returns the network's nodes with a host route that overlaps `subnet`, each with its first such
/// route.
fn routes<'a>(
    store: &'a Store,
    spec: &NetworkSpec,
    subnet: IpNet,
) -> impl Iterator<Item = (&'a Arc<Node>, IpNet)> {
    let only: Option<NodeId> = spec.node_id.parse().ok();
    let shared = shares_subnet(spec).then(|| subnet.trunc());
    store.nodes().filter(move |node| only.is_none_or(|id| id == node.id)).filter_map(move |node| {
        let route = host_routes::routes(node)
            .find(|route| overlaps(route, &subnet) && Some(*route) != shared);
        route.map(|route| (node, route))
    })
}
