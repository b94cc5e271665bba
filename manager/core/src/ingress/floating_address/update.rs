//! Adds and removes floating addresses.

use std::net::{IpAddr, SocketAddr};

use ipnet::IpNet;
use shoal_proto::api::time::timestamp;
use shoal_proto::v1::{FloatingAddress, FloatingAddressUpdate};

use super::{all, contains};
use crate::clock_random::Context;
use crate::ingress;
use crate::store::{Changes, Network, Store};

const MAX_ADDRESSES: usize = 32;
/// Wider routes act as default routes.
const MIN_SUBNET_PREFIX_LEN: u8 = 8;

/// Error returned when the floating addresses cannot be changed as requested.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum AddressError {
    /// The text is not the address of a single host.
    #[error(
        "invalid floating address {0:?}: expected a unicast IP address without a prefix length, such as 192.0.2.10"
    )]
    Invalid(String),
    /// A node or a network has the address.
    #[error("cannot add {0}: it belongs to {1}; free the address there, or choose another")]
    InUse(IpAddr, String),
    /// The cluster does not have the address.
    #[error("{0} is not a floating address; \"ctl status\" lists them")]
    Unknown(IpAddr),
    /// An address would stop working without the webhook.
    #[error(
        "cannot remove the webhook: {0} is on no edge node's subnet; remove that address first"
    )]
    NeedsWebhook(String),
    /// The cluster would have too many addresses.
    #[error("a cluster can have at most {MAX_ADDRESSES} floating addresses")]
    TooMany,
    /// The cluster is a restored copy.
    #[error(
        "a restored cluster takes no floating address until \"ctl cluster resume\" has finished"
    )]
    Paused,
}

/// Parses an address that a host on a network can have.
///
/// # Errors
///
/// Returns an error for anything else, such as a subnet or a loopback address.
pub fn parse(text: &str) -> Result<IpAddr, AddressError> {
    let address = text.parse::<IpAddr>().ok().map(|address| address.to_canonical());
    address.filter(is_host_address).ok_or_else(|| AddressError::Invalid(text.to_owned()))
}

fn is_host_address(address: &IpAddr) -> bool {
    if address.is_loopback() || address.is_multicast() || address.is_unspecified() {
        return false;
    }
    match address {
        // 0.0.0.0/8 means "this network" (RFC 1122).
        IpAddr::V4(v4) => !v4.is_link_local() && !v4.is_broadcast() && v4.octets()[0] != 0,
        IpAddr::V6(v6) => !v6.is_unicast_link_local(),
    }
}

/// Names the node or the network that has `address`.
#[must_use]
pub fn owner(store: &Store, address: IpAddr) -> Option<String> {
    let text = address.to_string();
    let node = store.nodes().find(|node| {
        node.status.host_addresses.contains(&text)
            || node.status.address.parse::<SocketAddr>().is_ok_and(|own| own.ip() == address)
    });
    // A macvlan or ipvlan network shares the subnet of the nodes.
    let has_address = |network: &Network| match network.spec.lan {
        Some(_) => store.address_holder(network.id, address).is_some(),
        None => [network.subnet, network.subnet6.map(IpNet::V6)]
            .iter()
            .flatten()
            .any(|net| net.contains(&address)),
    };
    node.map(|node| format!("node {}", node.spec.name)).or_else(|| {
        let network = store.networks().find(|network| has_address(network))?;
        Some(format!("network {}", network.spec.name))
    })
}

/// Returns whether a route of an edge node covers both the address and one of the node's own.
fn is_on_subnet(store: &Store, address: &FloatingAddress) -> bool {
    crate::rules::edge::nodes(store).any(|node| {
        let routes =
            node.description.host_routes.iter().filter_map(|text| text.parse::<IpNet>().ok());
        routes.filter(|net| net.prefix_len() >= MIN_SUBNET_PREFIX_LEN).any(|net| {
            let covers = |text: &String| text.parse::<IpAddr>().is_ok_and(|ip| net.contains(&ip));
            covers(&address.address) && node.status.host_addresses.iter().any(covers)
        })
    })
}

/// Records a change to the addresses and the webhook. The caller validates the webhook.
///
/// # Errors
///
/// See [`AddressError`].
pub fn update(
    store: &Store,
    request: &FloatingAddressUpdate,
    context: &mut Context<'_>,
    changes: &mut Changes,
) -> Result<(), AddressError> {
    if store.is_paused() && !request.add.is_empty() {
        return Err(AddressError::Paused);
    }

    let mut addresses = all(store).to_vec();
    for text in &request.remove {
        let ip = parse(text)?;
        let address = ip.to_string();
        if !contains(store, &address) {
            return Err(AddressError::Unknown(ip));
        }
        addresses.retain(|floating| floating.address != address);
    }
    for text in &request.add {
        add(store, &mut addresses, parse(text)?, context)?;
    }

    if super::webhook(store).is_some()
        && request.webhook.as_ref().is_some_and(|webhook| webhook.url.is_empty())
        && let Some(routed) = addresses.iter().find(|floating| !is_on_subnet(store, floating))
    {
        return Err(AddressError::NeedsWebhook(routed.address.clone()));
    }

    ingress::edit_state(store, context, changes, |state| {
        if let Some(webhook) = &request.webhook {
            state.address_webhook = Some(webhook.clone()).filter(|webhook| !webhook.url.is_empty());
            for address in &mut addresses {
                address.confirmed_generation = 0;
                address.webhook_error = String::new();
            }
        }
        state.addresses = addresses;
        // The settings carry the assignments to the nodes.
        state.settings.get_or_insert_default();
    });
    Ok(())
}

/// Adds `ip` to `addresses` unless it is there. A suspended address is added again.
fn add(
    store: &Store,
    addresses: &mut Vec<FloatingAddress>,
    ip: IpAddr,
    context: &mut Context<'_>,
) -> Result<(), AddressError> {
    let address = ip.to_string();
    addresses.retain(|floating| floating.address != address || !floating.suspended);
    if addresses.iter().any(|floating| floating.address == address) {
        return Ok(());
    }

    if let Some(owner) = owner(store, ip) {
        return Err(AddressError::InUse(ip, owner));
    }
    if addresses.len() >= MAX_ADDRESSES {
        return Err(AddressError::TooMany);
    }

    addresses.push(FloatingAddress {
        address,
        key: format!("{:032x}", context.bits()),
        unverified: true,
        since: Some(timestamp(context.now)),
        ..FloatingAddress::default()
    });
    Ok(())
}
