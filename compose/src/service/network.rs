//! Converts a service's `networks:` and `network_mode:`.

use std::cmp::Reverse;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use shoal_proto::net::{interface, mac, static_ip};
use shoal_proto::spec::namespace::NamespaceMode;
use shoal_proto::v1::{InterfaceSpec, NetworkAttachmentSpec, NetworkSpec};

use super::namespace;
use crate::diagnostic::Log;
use crate::mapping_reader::{Section, parse_int};
use crate::stack::ProjectIndex;

/// Network-related attributes, and whether each still applies with `network_mode` `host` or `none`.
const NETWORK_ATTRIBUTES: [(&str, bool); 7] = [
    ("ports", false),
    ("links", false),
    ("external_links", false),
    ("extra_hosts", true),
    ("dns", true),
    ("dns_opt", true),
    ("dns_search", true),
];

/// Warns about attributes that have no effect in the given network mode.
pub(super) fn check_mode(service: &Section<'_>, mode: &str, log: &mut Log) {
    let is_shared = matches!(
        NamespaceMode::parse(mode),
        NamespaceMode::Service(_) | NamespaceMode::Container(_)
    );
    if !is_shared && !["host", "none"].contains(&mode) {
        return;
    }

    for (key, still_applies) in NETWORK_ATTRIBUTES {
        // None of the attributes applies in another container's network namespace.
        if still_applies && !is_shared {
            continue;
        }
        if let Some(place) = service.location_of(key) {
            let path = service.key_path(key);
            log.warn_at(place, &path, &format!("has no effect with network_mode {mode}"));
        }
    }
}

/// Converts `network_mode:`. Returns an empty string if the service attaches to networks instead.
pub(super) fn mode(
    names: &ProjectIndex<'_>,
    name: &str,
    service: &mut Section<'_>,
    log: &mut Log,
) -> String {
    let keywords = ["host", "none", "bridge", "default"];
    let mode = match namespace::read(names, name, service, "network_mode", &keywords, log) {
        // Use the stack's default network, which offers everything Docker's default bridge does,
        // plus DNS.
        mode if ["bridge", "default"].contains(&mode.as_str()) => String::new(),
        mode => mode,
    };
    if !mode.is_empty() {
        service.ignore(&["networks"]);
        let rule = "with this network_mode, the container has no interface of its own";
        service.warn_no_effect("mac_address", rule, log);
    }
    mode
}

/// Warns about a name that Docker Compose accepts but that is invalid in DNS (RFC 1035, 2.3.4).
fn check_name(
    name: &str,
    (place, path): (crate::syntax_tree::SourceLocation, &str),
    log: &mut Log,
) {
    let is_label = |label: &str| label.len() <= 63 && !label.contains(char::is_whitespace);
    if name.len() > 253 || !name.split('.').all(is_label) {
        let rule = "DNS labels are limited to 63 characters and cannot contain spaces";
        log.warn_at(place, &path, &format!("{name:?} will not resolve: {rule}"));
    }
}

/// Returns the service's network attachments in interface order, with the service and container
/// names as aliases.
pub(super) fn read(
    names: &ProjectIndex<'_>,
    (name, container_name): (&str, &str),
    service: &mut Section<'_>,
    log: &mut Log,
) -> Vec<NetworkAttachmentSpec> {
    check_name(name, (service.location(), service.path()), log);
    let service_mac = service.parsed("mac_address", log, mac_address);
    let attach = |network: &str, mut aliases: Vec<String>| {
        aliases.extend((!container_name.is_empty()).then(|| container_name.to_owned()));
        aliases.insert(0, name.to_owned());
        let network_id = network.to_owned();
        NetworkAttachmentSpec { network_id, aliases, ..NetworkAttachmentSpec::default() }
    };

    let mut attachments: Vec<(i64, NetworkAttachmentSpec)> = Vec::new();
    match service.subsection("networks") {
        None => attachments.push((0, attach("default", Vec::new()))),
        Some(networks) => {
            for (name, node) in networks.entries() {
                let mut section = Section::new(&networks.key_path(name), node);
                let aliases = read_aliases(&mut section, log);
                let mut attached = attach(name, aliases);
                addresses(names.networks.get(name), &mut section, &mut attached, log);
                attached.interface = read_interface(&mut section, log);
                let priority = section.parsed("priority", log, parse_int::<i64>).unwrap_or(0);
                section.finish(log);
                attachments.push((priority, attached));
            }
        }
    }

    // Highest priority first; ties keep file order.
    attachments.sort_by_key(|(priority, _)| Reverse(*priority));
    let mut attachments: Vec<_> = attachments.into_iter().map(|(_, attached)| attached).collect();

    // The service's MAC address is the default for the first interface.
    if let (Some(mac), Some(first)) = (service_mac, attachments.first_mut()) {
        let interface_mac = &mut first.interface.get_or_insert_default().mac_address;
        if interface_mac.is_empty() {
            *interface_mac = mac;
        }
    }
    attachments
}

fn read_aliases(section: &mut Section<'_>, log: &mut Log) -> Vec<String> {
    let place = section.location_of("aliases").unwrap_or(section.location());
    let aliases = section.texts("aliases");
    let path = section.key_path("aliases");
    for alias in &aliases {
        check_name(alias, (place, &path), log);
    }
    aliases
}

fn mac_address(text: &str) -> Result<String, mac::MacError> {
    mac::parse(text).map(mac::format)
}

/// Converts the interface options of an attachment. Returns `None` if none are set.
fn read_interface(section: &mut Section<'_>, log: &mut Log) -> Option<InterfaceSpec> {
    let mut interface = InterfaceSpec {
        mac_address: section.parsed("mac_address", log, mac_address).unwrap_or_default(),
        name: section.parsed("interface_name", log, interface::device_name).unwrap_or_default(),
        gateway_priority: section.parsed("gw_priority", log, parse_int::<i32>).unwrap_or(0),
        ..InterfaceSpec::default()
    };

    let path = section.key_path("link_local_ips");
    for item in section.items("link_local_ips") {
        let text = item.as_text().unwrap_or_default();
        match text.parse::<IpAddr>() {
            Ok(address) => interface.link_local.push(address.to_string()),
            Err(_) => log.error(item.location, format!("{path}: invalid IP address {text:?}")),
        }
    }

    let path = section.key_path("driver_opts");
    for (key, value) in section.pairs("driver_opts") {
        let path = format!("{path}.{}", key.name);
        match interface::set(&mut interface, &key.name, value.unwrap_or_default()) {
            Ok(()) => {}
            Err(interface::InterfaceError::UnknownOption) => {
                log.warn_at(key.location, &path, &"has no effect: unknown driver option");
            }
            Err(rule) => log.error(key.location, format!("{path}: {rule}")),
        }
    }
    (interface != InterfaceSpec::default()).then_some(interface)
}

/// Converts `ipv4_address` and `ipv6_address`. The managers perform the checks that need cluster
/// state.
fn addresses(
    network: Option<&NetworkSpec>,
    section: &mut Section<'_>,
    attached: &mut NetworkAttachmentSpec,
    log: &mut Log,
) {
    let validate = |address: IpAddr| match network {
        Some(network) => static_ip::check(network, address).map_err(|error| error.to_string()),
        // The network is external, so its subnets are unknown.
        None => Ok(()),
    };

    let ipv4 = section.parsed("ipv4_address", log, |text| {
        let address = text.parse::<Ipv4Addr>();
        let address = address.map_err(|_| format!("{text:?} is not an IPv4 address"))?;
        validate(address.into()).map(|()| address)
    });
    let ipv6 = section.parsed("ipv6_address", log, |text| {
        let address = text.parse::<Ipv6Addr>();
        let address = address.map_err(|_| format!("{text:?} is not an IPv6 address"))?;
        validate(address.into()).map(|()| address)
    });

    attached.address = ipv4.map(|address| address.to_string()).unwrap_or_default();
    attached.address6 = ipv6.map(|address| address.to_string()).unwrap_or_default();
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;
    use std::io::ErrorKind;

    use crate::{LoadOptions, SourceFile, load_stack};

    #[test]
    fn warns_about_attributes_ignored_by_network_mode() {
        let warned = |mode: &str| {
            let text = format!(
                "services:\n  vpn: {{image: a}}\n  web:\n    image: a\n    network_mode: {mode}\n    \
                 ports: ['80:80']\n    links: [vpn]\n    extra_hosts: ['a:192.0.2.1']\n    dns: [192.0.2.1]\n"
            );
            let options = LoadOptions {
                project_name: None,
                default_name: "shop",
                working_dir: "/srv/shop",
                environment: &BTreeMap::new(),
                profiles: &[],
            };
            let none = |_: &str| Err(ErrorKind::NotFound.into());
            let stack = load_stack(vec![SourceFile::new("compose.yml", text)], &options, &none);
            let warnings = stack.unwrap_or_else(|errors| panic!("{errors}")).warnings;
            let keys = warnings.iter().flat_map(|warning| {
                assert!(
                    warning.message.contains(&format!("has no effect with network_mode {mode}"))
                );
                let words = warning.message.split([' ', ':', ',', ')']);
                words.filter_map(|word| word.strip_prefix("services.web.")).map(str::to_owned)
            });
            keys.collect::<Vec<String>>()
        };
        assert_eq!(warned("service:vpn"), ["ports", "links", "extra_hosts", "dns"]);
        assert_eq!(warned("host"), ["ports", "links"]);
        assert!(warned("bridge").is_empty());
    }
}
