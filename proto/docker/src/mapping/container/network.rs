//! Maps a container's networks and Docker's `network.EndpointSettings`.

use std::collections::BTreeMap;
use std::net::Ipv4Addr;

use serde::Deserialize;
use shoal_proto::net::interface;
use shoal_proto::spec::namespace::NamespaceMode;
use shoal_proto::v1::{ContainerNetwork, ContainerSpec, ContainerSummary, InterfaceSpec, Network};

use crate::request::{RequestError, Result};
use crate::{Value, object};

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub(super) struct NetworkingConfig {
    endpoints_config: BTreeMap<String, Endpoint>,
}

/// The configuration in Docker's `network.EndpointSettings`. Its other fields are only reported.
#[derive(Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct Endpoint {
    ipam_config: Addresses,
    links: Vec<String>,
    aliases: Vec<String>,
    mac_address: String,
    /// The previous address, if the client copied the settings from an inspect response.
    ip_address: String,
    driver_opts: BTreeMap<String, String>,
    gw_priority: i32,
}

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
struct Addresses {
    ipv4_address: String,
    ipv6_address: String,
    link_local_ips: Vec<String>,
}

impl NetworkingConfig {
    /// Sets the network mode and the links in `spec`, and returns the networks to join. The network
    /// that `mode` names comes first.
    pub(super) fn apply(
        self,
        spec: &mut ContainerSpec,
        mode: &str,
        known: &[Network],
    ) -> Result<Vec<ContainerNetwork>> {
        let name_of = |text: &str| match text {
            "" | "default" => "bridge".to_owned(),
            text => Network::find(known, text).map_or(text, Network::name).to_owned(),
        };
        let mut endpoints: BTreeMap<String, Endpoint> =
            self.endpoints_config.into_iter().map(|(name, one)| (name_of(&name), one)).collect();
        let first = name_of(mode);
        if endpoints.is_empty() || !matches!(mode, "" | "default") {
            endpoints.entry(first.clone()).or_default();
        }
        let (count, mut networks) = (endpoints.len(), Vec::new());
        for (name, endpoint) in endpoints {
            for link in &endpoint.links {
                let (other, alias) = link.split_once(':').unwrap_or((link, link));
                spec.links.push(format!("{alias}={other}"));
            }
            if !NamespaceMode::parse(&name).replaces_networks() {
                networks.push(endpoint.into_proto(name)?);
            } else if count == 1 {
                spec.network_mode = name;
            } else {
                return Err(exclusive_mode(&name));
            }
        }
        networks.sort_by_key(|network| network.network != first);
        Ok(networks)
    }
}

fn exclusive_mode(name: &str) -> RequestError {
    RequestError::invalid(format!("{name} must be a container's only network, from its creation"))
}

impl Endpoint {
    /// Returns whether the settings include links, which only a create request may have.
    pub fn has_links(&self) -> bool {
        !self.links.is_empty()
    }

    /// Returns whether the MAC address is the one that Shoal derived from the previous IP address.
    fn has_derived_mac(&self) -> bool {
        self.ip_address.parse::<Ipv4Addr>().is_ok_and(|address| {
            let [a, b, c, d] = address.octets();
            self.mac_address == format!("02:42:{a:02x}:{b:02x}:{c:02x}:{d:02x}")
        })
    }

    /// Converts the settings for the network with the name `network`.
    ///
    /// # Errors
    /// Fails if `network` is a network mode, or if a driver option is invalid.
    pub fn into_proto(mut self, network: String) -> Result<ContainerNetwork> {
        if NamespaceMode::parse(&network).replaces_networks() {
            return Err(exclusive_mode(&network));
        }
        // The next container to get the previous IP address would have the same MAC address.
        if self.has_derived_mac() {
            self.mac_address.clear();
        }
        let mut interface = InterfaceSpec {
            gateway_priority: self.gw_priority,
            link_local: self.ipam_config.link_local_ips,
            ..InterfaceSpec::default()
        };
        for (name, value) in &self.driver_opts {
            interface::set(&mut interface, name, value)
                .map_err(|error| RequestError::invalid(format!("{name}: {error}")))?;
        }
        Ok(ContainerNetwork {
            network,
            address: self.ipam_config.ipv4_address,
            address6: self.ipam_config.ipv6_address,
            mac_address: self.mac_address,
            aliases: self.aliases,
            interface: Some(interface).filter(|interface| *interface != InterfaceSpec::default()),
        })
    }
}

/// Shows the requested settings of an interface, which clients copy when they recreate a container.
pub(crate) fn show(
    wanted: &ContainerNetwork,
    container: &ContainerSummary,
) -> [(&'static str, Value); 4] {
    let interface = wanted.interface.clone().unwrap_or_default();
    let options = interface::options(&interface).into_iter();
    let options = options.map(|(name, value)| (name.to_owned(), Value::Text(value)));
    let is_dynamic =
        wanted.address.is_empty() && wanted.address6.is_empty() && interface.link_local.is_empty();
    let addresses = object! {
        "IPv4Address": &wanted.address,
        "IPv6Address": &wanted.address6,
        "LinkLocalIPs": interface.link_local,
    };
    let aliases = wanted.aliases.iter().filter(|alias| **alias != container.name);
    let names = [&container.name].into_iter().chain(aliases).map(String::as_str);
    [
        ("IPAMConfig", if is_dynamic { Value::NIL } else { addresses }),
        ("GwPriority", interface.gateway_priority.into()),
        ("DriverOpts", Value::Map(options.collect())),
        ("DNSNames", names.chain(container.id.get(..12)).collect::<Vec<_>>().into()),
    ]
}
