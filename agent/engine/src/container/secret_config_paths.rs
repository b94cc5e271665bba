//! Paths of secrets, configs and project files inside a container.

use std::path::PathBuf;

pub(crate) use shoal_proto::spec::settings::mounts::{payload_target as target, resolve_target};
use shoal_proto::v1::ContainerSpec;

/// Returns the container paths of all payloads that are mounted as files.
pub(crate) fn targets(container: &ContainerSpec) -> impl Iterator<Item = PathBuf> {
    container.payloads.iter().filter(|used| used.env.is_empty() && !used.merge).map(target)
}
