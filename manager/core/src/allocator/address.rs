//! Allocation and validation of individual IP addresses.

use std::collections::BTreeSet;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use ipnet::IpNet;
use shoal_proto::NetworkId;
use shoal_proto::v1::NetworkAttachmentSpec;

use super::error::{AddressConflict, AllocationError};
use super::pool::{self, Pool};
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
pub(crate) fn requested_address(
    network: &Network,
    requested: &NetworkAttachmentSpec,
) -> Result<String, AllocationError> {
    let (address, text) = (&requested.address, &requested.address6);
    if text.is_empty() {
        return Ok(address.clone());
    }
    let name = &network.spec.name;
    let ipv6: Ipv6Addr = text.parse().map_err(|_| AllocationError::MalformedIpv6 {
        network: name.clone(),
        text: text.clone(),
    })?;
    let unavailable = |source| AllocationError::Unavailable {
        network: name.clone(),
        address: ipv6.into(),
        source,
    };
    let (Some(subnet), Some(subnet6)) = (network.subnet, network.subnet6) else {
        return Err(AllocationError::NoIpv6 { network: name.clone(), address: ipv6 });
    };
    if !subnet6.contains(&ipv6) {
        return Err(AllocationError::OutsideSubnet {
            network: name.clone(),
            address: ipv6.to_string(),
            subnet: subnet6.into(),
        });
    }
    if network.gateway.and_then(|gateway| network.ipv6_for(gateway)) == Some(ipv6) {
        return Err(unavailable(AddressConflict::Gateway));
    }
    if ipv6 == subnet6.network() {
        return Err(unavailable(AddressConflict::NotHost));
    }
    let Some(ipv4) = network.ipv4_for(ipv6) else {
        return Err(unavailable(AddressConflict::Unpaired { subnet }));
    };
    if address.is_empty() || address.parse() == Ok(ipv4) {
        return Ok(ipv4.to_string());
    }
    let paired = address.parse().ok().and_then(|address| network.ipv6_for(address));
    Err(match paired {
        Some(paired) => unavailable(AddressConflict::PairMismatch {
            paired: ipv4,
            requested: address.clone(),
            expected: paired,
        }),
        None => AllocationError::OutsideSubnet {
            network: name.clone(),
            address: address.clone(),
            subnet,
        },
    })
}

/// Parses a requested static address and checks that it is available.
pub(super) fn validate_static(
    view: &Store,
    network: &Network,
    text: &str,
    allocated: &BTreeSet<(NetworkId, IpAddr)>,
) -> Result<IpAddr, AllocationError> {
    let name = &network.spec.name;
    let address: IpAddr = text
        .parse()
        .map_err(|_| AllocationError::Malformed { network: name.clone(), text: text.to_owned() })?;
    let unavailable =
        |source| AllocationError::Unavailable { network: name.clone(), address, source };
    let subnet = network.subnet.ok_or_else(|| AllocationError::NoSubnet(name.clone()))?;
    if !subnet.contains(&address) {
        return Err(AllocationError::OutsideSubnet {
            network: name.clone(),
            address: address.to_string(),
            subnet,
        });
    }
    if let IpNet::V4(subnet) = subnet
        && [subnet.network(), subnet.broadcast()].map(IpAddr::V4).contains(&address)
    {
        return Err(unavailable(AddressConflict::NotHost));
    }
    if network.gateway == Some(address) {
        return Err(unavailable(AddressConflict::Gateway));
    }
    if let Some(purpose) = pool::reserved_for(network, address) {
        return Err(unavailable(AddressConflict::Reserved { purpose: purpose.to_owned() }));
    }
    if let Some(holder) = view.address_holder(network.id, address) {
        let holder = describe_holder(view, holder);
        return Err(unavailable(AddressConflict::Held { holder }));
    }
    if allocated.contains(&(network.id, address)) {
        return Err(unavailable(AddressConflict::Allocated));
    }
    Ok(address)
}

/// Describes the holder of an address, by name if possible.
fn describe_holder(view: &Store, holder: Key) -> String {
    match holder {
        Key::Container(id) => view.container(id).map(|one| view.describe_container(one)),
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
