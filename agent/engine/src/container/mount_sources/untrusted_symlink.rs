//! Reports untrusted symlinks in a container's host paths before anything is stopped or created.

use std::path::{Path, PathBuf};

use oci_spec::image::ImageConfiguration;
use shoal_proto::v1::ContainerSpec;

use super::{MountSources, walk};
use crate::container::mounts::effective_mounts;
use crate::node::Node;

/// A symlink that a container could have created and that points beyond that container's access.
#[derive(Debug, thiserror::Error)]
#[error(
    "strict-mounts forbids following {} -> {}: {reason}; if you trust the symlink, specify its \
     target or a directory that contains both",
    link.display(),
    target.display()
)]
pub(crate) struct UntrustedSymlink {
    pub(super) link: PathBuf,
    pub(super) target: PathBuf,
    pub(super) reason: String,
}

impl UntrustedSymlink {
    fn warning(&self) -> String {
        let Self { link, target, .. } = self;
        format!("following symlink {link:?} to {target:?}; a container could have created it")
    }
}

/// Returns a warning for each untrusted symlink in a container's mount sources and devices. Other
/// problems are left to the preflight and the start.
///
/// # Errors
///
/// Under `strict-mounts`, returns the first such symlink.
pub(crate) fn check_symlinks(
    node: &Node,
    spec: &ContainerSpec,
    image: &ImageConfiguration,
) -> Result<Vec<String>, UntrustedSymlink> {
    if spec.mounts.is_empty() && spec.devices.is_empty() {
        return Ok(Vec::new());
    }
    let found = tokio::task::block_in_place(|| {
        let mounts = effective_mounts(spec, image).ok()?;
        Some(MountSources::resolve(node, "check", &mounts, spec).ok()?.untrusted_symlinks(spec))
    });
    let report = |link: UntrustedSymlink| {
        if super::is_strict(node, spec) { Err(link) } else { Ok(link.warning()) }
    };
    found.into_iter().flatten().map(report).collect()
}

impl MountSources<'_> {
    /// Logs the untrusted symlinks, because an automatic restart has no client to warn.
    pub(in crate::container) fn log_symlinks(&self, container: &str, spec: &ContainerSpec) {
        for link in self.untrusted_symlinks(spec) {
            tracing::warn!(container.id = container, "{}", link.warning());
        }
    }

    fn untrusted_symlinks(&self, spec: &ContainerSpec) -> Vec<UntrustedSymlink> {
        let mounts = self
            .host_sources
            .iter()
            .map(|source| (source.path.as_path(), source.traced.as_ref().ok().cloned()));
        let devices = spec.devices.iter().map(|device| Path::new(&device.host_path));
        let paths = mounts.chain(devices.map(|path| (path, walk(path).ok())));
        paths.filter_map(|(path, traced)| self.untrusted_symlink(path, &traced?)).collect()
    }
}
