//! Maps a container's networks and Docker's `network.EndpointSettings`.

use std::collections::BTreeMap;
use std::net::Ipv4Addr;

use serde::Deserialize;
use shoal_proto::net::interface::{self, InterfaceError};
use shoal_proto::spec::namespace::NamespaceMode;
use shoal_proto::v1::{
    ContainerConfig, ContainerNetwork, ContainerSpec, ContainerSummary, InterfaceSpec, Network,
};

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
    /// Returns whether an endpoint links to the container `other`.
    pub(super) fn links_to(&self, other: &str) -> bool {
        let mut links = self.endpoints_config.values().flat_map(|endpoint| &endpoint.links);
        links.any(|link| link.split(':').next() == Some(other))
    }

    /// Sets the network mode in `spec` and the networks in `config`. As in Docker, a network that
    /// only `mode` names is joined only if there are no endpoints.
    pub(super) fn apply(
        self,
        config: &mut ContainerConfig,
        spec: &mut ContainerSpec,
        mode: &str,
        known: &[Network],
    ) -> Result<()> {
        let name_of = |text: &str| match text {
            "" | "default" => "bridge".to_owned(),
            text => Network::find(known, text).map_or(text, Network::name).to_owned(),
        };
        let mut endpoints: BTreeMap<String, Endpoint> = self
            .endpoints_config
            .into_iter()
            .map(|(name, endpoint)| (name_of(&name), endpoint))
            .collect();

        let primary = name_of(mode);
        let is_exclusive = NamespaceMode::parse(&primary).replaces_networks();
        if endpoints.is_empty() || is_exclusive {
            endpoints.entry(primary.clone()).or_default();
        }

        let count = endpoints.len();
        let mut networks = Vec::new();
        for (name, endpoint) in endpoints {
            if !NamespaceMode::parse(&name).replaces_networks() {
                networks.push(endpoint.into_proto(name)?);
            } else if count == 1 {
                spec.network_mode = name;
            } else {
                let message = format!("{name} must be a container's only network");
                return Err(RequestError::invalid(message));
            }
        }

        // Move the primary network to the front.
        networks.sort_by_key(|network| network.network != primary);
        config.networks = networks;
        if !is_exclusive && !matches!(mode, "" | "default") {
            config.primary_network = primary;
        }
        Ok(())
    }
}

/// Returns whether `mac` is the MAC address that Shoal derives from the IPv4 `address`.
pub(crate) fn is_derived_mac(mac: &str, address: &str) -> bool {
    address.parse::<Ipv4Addr>().is_ok_and(|address| {
        let [a, b, c, d] = address.octets();
        mac == format!("02:42:{a:02x}:{b:02x}:{c:02x}:{d:02x}")
    })
}

impl Endpoint {
    /// Converts the settings for the network with the name `network`.
    ///
    /// # Errors
    /// Fails if the value of a driver option is invalid.
    pub fn into_proto(mut self, network: String) -> Result<ContainerNetwork> {
        // The next container to get the previous IP address would have the same MAC address.
        if is_derived_mac(&self.mac_address, &self.ip_address) {
            self.mac_address.clear();
        }

        let mut interface = InterfaceSpec {
            gateway_priority: self.gw_priority,
            link_local: self.ipam_config.link_local_ips,
            ..InterfaceSpec::default()
        };
        let mut unused_options = BTreeMap::new();
        for (name, value) in self.driver_opts {
            match interface::set(&mut interface, &name, &value) {
                Ok(()) => {}
                // Docker's built-in drivers also ignore the options of other drivers.
                Err(InterfaceError::UnknownOption) => {
                    unused_options.insert(name, value);
                }
                Err(error) => return Err(RequestError::invalid(format!("{name}: {error}"))),
            }
        }

        Ok(ContainerNetwork {
            links: self.links,
            unused_options,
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
    hostname: &str,
) -> [(&'static str, Value); 5] {
    let interface = wanted.interface.clone().unwrap_or_default();
    let options = interface::options(&interface).into_iter();
    let options = options.map(|(name, value)| (name.to_owned(), value));
    let options = options.chain(wanted.unused_options.clone());
    let options = options.map(|(name, value)| (name, Value::Text(value)));

    let is_dynamic =
        wanted.address.is_empty() && wanted.address6.is_empty() && interface.link_local.is_empty();
    let addresses = object! {
        "IPv4Address": &wanted.address,
        "IPv6Address": &wanted.address6,
        "LinkLocalIPs": interface.link_local,
    };

    let aliases = wanted.aliases.iter().filter(|alias| **alias != container.name);
    let names = [&container.name].into_iter().chain(aliases).map(String::as_str);
    let short_id = container.id.get(..12);
    let mut names: Vec<&str> = names.chain(short_id).collect();
    if !hostname.is_empty() && !names.contains(&hostname) {
        names.push(hostname);
    }

    [
        ("IPAMConfig", if is_dynamic { Value::NIL } else { addresses }),
        ("Links", Value::list_or_null(wanted.links.clone())),
        ("GwPriority", interface.gateway_priority.into()),
        ("DriverOpts", Value::Map(options.collect())),
        ("DNSNames", names.into()),
    ]
}
