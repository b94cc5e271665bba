//! Finds out whether a container could start on this node, while the container that it replaces still
//! runs (docs/internals/orchestration.md#preflight).
//!
//! Nothing here changes a volume or a host path. A check fails only if the start is certain to fail.

mod neighbors;
mod placeholders;

use std::path::Path;

use anyhow::{anyhow, bail};
use oci_spec::image::ImageConfiguration;
use oci_spec::runtime::Mount as OciMount;
use shoal_image::Snapshot;
use shoal_proto::spec::host_path::looks_like_file;
use shoal_proto::v1::{ContainerSpec, LogDriver, Mount, MountType, PayloadReference};
use shoal_runtime::RuntimeError;

pub(crate) use self::neighbors::Neighbors;
use self::placeholders::Placeholders;
use super::docker_socket::SocketMounts;
use super::mount_sources::{MountSources, normalize};
use super::mounts::{check_creatable, check_target_is_no_file, effective_mounts, rootfs};
use super::runtime_request::{self, CreateParams, Sandbox};
use super::selinux::Labels;
use super::{StartError, blocking, host_sockets, log, secret_config_paths};
use crate::node::Node;

/// Checks the host paths of the container that `params` describes, and its log driver.
///
/// # Errors
///
/// Returns the error that the start would return.
pub(crate) fn check_host(
    node: &Node,
    params: &CreateParams<'_>,
    snapshot: &Snapshot,
    neighbors: &Neighbors,
) -> anyhow::Result<()> {
    let CreateParams { id, spec, image, .. } = *params;
    log::driver(node, spec)?;

    let mut mounts = effective_mounts(spec, image)?;
    SocketMounts::extract(node, &mut mounts);
    for mount in &mounts {
        check_source(node, mount, snapshot, neighbors)?;
    }

    let sources = MountSources::resolve(node, id, &mounts, spec)?;
    host_sockets::check(spec, &mounts, &sources)?;
    let labels = Labels::of(id, spec)?;
    for mount in mounts.iter().filter(|mount| !mount.relabel.is_empty()) {
        labels.for_source(node, id, mount, &sources)?;
    }
    Ok(())
}

/// Checks that the host path of `mount` exists, or can still come to exist.
fn check_source(
    node: &Node,
    mount: &Mount,
    snapshot: &Snapshot,
    neighbors: &Neighbors,
) -> anyhow::Result<()> {
    let Some(path) = neighbors::host_path(node, mount).map(normalize) else { return Ok(()) };
    let is_bind = mount.r#type() == MountType::Bind;
    if path.exists() {
        if is_bind {
            shoal_runtime::check_propagation(&path, &mount.propagation)
                .map_err(|error| anyhow!("bind mount {}: {error}", mount.source))?;
        }
        return Ok(());
    }

    // Tasks write to their volumes in the data directory.
    if neighbors.may_write(&path) || path.starts_with(&node.data_dir) || is_dangling(&path) {
        return Ok(());
    }
    if is_bind {
        check_target_is_no_file(snapshot, mount)?;
    }
    let is_file = looks_like_file(&mount.source) || looks_like_file(&mount.target);
    if neighbors.creates_dir(&path) && !(is_bind && is_file) {
        return Ok(());
    }

    if is_bind {
        return check_creatable(node, mount);
    }
    bail!("volume {}: {} does not exist on this node", mount.source, path.display())
}

/// Returns whether `path` leads through a symlink whose target is missing, and may yet be created.
fn is_dangling(path: &Path) -> bool {
    let nearest = path.ancestors().find(|ancestor| ancestor.symlink_metadata().is_ok());
    nearest.is_some_and(|nearest| !nearest.exists())
}

/// Creates the container that `params` describes with private namespaces, and with placeholders for its
/// storage, and checks its command without running it. The caller removes the container.
///
/// # Errors
///
/// Returns the error that the start would return.
pub(crate) async fn rehearse(
    node: &Node,
    params: &CreateParams<'_>,
    snapshot: Snapshot,
    neighbors: &Neighbors,
) -> Result<(), StartError> {
    let request = tokio::task::block_in_place(|| {
        let (spec, files) = without_storage(node, params, neighbors)?;
        let image = without_volumes(params.image);
        let hostname = super::hostname(params.id, &spec);
        let sandbox = Sandbox { hostname, files, ..Sandbox::default() };
        let params = CreateParams { spec: &spec, image: &image, sandbox: &sandbox, ..*params };
        runtime_request::build(node, &params, rootfs(snapshot))
    })?;

    let runtime = node.runtime.clone();
    let id = params.id.to_owned();
    match blocking(move || runtime.rehearse(&id, request)).await {
        // A busy host says nothing about the container.
        Ok(()) | Err(RuntimeError::Shim { .. }) => Ok(()),
        Err(error) => Err(error.into()),
    }
}

/// Returns the spec of a rehearsal, which has no mounts, and the mounts that it gets instead.
fn without_storage(
    node: &Node,
    params: &CreateParams<'_>,
    neighbors: &Neighbors,
) -> anyhow::Result<(ContainerSpec, Vec<OciMount>)> {
    let mut placeholders = Placeholders::new(node, params)?;
    for mount in effective_mounts(params.spec, params.image)? {
        placeholders.add_mount(&mount, neighbors)?;
    }
    for used in params.spec.payloads.iter().filter(|used| has_unknown_content(used)) {
        placeholders.add_unknown(&used.name, &secret_config_paths::target(used))?;
    }

    let mut spec = params.spec.clone();
    spec.mounts.clear();
    spec.log = Some(LogDriver { name: "none".to_owned(), ..LogDriver::default() });
    spec.devices.retain(|device| {
        let path = Path::new(&device.host_path);
        path.exists() || !neighbors.may_write(path)
    });
    if spec.uts_mode == "host" {
        spec.hostname.clear();
        spec.domainname.clear();
    }
    if ["/etc/passwd", "/etc/group"].iter().any(|path| placeholders.hides(Path::new(path))) {
        spec.user = "0".to_owned();
        spec.group_add.clear();
    }
    Ok((spec, placeholders.with_files(&params.sandbox.files)))
}

/// Returns whether a rehearsal gets a placeholder for these project files, because they are large or
/// keep what an earlier task has written.
pub(crate) fn has_unknown_content(used: &PayloadReference) -> bool {
    !used.merge && (used.writable || !used.image.is_empty())
}

fn without_volumes(image: &ImageConfiguration) -> ImageConfiguration {
    let mut config = image.config().clone();
    if let Some(config) = &mut config {
        config.set_volumes(None);
    }
    let mut image = image.clone();
    image.set_config(config);
    image
}
