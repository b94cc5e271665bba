//! Allocates IPv6 subnets: the requested subnet, or the next subnet in the cluster's prefix that
//! overlaps no other network or host route.

use std::net::Ipv6Addr;

use ipnet::Ipv6Net;
use shoal_proto::net::dual_stack;
use shoal_proto::v1::NetworkSpec;

use super::error::SubnetError;
use super::host_routes::RouteSet;
use super::subnet::{allocation_order, local_networks, other_cluster_networks, overlap};
use crate::store::Store;

/// Prefix length of allocated subnets (RFC 4291, section 2.5.4).
const PREFIX_LENGTH: u8 = 64;

/// Chooses the network's IPv6 subnet. Returns `None` if IPv6 is disabled.
pub(super) fn choose(store: &Store, spec: &NetworkSpec) -> Result<Option<Ipv6Net>, SubnetError> {
    if let Some(subnet) = dual_stack::requested_subnet(spec)? {
        return match overlap(store, spec, subnet.into()) {
            Some(other) => Err(SubnetError::OverlapIpv6 { subnet, other }),
            None => Ok(Some(subnet)),
        };
    }
    if !spec.enable_ipv6 {
        return Ok(None);
    }

    let pool = pool(store);
    let cluster_subnets = RouteSet::from_networks(other_cluster_networks(store, spec));
    let local_subnets = RouteSet::from_networks(local_networks(store, spec));
    let find_free = |routed: RouteSet, avoid_local: bool| {
        let ranges = pool.subnets(PREFIX_LENGTH).into_iter().flatten();
        allocation_order(store, ranges, PREFIX_LENGTH - pool.prefix_len()).find(|subnet| {
            let is_taken_locally = avoid_local && local_subnets.overlaps(*subnet);
            !(routed.overlaps(*subnet) || cluster_subnets.overlaps(*subnet) || is_taken_locally)
        })
    };

    // A worker whose routes or local networks cover the whole pool must not block allocation.
    let is_local_network = !spec.node_id.is_empty();
    match find_free(RouteSet::from_nodes(store.nodes()), true)
        .or_else(|| find_free(RouteSet::from_managers(store), is_local_network))
    {
        Some(subnet) => Ok(Some(subnet)),
        None => Err(SubnetError::ExhaustedIpv6 { pool }),
    }
}

/// Returns the cluster's unique local /48 in fd00::/8 (RFC 4193, section 3.2). The global ID is a
/// hash of the random cluster ID, so it is stable.
fn pool(store: &Store) -> Ipv6Net {
    let cluster = store.cluster().map(|cluster| cluster.state.id.as_str()).unwrap_or_default();
    // 64-bit FNV-1a, folded to 40 bits.
    let hash = cluster.bytes().fold(0xcbf2_9ce4_8422_2325_u64, |hash, byte| {
        (hash ^ u64::from(byte)).wrapping_mul(0x0100_0000_01b3)
    });
    let global_id = (hash ^ (hash >> 40)) & 0xff_ffff_ffff;
    // The prefix is the byte 0xfd, followed by the 40 bits of the global ID.
    Ipv6Net::new_assert(Ipv6Addr::from((0xfd_u128 << 120) | (u128::from(global_id) << 80)), 48)
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use ipnet::IpNet;
    use shoal_proto::v1::ClusterState;

    use super::*;
    use crate::allocator::Allocator;
    use crate::store::{self, Meta};
    use crate::testing::{Cluster, dual_stack, network, node};

    fn cluster(id: &str) -> Cluster {
        let mut cluster = Cluster::default();
        let state = ClusterState { id: id.to_owned(), ..ClusterState::default() };
        cluster.put(store::Cluster { meta: Meta::default(), state });
        cluster
    }

    /// Creates a network that requests `subnet6`, runs the allocator and returns the allocated
    /// subnet.
    fn allocate(cluster: &mut Cluster, number: u128, subnet6: &str) -> Option<Ipv6Net> {
        let net = network(number, &format!("net-{number}"), "");
        let id = net.id;
        cluster.put(dual_stack(net, subnet6));
        let mut allocator = Allocator::default();
        cluster.commit(|store, context, changes| allocator.run(store, context, changes));
        cluster.store.network(id).and_then(|network| network.subnet6)
    }

    #[test]
    fn default_subnets_are_unique_local_and_per_cluster() {
        let ula: Ipv6Net = "fd00::/8".parse().unwrap();
        let mut first = BTreeSet::new();
        for id in ["", "0", "3wrqbqs1eyjbajtsgqc5tj8nm", "3wrqbqs1eyjbajtsgqc5tj8nn"] {
            let subnet = allocate(&mut cluster(id), 1, "").unwrap();
            assert!(ula.contains(&subnet) && subnet.prefix_len() == 64, "{subnet}");
            assert_eq!(
                allocate(&mut cluster(id), 1, ""),
                Some(subnet),
                "allocation is deterministic"
            );
            first.insert(subnet);
        }
        assert_eq!(first.len(), 4, "{first:?}");
    }

    #[test]
    fn worker_routes_cannot_block_allocation() {
        let mut cluster = cluster("a");
        let mut host = node(1);
        let many = (0..50_000).map(|number| format!("2001:db8:{number:x}::/64"));
        host.description.host_routes = many.chain(["fd00::/8".to_owned()]).collect();
        cluster.put(host);
        assert_eq!(allocate(&mut cluster, 1, ""), pool(&cluster.store).subnets(64).unwrap().next());
    }

    #[test]
    fn subnets_avoid_other_networks_and_host_routes() {
        let mut cluster = cluster("a");
        let pool = pool(&cluster.store);
        let mut own = pool.subnets(64).unwrap();
        let (first, second, third) =
            (own.next().unwrap(), own.next().unwrap(), own.next().unwrap());
        let mut host = node(1);
        // The default route is ignored.
        host.description.host_routes = vec!["::/0".to_owned(), second.to_string()];
        cluster.put(host);
        // Request part of the subnet that would be allocated next.
        let requested = Ipv6Net::new(third.network(), 112).unwrap();
        assert_eq!(allocate(&mut cluster, 1, ""), Some(first));
        assert_eq!(allocate(&mut cluster, 2, &requested.to_string()), Some(requested));
        assert_eq!(allocate(&mut cluster, 3, &second.to_string()), None);
        assert_eq!(allocate(&mut cluster, 4, &third.to_string()), None);
        let free = allocate(&mut cluster, 5, "");
        assert_eq!(free, own.next());
        let ranges = cluster
            .store
            .networks()
            .flat_map(|network| network.subnet.into_iter().chain(network.subnet6.map(IpNet::V6)));
        let ranges: Vec<IpNet> = ranges.collect();
        for (number, range) in ranges.iter().enumerate() {
            let mut others = ranges.iter().skip(number + 1);
            let clash = others.find(|other| range.contains(*other) || other.contains(range));
            assert_eq!(clash, None, "{range}");
        }
    }

    #[test]
    fn ipv4_only_network_gets_no_ipv6_subnet() {
        let mut cluster = cluster("a");
        let net = network(1, "net", "10.9.0.0/24");
        let id = net.id;
        cluster.put(net);
        let mut allocator = Allocator::default();
        cluster.commit(|store, context, changes| allocator.run(store, context, changes));
        let net = cluster.store.network(id).unwrap();
        assert_eq!((net.subnet.is_some(), net.subnet6), (true, None));
        assert_eq!(net.ipv6_for(crate::testing::ip("10.9.0.1")), None);
    }
}
