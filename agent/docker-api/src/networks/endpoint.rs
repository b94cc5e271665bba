//! Attaches containers to networks, when they are created and later.

use std::collections::BTreeMap;
use std::net::Ipv4Addr;

use axum::extract::{Path, State};
use serde::Deserialize;
use shoal_proto::net::interface;
use shoal_proto::v1::{
    ConnectNetworkRequest, ContainerNetwork, ContainerSpec, DisconnectNetworkRequest,
    InterfaceSpec, Network,
};
use tonic::Code;

use crate::Api;
use crate::error::{ApiError, Result};
use crate::response::Json;

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub(crate) struct NetworkingConfig {
    endpoints_config: BTreeMap<String, Endpoint>,
}

/// The configuration in Docker's `network.EndpointSettings`. Its other fields are only reported.
#[derive(Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
struct Endpoint {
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

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub(super) struct ConnectRequest {
    container: String,
    endpoint_config: Endpoint,
    force: bool,
}

impl NetworkingConfig {
    /// Sets the network mode and the links in `spec`, and returns the networks to join. The network
    /// that `mode` names comes first.
    pub(crate) fn apply(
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
            if !is_mode(&name) {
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

fn is_mode(name: &str) -> bool {
    matches!(name, "host" | "none") || name.starts_with("container:")
}

fn exclusive_mode(name: &str) -> ApiError {
    ApiError::bad_request(format!("{name} must be a container's only network, from its creation"))
}

impl Endpoint {
    /// Returns whether the MAC address is the one that Shoal derived from the previous IP address.
    fn has_derived_mac(&self) -> bool {
        self.ip_address.parse::<Ipv4Addr>().is_ok_and(|address| {
            let [a, b, c, d] = address.octets();
            self.mac_address == format!("02:42:{a:02x}:{b:02x}:{c:02x}:{d:02x}")
        })
    }

    fn into_proto(mut self, network: String) -> Result<ContainerNetwork> {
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
                .map_err(|error| ApiError::bad_request(format!("{name}: {error}")))?;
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

/// Resolves an ID, because containers refer to networks by name. A worker can join a cluster
/// network that it does not know yet, so other text is returned unchanged.
async fn name_of(api: &Api, text: &str) -> Result<String> {
    Ok(Network::find(&api.client.node_networks().await?, text)
        .map_or(text, Network::name)
        .to_owned())
}

pub(super) async fn connect(
    State(mut api): State<Api>,
    Path(network): Path<String>,
    Json(body): Json<ConnectRequest>,
) -> Result<()> {
    if !body.endpoint_config.links.is_empty() {
        return Err(ApiError::unsupported(
            "adding links to a container",
            "give the other container an alias",
        ));
    }
    let name = name_of(&api, &network).await?;
    if is_mode(&name) {
        return Err(exclusive_mode(&name));
    }
    let request = ConnectNetworkRequest {
        container: body.container,
        network: Some(body.endpoint_config.into_proto(name)?),
    };
    api.client.containers.connect_network(request).await?;
    Ok(())
}

pub(super) async fn disconnect(
    State(mut api): State<Api>,
    Path(network): Path<String>,
    Json(body): Json<ConnectRequest>,
) -> Result<()> {
    let request = DisconnectNetworkRequest {
        container: body.container,
        network: name_of(&api, &network).await?,
    };
    match api.client.containers.disconnect_network(request).await {
        Err(status) if !(body.force && status.code() == Code::NotFound) => Err(status.into()),
        _ => Ok(()),
    }
}
