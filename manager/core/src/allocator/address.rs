//! Allocation and validation of individual IP addresses.

use std::collections::BTreeSet;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use ipnet::IpNet;
use shoal_proto::NetworkId;
use shoal_proto::v1::NetworkAttachmentSpec;

use super::pool::{self, Pool};
use crate::network;
use crate::store::{Key, Network, Store};

/// Returns the first free address at or after `cursor`, wrapping around, and advances the cursor
/// past it.
pub(super) fn next_free(
    pool: &Pool,
    cursor: &mut u32,
    taken: impl Fn(IpAddr) -> bool,
) -> Option<IpAddr> {
    for step in 0..pool.count {
        let offset = (*cursor + step) % pool.count;
        let address = Ipv4Addr::from(pool.first + offset);
        if !pool.is_reserved(address) && !taken(address.into()) {
            *cursor = (offset + 1) % pool.count;
            return Some(address.into());
        }
    }
    None
}

/// Returns the requested static IPv4 address, deriving it from the IPv6 address if necessary.
/// Returns an empty string if none was requested.
pub(crate) fn wanted(network: &Network, wanted: &NetworkAttachmentSpec) -> Result<String, String> {
    let (address, text) = (&wanted.address, &wanted.address6);
    if text.is_empty() {
        return Ok(address.clone());
    }
    let name = &network.spec.name;
    let second: Ipv6Addr =
        text.parse().map_err(|_| format!("{text:?} is not an IPv6 address (network {name})"))?;
    let (Some(subnet), Some(subnet6)) = (network.subnet, network.subnet6) else {
        return Err(format!("address {second}: network {name} has no IPv6"));
    };
    if !subnet6.contains(&second) {
        return Err(format!("address {second} is not in network {name} ({subnet6})"));
    }
    if network.gateway.and_then(|gateway| network.second(gateway)) == Some(second) {
        return Err(format!("address {second} of network {name} is the gateway address"));
    }
    if second == subnet6.network() {
        return Err(format!("address {second} of network {name} is not a host address"));
    }
    let Some(first) = network.first(second) else {
        return Err(format!(
            "address {second} of network {name} has no corresponding address in {subnet}"
        ));
    };
    if address.is_empty() || address.parse() == Ok(first) {
        return Ok(first.to_string());
    }
    let follows = address.parse().ok().and_then(|address| network.second(address));
    Err(match follows {
        Some(follows) => format!(
            "address {second} of network {name} is paired with {first}; the IPv6 address for \
             {address} is {follows}"
        ),
        None => format!("address {address} is not in network {name} ({subnet})"),
    })
}

/// Parses a requested static address and checks that it is available.
pub(super) fn fixed(
    view: &Store,
    network: &Network,
    text: &str,
    given: &BTreeSet<(NetworkId, IpAddr)>,
) -> Result<IpAddr, String> {
    let name = &network.spec.name;
    let address: IpAddr =
        text.parse().map_err(|_| format!("{text:?} is not an address (network {name})"))?;
    if !network.subnet.is_some_and(|subnet| subnet.contains(&address)) {
        let subnet = network.subnet.map(|subnet| subnet.to_string()).unwrap_or_default();
        return Err(format!("address {address} is not in network {name} ({subnet})"));
    }
    if let Some(IpNet::V4(subnet)) = network.subnet
        && [subnet.network(), subnet.broadcast()].map(IpAddr::V4).contains(&address)
    {
        return Err(format!("address {address} of network {name} is not a host address"));
    }
    if network.gateway == Some(address) {
        return Err(format!("address {address} of network {name} is the gateway address"));
    }
    if let Some(purpose) = pool::reserved_for(network, address) {
        return Err(format!("address {address} of network {name} is reserved for {purpose}"));
    }
    if let Some(holder) = view.address_holder(network.id, address) {
        let holder = holder_of(view, holder);
        return Err(format!("address {address} of network {name} is held by {holder}"));
    }
    if given.contains(&(network.id, address)) {
        return Err(format!("address {address} of network {name} is allocated to another task"));
    }
    Ok(address)
}

/// Describes the holder of an address, by name if possible.
fn holder_of(view: &Store, holder: Key) -> String {
    match holder {
        Key::Container(id) => view.container(id).map(|one| network::holder_of(view, one)),
        Key::Task(id) => {
            view.task(id).map(|task| format!("task {}.{}", task.service_name, task.slot))
        }
        Key::Service(id) => {
            view.service(id).map(|service| format!("service {}", service.spec.name))
        }
        _ => None,
    }
    .unwrap_or_else(|| holder.to_string())
}

pub(super) fn with_prefix(address: IpAddr, subnet: IpNet) -> IpNet {
    IpNet::new(address, subnet.prefix_len()).unwrap_or_else(|_| address.into())
}
