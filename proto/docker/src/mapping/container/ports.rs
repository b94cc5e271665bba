//! Maps `ExposedPorts` and `PortBindings`.

use std::collections::BTreeMap;

use serde::Deserialize;
use shoal_proto::net::port::coalesce;
use shoal_proto::net::port::syntax::{range, split_protocol, without_empty_protocol};
use shoal_proto::v1::{PortSpec, PublishMode};

use super::config::Set;
use crate::request::{RequestError, Result};
use crate::{Value, object};

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub(super) struct PortBinding {
    host_ip: String,
    host_port: String,
}

fn invalid(text: &str) -> RequestError {
    RequestError::invalid(format!("invalid port specification: {text:?}"))
}

/// Formats a container port as `PORT/PROTOCOL`.
pub(super) fn key(port: &PortSpec) -> String {
    format!("{}/{}", port.target_port, port.protocol())
}

/// Parses `PORT[-PORT][/PROTOCOL]`.
fn container_ports(key: &str) -> Result<impl Iterator<Item = PortSpec>> {
    let (ports, protocol) =
        split_protocol(without_empty_protocol(key)).map_err(|_| invalid(key))?;
    Ok(range(ports, 1).map_err(|_| invalid(key))?.map(move |target_port| PortSpec {
        protocol: protocol.into(),
        target_port,
        mode: PublishMode::Host.into(),
        ..PortSpec::default()
    }))
}

/// Parses the keys of `ExposedPorts`, in which Compose also sends ranges.
pub(super) fn read_exposed(keys: Set) -> Result<Vec<PortSpec>> {
    let mut ports = Vec::new();
    for key in keys.keys() {
        ports.extend(container_ports(key)?);
        if ports.len() > usize::from(u16::MAX) {
            return Err(RequestError::invalid("a container can expose at most 65535 ports"));
        }
    }
    Ok(ports)
}

/// Converts the bindings, merging consecutive ports into ranges.
pub(super) fn read_bindings(bindings: BTreeMap<String, Vec<PortBinding>>) -> Result<Vec<PortSpec>> {
    let mut ports = Vec::new();
    for (key, mut bindings) in bindings {
        let target = container_ports(&key)?.next().filter(|_| !key.contains('-'));
        let target = target.ok_or_else(|| invalid(&key))?;
        // As in Docker, a port without bindings is published on any free port.
        if bindings.is_empty() {
            bindings.push(PortBinding::default());
        }
        for PortBinding { host_ip, host_port } in bindings {
            let mut port = PortSpec { host_ip, ..target.clone() };
            if !matches!(host_port.as_str(), "" | "0") {
                port.set_host_ports(range(&host_port, 1).map_err(|_| invalid(&host_port))?);
            }
            ports.push(port);
        }
    }
    ports.sort_by_cached_key(|port| (port.protocol, port.host_ip.clone(), port.target_port));
    Ok(coalesce(&ports))
}

/// Builds `PortBindings` from the requested ports. An unspecified address or port is an empty
/// string.
pub(super) fn show_bindings(ports: Vec<PortSpec>) -> Value {
    let mut found: BTreeMap<String, Vec<Value>> = BTreeMap::new();
    for port in ports.iter().flat_map(PortSpec::individual_ports) {
        let at = found.entry(key(&port)).or_default();
        let number = match (port.published_port, port.published_from) {
            (0, 0) => String::new(),
            (0, first) => format!("{first}-{}", port.published_to),
            (number, _) => number.to_string(),
        };
        at.push(object! { "HostIp": &port.host_ip, "HostPort": number });
    }
    found.into()
}
