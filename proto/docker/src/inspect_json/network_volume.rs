//! Converts networks and volumes to Docker's inspect JSON.

use std::collections::BTreeMap;

use shoal_proto::net::dual_stack::AddressPairs;
use shoal_proto::v1::{GetNetworkResponse, Network, NetworkSpec, Volume};

use super::time;
use crate::{Value, object};

/// Converts a network to Docker's `types.NetworkResource`.
pub fn network(found: &GetNetworkResponse) -> Value {
    let network = found.network.clone().unwrap_or_default();
    let spec = network.spec();
    let meta = network.meta.unwrap_or_default();

    object! {
        "Name": &spec.name,
        "Id": &network.id,
        "Created": time(meta.created_at.as_ref()),
        "Scope": spec.scope(),
        "Driver": spec.driver(),
        "EnableIPv4": true,
        "EnableIPv6": spec.enable_ipv6,
        "IPAM": object! { "Driver": "default", "Options": Value::NIL, "Config": ranges(&network) },
        "Internal": spec.internal,
        "Attachable": spec.attachable,
        "Ingress": false,
        "ConfigFrom": object! { "Network": "" },
        "ConfigOnly": false,
        "Containers": containers(found, &network),
        "Options": driver_options(spec),
        "Labels": spec.labels.clone(),
    }
}

/// Returns the IPAM configuration of each of the network's subnets.
fn ranges(network: &Network) -> Vec<Value> {
    let spec = network.spec();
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
        ranges.push(range(&network.subnet6, &gateway6(network).unwrap_or_default()));
    }
    ranges
}

/// Returns the IPv6 address that is paired with the IPv4 gateway.
fn gateway6(network: &Network) -> Option<String> {
    let subnet = network.subnet.parse().ok()?;
    let subnet6 = network.subnet6.parse().ok()?;
    let gateway = network.gateway.parse().ok()?;
    let address = AddressPairs::from_network(network).to_ipv6(subnet, subnet6, gateway)?;
    Some(address.to_string())
}

fn containers(found: &GetNetworkResponse, network: &Network) -> BTreeMap<String, Value> {
    // Docker appends the subnet's prefix length to addresses.
    let within = |address: &str, subnet: &str| match subnet.split_once('/') {
        Some((_, length)) if !address.is_empty() => format!("{address}/{length}"),
        _ => address.to_owned(),
    };

    let mut containers = BTreeMap::new();
    for held in &found.allocated {
        let entry = object! {
            "Name": &held.name,
            "EndpointID": super::derived_id(&held.id, &network.id),
            "MacAddress": &held.mac_address,
            "IPv4Address": within(&held.address, &network.subnet),
            "IPv6Address": within(&held.address6, &network.subnet6),
            "Holder": &held.holder,
        };
        containers.insert(held.id.clone(), entry);
    }
    containers
}

fn driver_options(spec: &NetworkSpec) -> BTreeMap<String, String> {
    if !spec.docker_options.is_empty() {
        return spec.docker_options.clone();
    }

    let mut options = spec.lan.clone().unwrap_or_default().options;
    options.extend(spec.bridge().driver_options());
    if spec.encrypted {
        options.insert("encrypted".to_owned(), String::new());
    }
    if spec.mtu > 0 {
        options.insert("com.docker.network.driver.mtu".to_owned(), spec.mtu.to_string());
    }
    options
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
