//! The changes that other containers may still make to the host's files before a container starts.

use std::path::{Path, PathBuf};

use shoal_proto::v1::{Mount, MountType};

use crate::container::clean;
use crate::node::Node;

/// The host paths that other containers may create or change.
#[derive(Debug, Default)]
pub(crate) struct Neighbors {
    writable: Vec<PathBuf>,
    /// The sources that a start creates as directories if they are missing.
    created: Vec<PathBuf>,
}

impl Neighbors {
    /// Records a mount of a container that runs, or may run before the checked container.
    pub(crate) fn add(&mut self, node: &Node, mount: &Mount) {
        self.add_own(mount);
        if !mount.read_only {
            self.writable.extend(host_path(node, mount).as_deref().map(resolve));
        }
    }

    /// Records a mount of the checked container, which cannot write before it has started.
    pub(crate) fn add_own(&mut self, mount: &Mount) {
        if mount.r#type() == MountType::Bind && mount.create_host_path {
            self.created.push(resolve(Path::new(&mount.source)));
        }
    }

    /// Returns whether a container may create the missing `path`, or change the existing one.
    pub(super) fn may_write(&self, path: &Path) -> bool {
        let path = resolve(path);
        // A mount of a missing path gives no access to the directory that would hold it.
        let covers =
            |source: &PathBuf| path.starts_with(source) && (*source != path || path.exists());
        self.writable.iter().any(covers)
    }

    /// Returns whether the start of a container creates `path` as a directory.
    pub(super) fn creates_dir(&self, path: &Path) -> bool {
        let path = resolve(path);
        self.created.iter().any(|source| source.starts_with(&path))
    }
}

/// Returns the host path of a bind mount, or of a volume that is bound to one.
pub(super) fn host_path(node: &Node, mount: &Mount) -> Option<PathBuf> {
    match mount.r#type() {
        MountType::Bind => Some(PathBuf::from(&mount.source)),
        MountType::Volume if mount.source.is_empty() => None,
        MountType::Volume => node.volumes.future_bind_source(&mount.source, mount),
        MountType::Tmpfs | MountType::Image => None,
    }
}

/// Resolves the symlinks in the part of `path` that exists.
fn resolve(path: &Path) -> PathBuf {
    let path = clean(path);
    let resolved = path.ancestors().find_map(|existing| {
        let rest = path.strip_prefix(existing).ok()?;
        Some(existing.canonicalize().ok()?.iter().chain(rest).collect::<PathBuf>())
    });
    resolved.unwrap_or(path)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_mount_above_a_missing_path_can_write_it() {
        let dir = tempfile::tempdir().unwrap();
        let at = |name: &str| dir.path().join(name);
        std::fs::create_dir(at("shared")).unwrap();
        std::fs::write(at("present.conf"), "").unwrap();
        std::os::unix::fs::symlink("shared", at("link")).unwrap();

        let sources = ["shared", "present.conf", "missing.conf", "new/data"];
        let sources = sources.map(|name| resolve(&at(name))).to_vec();
        let neighbors = Neighbors { writable: sources.clone(), created: sources };
        for (name, may_write, creates_dir) in [
            ("shared/app.conf", true, false),
            ("link/deep/app.conf", true, false),
            ("present.conf", true, true),
            ("missing.conf", false, true),
            ("new", false, true),
            ("new/data/app.conf", true, false),
            ("shared-not/app.conf", false, false),
        ] {
            let found = (neighbors.may_write(&at(name)), neighbors.creates_dir(&at(name)));
            assert_eq!(found, (may_write, creates_dir), "{name}");
        }
    }
}
