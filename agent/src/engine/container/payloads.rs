//! Paths of secrets, configs and project files inside a container.

use std::path::{Path, PathBuf};

use shoal_proto::v1::{ContainerSpec, PayloadKind, PayloadReference};

use super::clean;

/// Those of all that are files.
pub(crate) fn targets(container: &ContainerSpec) -> impl Iterator<Item = PathBuf> {
    container.payloads.iter().filter(|used| used.env.is_empty()).map(target)
}

/// Where the file is in the container.
pub(crate) fn target(used: &PayloadReference) -> PathBuf {
    place(used.kind(), if used.target.is_empty() { &used.name } else { &used.target })
}

/// Secrets are below /run/secrets, configs below the root.
pub(crate) fn place(kind: PayloadKind, target: &str) -> PathBuf {
    let folder = match kind {
        PayloadKind::Secret => Path::new("/run/secrets"),
        _ => Path::new("/"),
    };
    // An absolute target takes the folder's place.
    clean(&folder.join(target))
}
