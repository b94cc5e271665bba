//! Converts the top-level `networks:` section.

use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use ipnet::{Ipv4Net, Ipv6Net};
use shoal_proto::net::dual_stack::{self, AddressPairs, DualStackError};
use shoal_proto::net::static_ip;
use shoal_proto::v1::{AddressPair, LanSpec, NetworkSpec, StackNetwork, StackService};

use super::{driver_opts, ip_range};
use crate::Project;
use crate::diagnostic::Log;
use crate::mapping_reader::Section;
use crate::syntax_tree::{Key, Node, SourceLocation};

/// Returns the non-external networks, keyed as in the compose file.
pub(super) fn owned_networks(networks: &[StackNetwork]) -> BTreeMap<String, NetworkSpec> {
    let owned = networks.iter().filter(|network| !network.external);
    owned.filter_map(|network| Some((network.key.clone(), network.spec.clone()?))).collect()
}

/// Adds the default network if the project lacks it. Services with `network_mode: bridge` attach to
/// it, although they do not cause Compose to declare it.
pub(super) fn declare_default(networks: &mut Vec<StackNetwork>, project: &str) {
    if networks.iter().all(|network| network.key != "default") {
        let spec = NetworkSpec { name: format!("{project}_default"), ..NetworkSpec::default() };
        networks.push(StackNetwork {
            key: "default".to_owned(),
            spec: Some(spec),
            external: false,
        });
    }
}

/// Returns a network's IPv4 and IPv6 subnets if both are set.
fn subnets(spec: &NetworkSpec) -> Option<(Ipv4Net, Ipv6Net)> {
    Some((spec.subnet.parse().ok()?, dual_stack::requested_subnet(spec).ok()??))
}

/// Records in each network the static IPv4/IPv6 address pairs that differ from the default mapping.
/// Returns the first conflict and its network's key.
pub(super) fn record_address_pairs(
    networks: &mut [StackNetwork],
    services: &[StackService],
) -> Option<(String, DualStackError)> {
    let tasks = services.iter().filter_map(|service| service.spec.as_ref()?.task.as_ref());
    let mut requested: BTreeMap<&str, Vec<(Ipv4Addr, Ipv6Addr)>> = BTreeMap::new();
    let attachments = tasks.flat_map(|task| &task.networks);
    for attached in attachments.filter(|attached| !attached.address6.is_empty()) {
        if let (Ok(ipv4), Ok(ipv6)) = (attached.address.parse(), attached.address6.parse()) {
            requested.entry(&attached.network_id).or_default().push((ipv4, ipv6));
        }
    }

    for network in networks.iter_mut().filter(|network| !network.external) {
        let Some(requested) = requested.get(network.key.as_str()) else { continue };
        let Some(spec) = &mut network.spec else { continue };
        let Some((subnet, subnet6)) = subnets(spec) else { continue };

        // Invalid addresses have already been reported.
        let is_valid = |address: IpAddr| static_ip::check(spec, address).is_ok();
        let pairs: Vec<AddressPair> = requested
            .iter()
            .filter(|(ipv4, ipv6)| is_valid((*ipv4).into()) && is_valid((*ipv6).into()))
            .filter_map(|(ipv4, ipv6)| dual_stack::pair(subnet, subnet6, *ipv4, *ipv6))
            .collect();
        spec.pairs.extend(pairs);
        if let Err(error) = AddressPairs::from_spec(spec) {
            return Some((network.key.clone(), error));
        }
    }
    None
}

/// Returns the location and attribute path of the `ipv6_address` that caused `error`.
pub(super) fn locate_error(
    project: &Project,
    network: &str,
    error: &DualStackError,
) -> Option<(SourceLocation, String)> {
    let DualStackError::Pair { address, address6, .. } = error else { return None };
    project.services().find_map(|(key, service)| {
        let attached = service.get("networks")?.get(network)?;
        let has_address = |name: &str, requested: &str| {
            let parsed = attached.text_of(name).and_then(|text| text.parse::<IpAddr>().ok());
            parsed.is_some_and(|parsed| parsed.to_string() == requested)
        };
        let place = attached.get("ipv6_address")?.location;
        let path = format!("services.{}.networks.{network}.ipv6_address", key.name);
        (has_address("ipv4_address", address) && has_address("ipv6_address", address6))
            .then_some((place, path))
    })
}

pub(super) fn read<'a>(
    networks: impl Iterator<Item = (&'a Key, &'a Node)>,
    log: &mut Log,
) -> Vec<StackNetwork> {
    networks.map(|(key, node)| read_network(key, node, log)).collect()
}

fn read_network(key: &Key, node: &Node, log: &mut Log) -> StackNetwork {
    let mut section = Section::new(&format!("networks.{}", key.name), node);
    let mut lan = section.parsed("driver", log, parse_driver).flatten();
    let enable_ipv6 = section.flag("enable_ipv6").unwrap_or(false);
    let mut spec = NetworkSpec {
        name: section.text("name").unwrap_or_default(),
        internal: section.flag("internal").unwrap_or(false),
        attachable: section.flag("attachable").unwrap_or(false),
        labels: section.labels("labels"),
        enable_ipv6,
        ..NetworkSpec::default()
    };
    driver_opts::read(&mut section, &mut lan, &mut spec, log);
    ipam(&mut section, &mut spec, log);

    let external = section.flag("external").unwrap_or(false);
    if let Some(lan) = lan.filter(|_| !external) {
        let path = section.key_path("driver_opts");
        match lan.apply_to(&mut spec) {
            Err(error) => log.error(key.location, format!("{path}: {error}")),
            Ok(()) if spec.lan.is_none() => {
                log.warn_at(key.location, &path, &"no parent is set, so the network is internal");
            }
            Ok(()) => {}
        }
    }

    if section.flag("enable_ipv4") == Some(false) {
        let path = section.key_path("enable_ipv4");
        log.error(key.location, format!("{path}: a network without IPv4 is not supported yet"));
    }
    section.finish(log);
    StackNetwork { key: key.name.clone(), spec: Some(spec), external }
}

/// Validates a network driver. Returns the initial LAN settings for macvlan and ipvlan.
fn parse_driver(driver: &str) -> Result<Option<LanSpec>, String> {
    match driver {
        "bridge" | "overlay" | "default" | "" => Ok(None),
        "macvlan" | "ipvlan" => Ok(LanSpec::for_driver(driver)),
        "host" | "none" => Err(format!(
            "the {driver} driver is not supported; set network_mode: {driver} on the services \
             instead"
        )),
        other => Err(format!(
            "{other:?} is not supported; valid values: bridge, overlay, macvlan, ipvlan"
        )),
    }
}

/// An `ipam.config` entry.
struct IpamEntry {
    place: SourceLocation,
    subnet: Option<(SourceLocation, String)>,
    gateway: Option<(SourceLocation, String)>,
    options: ip_range::RangeOptions,
}

impl IpamEntry {
    fn read(path: &str, node: &Node, log: &mut Log) -> Self {
        let mut section = Section::new(path, node);
        let mut text = |key| section.location_of(key).zip(section.text(key));
        let subnet = text("subnet");
        let gateway = text("gateway");
        let options = ip_range::RangeOptions::read(&mut section);
        section.finish(log);
        Self { place: node.location, subnet, gateway, options }
    }

    fn is_ipv6(&self) -> bool {
        let text = self.subnet.as_ref().or(self.gateway.as_ref());
        text.is_some_and(|(_, text)| text.contains(':'))
    }
}

/// Converts `ipam:`, allowing one IPv4 and one IPv6 subnet, as in Docker.
fn ipam(section: &mut Section<'_>, spec: &mut NetworkSpec, log: &mut Log) {
    let path = section.key_path("ipam");
    let Some(mut ipam) = section.subsection("ipam") else { return };
    ipam.parsed("driver", log, |driver| match driver {
        "default" | "" => Ok(()),
        other => Err(format!("unsupported IPAM driver {other:?}; remove it to use the default")),
    });
    ipam.warn_no_effect("options", "the default IPAM driver has no options", log);
    let path = format!("{path}.config");
    let entries = ipam.items("config");
    ipam.finish(log);

    let mut ipv4_range = None;
    let mut ipv6_range = None;
    for node in entries {
        let range = IpamEntry::read(&path, node, log);
        let (family_range, family) = match range.is_ipv6() {
            true => (&mut ipv6_range, "IPv6"),
            false => (&mut ipv4_range, "IPv4"),
        };
        if family_range.is_some() {
            log.error(range.place, format!("{path}: a network can have only one {family} range"));
            continue;
        }
        *family_range = Some(range);
    }

    if let Some(range) = ipv4_range {
        spec.subnet = range.subnet.map(|(_, text)| text).unwrap_or_default();
        spec.gateway = range.gateway.map(|(_, text)| text).unwrap_or_default();
        range.options.apply(spec, log);
    }
    if let Some(range) = ipv6_range {
        apply_ipv6_entry(&path, range, spec, log);
    }
}

/// Applies the IPv6 entry of `ipam.config` to `spec`.
fn apply_ipv6_entry(path: &str, range: IpamEntry, spec: &mut NetworkSpec, log: &mut Log) {
    if !spec.enable_ipv6 {
        // Docker also ignores it.
        log.warn_at(range.place, &path, &"has no effect without enable_ipv6: true");
        return;
    }

    if let Some((place, text)) = range.subnet {
        spec.subnet6 = text;
        if let Err(error) = dual_stack::requested_subnet(spec) {
            log.error(place, format!("{path}.subnet: {error}"));
            return;
        }
    }
    range.options.apply_ipv6(spec, log);
    if let Some((place, gateway)) = range.gateway
        && let Err(error) = dual_stack::set_gateway(spec, &gateway)
    {
        log.error(place, format!("{path}.gateway: {error}"));
    }
}
