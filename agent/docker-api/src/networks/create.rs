//! Implements `POST /networks/create`.

use std::collections::BTreeMap;

use axum::extract::State;
use http::StatusCode;
use serde::Deserialize;
use serde_json::{Value, json};
use shoal_proto::net::bridge::{self, BridgeError, Outcome};
use shoal_proto::net::mtu::{self, MtuError};
use shoal_proto::net::{dual_stack, encrypted_option};
use shoal_proto::v1::{CreateNetworkRequest, CreateNodeNetworkRequest, LanSpec, NetworkSpec};

use crate::Api;
use crate::error::{ApiError, Result};
use crate::request::Document;
use crate::response::Json;

const UNSUPPORTED: [(&str, &str); 4] = [
    ("ConfigFrom", "set the subnet and options on the network itself"),
    ("ConfigOnly", "set the subnet and options on the network itself"),
    ("IPAM.Options", "remove the options"),
    ("Ingress", "the routing mesh needs no network"),
];

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
struct CreateRequest {
    name: String,
    driver: String,
    scope: String,
    internal: bool,
    attachable: bool,
    enable_ipv4: Option<bool>,
    enable_ipv6: bool,
    ipam: Ipam,
    options: BTreeMap<String, String>,
    labels: BTreeMap<String, String>,
}

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
struct Ipam {
    driver: String,
    config: Vec<Pool>,
}

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
struct Pool {
    subnet: String,
    ip_range: String,
    gateway: String,
    auxiliary_addresses: BTreeMap<String, String>,
}

pub(super) async fn create(
    State(mut api): State<Api>,
    body: Document,
) -> Result<(StatusCode, Json<Value>)> {
    body.refuse(&UNSUPPORTED)?;
    let request: CreateRequest = body.decode()?;
    if request.enable_ipv4 == Some(false) {
        return Err(ApiError::unsupported("networks without IPv4", "use a dual-stack network"));
    }

    let mut spec = NetworkSpec {
        name: request.name,
        labels: request.labels,
        internal: request.internal,
        attachable: request.attachable,
        enable_ipv6: request.enable_ipv6,
        ..NetworkSpec::default()
    };
    request.ipam.apply(&mut spec)?;
    let warning = set_driver(&mut spec, &request.driver, &request.options)?;
    spec.docker_options = request.options;

    let id = if request.driver == "overlay" || request.scope == "swarm" {
        let created =
            api.client.control.create_network(CreateNetworkRequest { spec: Some(spec) }).await?;
        created.into_inner().network.unwrap_or_default().id
    } else {
        let request = CreateNodeNetworkRequest { spec: Some(spec) };
        api.client.containers.create_node_network(request).await?.into_inner().id
    };
    Ok((StatusCode::CREATED, Json(json!({ "Id": id, "Warning": warning }))))
}

impl Ipam {
    fn apply(self, spec: &mut NetworkSpec) -> Result<()> {
        if !matches!(self.driver.as_str(), "" | "default") {
            return Err(ApiError::unsupported("IPAM plugins", "use the default driver"));
        }

        let (mut ipv6, mut ipv4): (Vec<Pool>, Vec<Pool>) =
            self.config.into_iter().partition(|pool| pool.subnet.contains(':'));
        if ipv4.len() > 1 || ipv6.len() > 1 {
            return Err(ApiError::unsupported(
                "several subnets per IP version",
                "use one larger subnet",
            ));
        }

        let pool = ipv4.pop().unwrap_or_default();
        spec.subnet = pool.subnet;
        spec.gateway = pool.gateway;
        spec.ip_range = pool.ip_range;
        spec.aux_addresses = pool.auxiliary_addresses;

        // As in Docker, an IPv6 subnet has no effect unless IPv6 is enabled.
        if !spec.enable_ipv6 {
            return Ok(());
        }
        let Some(pool) = ipv6.pop() else { return Ok(()) };
        spec.ip_range6 = pool.ip_range;
        spec.aux_addresses6 = pool.auxiliary_addresses;
        spec.subnet6 = pool.subnet;
        if !pool.gateway.is_empty() {
            dual_stack::set_gateway(spec, &pool.gateway).map_err(ApiError::bad_request)?;
        }
        Ok(())
    }
}

/// Applies the driver and its options, and returns a warning or an empty string.
fn set_driver(
    spec: &mut NetworkSpec,
    driver: &str,
    options: &BTreeMap<String, String>,
) -> Result<String> {
    let mut lan = LanSpec::for_driver(driver);
    if lan.is_none() && !matches!(driver, "" | "bridge" | "overlay") {
        let feature = format!("the network driver {driver:?}");
        return Err(ApiError::unsupported(&feature, "use bridge, overlay, macvlan or ipvlan"));
    }

    let mut ignored = Vec::new();
    for (name, value) in options {
        if lan.as_mut().is_some_and(|lan| lan.set_option(name, value)) {
            continue;
        }
        // Try the option as the encryption setting, then as the MTU, then as a bridge option.
        match (encrypted_option(name, value), mtu::from_option(name, value, spec.enable_ipv6)) {
            (Some(encrypted), _) => spec.encrypted = encrypted,
            (None, Err(MtuError::Unknown { .. })) => {
                if !set_bridge_option(spec, name, value)? {
                    ignored.push(format!("option {name} has no effect"));
                }
            }
            (None, mtu) => spec.mtu = mtu.map_err(ApiError::bad_request)?,
        }
    }

    if let Some(lan) = lan {
        lan.apply_to(spec).map_err(ApiError::bad_request)?;
    }
    Ok(ignored.join("; "))
}

/// Applies a bridge option and returns whether it has an effect. Refuses the unknown options that
/// could change how Docker isolates or routes a network's traffic.
fn set_bridge_option(spec: &mut NetworkSpec, name: &str, value: &str) -> Result<bool> {
    let is_harmless = matches!(
        (name.strip_prefix("com.docker.network."), value),
        (None | Some("driver.overlay.vxlanid_list" | "enable_ipv6"), _)
            | (Some("enable_ipv4"), "true" | "1")
    );
    let alternative = match bridge::set_option(spec, name, value) {
        Ok(Outcome::Unknown) if !is_harmless => {
            "remove it, or use an internal, macvlan or ipvlan network"
        }
        Ok(outcome) => return Ok(outcome == Outcome::Applied),
        Err(BridgeError::Unsupported(alternative)) => alternative,
        Err(error) => return Err(ApiError::bad_request(format!("option {name}: {error}"))),
    };
    Err(ApiError::unsupported(&format!("the network option {name}={value}"), alternative))
}
