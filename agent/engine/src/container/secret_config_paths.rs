//! Paths of secrets, configs and project files inside a container.

use std::path::{Path, PathBuf};

use shoal_proto::v1::{ContainerSpec, PayloadKind, PayloadReference};

use super::clean;

/// Returns the container paths of all payloads that are mounted as files.
pub(crate) fn targets(container: &ContainerSpec) -> impl Iterator<Item = PathBuf> {
    container.payloads.iter().filter(|used| used.env.is_empty() && !used.merge).map(target)
}

/// Returns the container path of a payload.
pub(crate) fn target(used: &PayloadReference) -> PathBuf {
    resolve_target(used.kind(), if used.target.is_empty() { &used.name } else { &used.target })
}

/// Resolves a relative target against /run/secrets for secrets, and against `/` otherwise.
pub(crate) fn resolve_target(kind: PayloadKind, target: &str) -> PathBuf {
    let dir = match kind {
        PayloadKind::Secret => Path::new("/run/secrets"),
        _ => Path::new("/"),
    };
    // An absolute target replaces the base directory.
    clean(&dir.join(target))
}
