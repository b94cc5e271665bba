//! Encodes the documents of [`inspect_json`] as dockerd does, for the Docker API.
//!
//! Clients in languages other than Go distinguish an absent field from null and from an empty value.
//! The JSON of `ctl inspect` is a stable interface that differs in this respect, and has additional
//! fields. New information belongs in [`inspect_json`], so that both show it.

mod container;
mod rules;
mod swarm;

use serde_json::{Value as Json, json};
use shoal_proto::docker_id;
use shoal_proto::net::dual_stack::gateway_in;
use shoal_proto::v1::{GetNetworkResponse, ImageSummary, ImageUsage, InspectImageResponse, Volume};

pub use self::container::{container, container_summary};
use self::rules::Rule::{NullIfEmpty, Omit};
pub(crate) use self::rules::is_empty;
pub use self::rules::{Rule, Rules, encode, null_if_empty};
pub(crate) use self::swarm::service_spec;
pub use self::swarm::{node, payload, service, task};
use crate::inspect_json;

/// Encodes Docker's `image.InspectResponse`.
pub fn image(found: &InspectImageResponse) -> Json {
    encode(inspect_json::image(found).to_json(), &[("", Omit, "ManifestDigest")])
}

/// Encodes Docker's `image.Summary`.
pub fn image_summary(image: &ImageSummary, usage: Option<&ImageUsage>) -> Json {
    encode(inspect_json::image_summary(image, usage).to_json(), &[("", NullIfEmpty, "Labels")])
}

/// Encodes Docker's `network.Inspect`.
pub fn network(mut found: GetNetworkResponse) -> Json {
    for container in &mut found.allocated {
        container.id = docker_id(&container.id);
    }
    let mut shown = inspect_json::network(&found).to_json();
    // Ansible recreates a network that lacks the gateway that it asked for.
    if let Some(network) = &found.network
        && let (Ok(subnet), Ok(subnet6)) = (network.subnet.parse(), network.subnet6.parse())
        && let Some(range) = shown["IPAM"]["Config"].get_mut(1)
    {
        range["Gateway"] = json!(gateway_in(network.spec(), subnet, subnet6).to_string());
    }
    if shown["Scope"] == "swarm" {
        shown = encode(shown, &[("", NullIfEmpty, "Containers Labels")]);
    } else if shown["Name"] == "bridge" {
        for option in ["default_bridge", "enable_icc", "enable_ip_masquerade"] {
            shown["Options"][format!("com.docker.network.bridge.{option}")] = json!("true");
        }
    }
    encode(shown, &[("Containers.*", Omit, "Holder"), ("IPAM", NullIfEmpty, "Config")])
}

/// Encodes Docker's `volume.Volume`.
pub fn volume(volume: &Volume) -> Json {
    let mut shown = inspect_json::volume(volume).to_json();
    if volume.anonymous {
        shown["Labels"]["com.docker.volume.anonymous"] = json!("");
    }
    encode(shown, &[("", Omit, "UsedBy"), ("", NullIfEmpty, "Labels Options")])
}
