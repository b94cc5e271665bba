//! Converts a container to an entry of Docker's container list.

use shoal_proto::v1::{ContainerSpec, ContainerSummary, PortSpec};
use shoal_proto::{Timestamp, docker_id};

use super::container::{endpoint, mount};
use crate::mapping::container::IdForm;
use crate::status::{status_name, status_text};
use crate::text::command_line;
use crate::{Value, object};

/// Converts a container to Docker's `container.Summary`, with ages relative to `now`.
pub fn container_summary(container: &ContainerSummary, now: &Timestamp) -> Value {
    let state = container.state.clone().unwrap_or_default();
    let size = |bytes: Option<u64>| bytes.map_or(Value::OMITTED, Value::from);
    let ports =
        container.ports.iter().flat_map(PortSpec::individual_ports).map(|single| port(&single));
    let networks = container
        .endpoints
        .iter()
        .map(|attachment| (attachment.name.clone(), endpoint(attachment, container)));
    let mounts = container.mounts.iter().map(|mounted| mount(mounted, &ContainerSpec::default()));
    let mode = &container.network_mode;
    let mode =
        IdForm::Docker.mode(mode).unwrap_or(container.networks.first().unwrap_or(mode).clone());

    object! {
        "Id": docker_id(&container.id),
        "Names": vec![format!("/{}", crate::status::docker_name(container))],
        "Image": &container.image,
        "ImageID": &container.image_id,
        "Command": command_line(&container.command),
        "Created": container.created_at.map_or(0, |time| time.seconds),
        "Ports": ports.collect::<Vec<_>>(),
        "SizeRw": size(container.size_rw),
        "SizeRootFs": size(container.size_root_fs),
        "Labels": container.labels.clone(),
        "State": status_name(state.status()),
        "Status": status_text(&state, now),
        "HostConfig": object! { "NetworkMode": mode },
        "NetworkSettings": object! { "Networks": Value::Map(networks.collect()) },
        "Mounts": mounts.collect::<Vec<_>>(),
    }
}

fn port(port: &PortSpec) -> Value {
    let address = match (port.published_port, port.host_ip.as_str()) {
        (0, _) => "",
        (_, "") => "0.0.0.0",
        (_, address) => address,
    };
    object! {
        "IP": Value::from(address).or_omitted(),
        "PrivatePort": port.target_port,
        "PublicPort": Value::from(port.published_port).or_omitted(),
        "Type": port.protocol().to_string(),
    }
}
