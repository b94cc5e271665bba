//! Converts networks and volumes to Docker's inspect JSON.

use std::collections::BTreeMap;

use shoal_proto::net::dual_stack::AddressPairs;
use shoal_proto::v1::{GetNetworkResponse, Volume};

use super::time;
use crate::{Value, object};

/// Converts a network to Docker's `types.NetworkResource`.
pub fn network(found: &GetNetworkResponse) -> Value {
    let network = found.network.clone().unwrap_or_default();
    let spec = network.spec();
    let meta = network.meta.unwrap_or_default();
    let range = |subnet: &str, gateway: &str| {
        let (ip_range, reserved) = match subnet == network.subnet {
            true => (spec.ip_range.as_str(), spec.aux_addresses.clone()),
            false => (spec.ip_range6.as_str(), spec.aux_addresses6.clone()),
        };
        object! {
            "Subnet": subnet,
            "IPRange": Value::from(ip_range).or_omitted(),
            "Gateway": Value::from(gateway).or_omitted(),
            "AuxiliaryAddresses": Value::map_or_null(reserved).or_omitted(),
        }
    };
    let mut ranges = Vec::new();
    if !network.subnet.is_empty() {
        ranges.push(range(&network.subnet, &network.gateway));
    }
    if !network.subnet6.is_empty() {
        let subnets = network.subnet.parse().ok().zip(network.subnet6.parse().ok());
        let gateway =
            subnets.zip(network.gateway.parse().ok()).and_then(|((subnet, subnet6), ipv4)| {
                AddressPairs::from_network(&network).to_ipv6(subnet, subnet6, ipv4)
            });
        ranges
            .push(range(&network.subnet6, &gateway.map(|one| one.to_string()).unwrap_or_default()));
    }
    // Docker appends the subnet's prefix length to addresses.
    let within = |address: &str, subnet: &str| match subnet.split_once('/') {
        Some((_, length)) if !address.is_empty() => format!("{address}/{length}"),
        _ => address.to_owned(),
    };
    let held = found.allocated.iter().map(|held| {
        let entry = object! {
            "Name": &held.name,
            "EndpointID": super::derived_id(&held.id, &network.id),
            "MacAddress": &held.mac_address,
            "IPv4Address": within(&held.address, &network.subnet),
            "IPv6Address": within(&held.address6, &network.subnet6),
            "Holder": &held.holder,
        };
        (held.id.clone(), entry)
    });
    let mut options = spec.lan.clone().unwrap_or_default().options;
    options.extend(spec.bridge().driver_options());
    if spec.encrypted {
        options.insert("encrypted".to_owned(), String::new());
    }
    if spec.mtu > 0 {
        options.insert("com.docker.network.driver.mtu".to_owned(), spec.mtu.to_string());
    }
    if !spec.docker_options.is_empty() {
        options.clone_from(&spec.docker_options);
    }
    object! {
        "Name": &spec.name,
        "Id": &network.id,
        "Created": time(meta.created_at.as_ref()),
        "Scope": spec.scope(),
        "Driver": spec.driver(),
        "EnableIPv4": true,
        "EnableIPv6": spec.enable_ipv6,
        "IPAM": object! { "Driver": "default", "Options": Value::NIL, "Config": ranges },
        "Internal": spec.internal,
        "Attachable": spec.attachable,
        "Ingress": false,
        "ConfigFrom": object! { "Network": "" },
        "ConfigOnly": false,
        "Containers": held.collect::<BTreeMap<_, _>>(),
        "Options": options,
        "Labels": spec.labels.clone(),
    }
}

/// Converts a volume to Docker's `types.Volume`, adding `UsedBy`.
pub fn volume(volume: &Volume) -> Value {
    object! {
        "CreatedAt": time(volume.created_at.as_ref()),
        "Driver": &volume.driver,
        "Labels": volume.labels.clone(),
        "Mountpoint": &volume.mountpoint,
        "Name": &volume.name,
        "Options": volume.options.clone(),
        "Scope": "local",
        "UsedBy": volume.used_by.clone(),
    }
}
