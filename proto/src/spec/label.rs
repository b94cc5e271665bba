//! Label selectors, as used by list and prune requests and by `--filter label=`.

use std::collections::BTreeMap;

/// The label that names the stack of an object.
pub const STACK_LABEL: &str = "com.docker.stack.namespace";
/// The label of a clone's containers that must not reach sockets on the host.
pub const CLONE_CONFINED_LABEL: &str = "shoal.clone.confined";
/// A service with this label, set to its clone's name, keeps its privileges and devices.
pub const CLONE_HOST_ACCESS_LABEL: &str = "shoal.clone.host-access";
/// The label of a clone's containers that must not connect to anything outside their networks.
pub const CLONE_OFFLINE_LABEL: &str = "shoal.clone.offline";
/// A service with this label, set to its clone's name, may make outbound connections.
pub const CLONE_OUTBOUND_LABEL: &str = "shoal.clone.outbound";
/// A standalone container with this label, set to `true`, may reach cloud metadata services.
pub const CLOUD_METADATA_LABEL: &str = "shoal.cloud-metadata";
/// The label of containers whose bind mounts are checked as under `strict-mounts`.
pub const STRICT_MOUNTS_LABEL: &str = "shoal.strict-mounts";
/// Label that lets a network have the same subnet as a host route, such as that of the idle bridge
/// which a migration leaves in Docker.
pub const SHARED_SUBNET_LABEL: &str = "shoal.shared-subnet";

/// Returns whether `labels` match a `NAME` or `NAME=VALUE` selector.
#[must_use]
pub fn has_label(labels: &BTreeMap<String, String>, selector: &str) -> bool {
    match selector.split_once('=') {
        Some((name, value)) => labels.get(name).is_some_and(|actual| actual == value),
        None => labels.contains_key(selector),
    }
}

/// Returns whether `labels` match every `required` selector and no `excluded` selector.
#[must_use]
pub fn matches_labels(
    labels: &BTreeMap<String, String>,
    required: &[String],
    excluded: &[String],
) -> bool {
    let has = |selector: &String| has_label(labels, selector);
    required.iter().all(has) && !excluded.iter().any(has)
}
