//! Converts `ExposedPorts` and `PortBindings`.

use std::collections::BTreeMap;
use std::num::NonZeroU16;

use serde::Deserialize;
use shoal_docker::text::port_range;
use shoal_proto::net::port::coalesce;
use shoal_proto::v1::{PortProtocol, PortSpec, PublishMode};

use crate::error::{ApiError, Result};

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub(super) struct PortBinding {
    host_ip: String,
    host_port: String,
}

fn invalid(text: &str) -> ApiError {
    ApiError::bad_request(format!("invalid port specification: {text:?}"))
}

/// Parses `PORT[/PROTOCOL]`.
fn container_port(text: &str) -> Result<PortSpec> {
    let (port, protocol) = text.split_once('/').unwrap_or((text, ""));
    let protocol = match protocol.to_ascii_lowercase().as_str() {
        "" | "tcp" => PortProtocol::Tcp,
        "udp" => PortProtocol::Udp,
        "sctp" => PortProtocol::Sctp,
        _ => return Err(invalid(text)),
    };
    Ok(PortSpec {
        protocol: protocol.into(),
        target_port: port.parse::<NonZeroU16>().map_err(|_| invalid(text))?.get().into(),
        mode: PublishMode::Host.into(),
        ..PortSpec::default()
    })
}

/// Parses the keys of `ExposedPorts`, in which Compose also sends ranges.
pub(super) fn exposed<'a>(keys: impl Iterator<Item = &'a String>) -> Result<Vec<PortSpec>> {
    let mut ports = Vec::new();
    for key in keys {
        let (range, protocol) = key.split_once('/').unwrap_or((key, ""));
        let (first, last) = port_range(range).ok_or_else(|| invalid(key))?;
        let port = container_port(&format!("{first}/{protocol}"))?;
        ports.extend(
            (first..=last).map(|target| PortSpec { target_port: target.into(), ..port.clone() }),
        );
        if ports.len() > usize::from(u16::MAX) {
            return Err(ApiError::bad_request("a container can expose at most 65535 ports"));
        }
    }
    Ok(ports)
}

/// Converts the bindings, merging consecutive ports into ranges.
pub(super) fn published(bindings: BTreeMap<String, Vec<PortBinding>>) -> Result<Vec<PortSpec>> {
    let mut ports = Vec::new();
    for (key, mut bindings) in bindings {
        // As in Docker, a port without bindings is published on any free port.
        if bindings.is_empty() {
            bindings.push(PortBinding::default());
        }
        for PortBinding { host_ip, host_port } in bindings {
            let mut port = PortSpec { host_ip, ..container_port(&key)? };
            match port_range(&host_port) {
                Some((first, last)) if first == last => port.published_port = first.into(),
                Some((first, last)) => {
                    (port.published_from, port.published_to) = (first.into(), last.into())
                }
                None if matches!(host_port.as_str(), "" | "0") => {}
                None => return Err(invalid(&host_port)),
            }
            ports.push(port);
        }
    }
    ports.sort_by_cached_key(|port| (port.protocol, port.host_ip.clone(), port.target_port));
    Ok(coalesce(&ports))
}
