//! The addresses from which the dashboard and the API can be used.
//!
//! One list covers the domain and the API port, because either leads to the same API. It has the
//! meaning of a route's `allow`: a range does not admit the nodes and containers inside it.

use std::net::{IpAddr, SocketAddr};

use ipnet::IpNet;
use shoal_proto::spec::route::{ClusterAddresses, parse_range};
use shoal_proto::v1::SetDashboardDomainRequest;

use super::DomainError;
use crate::store::Store;

/// Returns the stored addresses and CIDR ranges. An empty list admits all clients.
#[must_use]
pub fn ranges(store: &Store) -> &[String] {
    crate::ingress::state(store).map_or(&[][..], |state| &state.dashboard_allow)
}

/// Returns whether the stored list admits `client`.
#[must_use]
pub fn admits(store: &Store, client: IpAddr) -> bool {
    is_admitted_by(store, ranges(store), client)
}

/// Checks that the remote client who sends `request` can still connect afterwards.
///
/// # Errors
/// Fails if the request has a list that does not admit `client`.
pub fn check_sender(
    store: &Store,
    request: &SetDashboardDomainRequest,
    client: IpAddr,
) -> Result<(), DomainError> {
    match &request.allow {
        Some(list) if !is_admitted_by(store, &list.ranges, client) => {
            Err(DomainError::LockedOut(client.to_string()))
        }
        _ => Ok(()),
    }
}

fn is_admitted_by(store: &Store, list: &[String], client: IpAddr) -> bool {
    let ranges: Vec<IpNet> = list.iter().filter_map(|text| parse_range(text)).collect();
    list.is_empty() || cluster_addresses(store).matches(&ranges, client.to_canonical())
}

fn cluster_addresses(store: &Store) -> ClusterAddresses {
    let mut nodes: Vec<IpAddr> = Vec::new();
    for node in store.nodes() {
        nodes.extend(node.status.address.parse::<SocketAddr>().ok().map(|address| address.ip()));
        let others = node.status.host_addresses.iter();
        nodes.extend(others.filter_map(|text| text.parse::<IpAddr>().ok()));
    }

    let mut gateways = Vec::new();
    for network in store.networks() {
        if let Some(subnet) = network.subnet {
            let gateway = network.gateway.unwrap_or(subnet.addr());
            gateways.extend(IpNet::new(gateway, subnet.prefix_len()).ok());
        }
        gateways.extend(network.subnet6.map(IpNet::V6));
    }
    ClusterAddresses::new(nodes, gateways)
}
