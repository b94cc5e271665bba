//! Selects the host IDs to which a container's user namespace maps.

use shoal_proto::v1::{ContainerSpec, Mount, MountType};
use shoal_runtime::{IdRange, Namespace, Namespaces};

use super::mounts;
use crate::node::Node;
use crate::node::userns::select_block;

/// Returns the host IDs that a container's users map to, or `None` if it uses the host's user
/// namespace.
///
/// Containers get different blocks where possible, so that one cannot exhaust another's per-user
/// limits (epoll watches, inotify instances, pending signals, in-flight descriptors).
///
/// # Errors
///
/// Returns an error if the spec is incompatible with a user namespace.
pub(crate) fn id_mapping(
    node: &Node,
    container: &str,
    spec: &ContainerSpec,
    namespaces: &Namespaces,
) -> anyhow::Result<Option<IdRange>> {
    let Some(range) = node.userns.range(spec)? else { return Ok(None) };
    // Containers that share a PID or IPC namespace also share the ID mapping.
    let shared =
        [&namespaces.pid, &namespaces.ipc].into_iter().find_map(|namespace| match namespace {
            Namespace::Container(other) => node.runtime.id_mapping(other),
            Namespace::Private | Namespace::Host => None,
        });
    // Host directories must be chowned in advance, so containers with bind mounts need predictable
    // IDs.
    let is_host_path = |mount: &Mount| match mounts::volume(&node.volumes, container, mount) {
        Some(name) => node.volumes.will_be_bind(&name, mount),
        None => mount.r#type() == MountType::Bind,
    };
    let has_binds = spec.mounts.iter().any(is_host_path);
    Ok(shared.or_else(|| Some(select_block(range, container, has_binds))))
}

/// Returns the ID mapping for accessing a stopped container's files. If it shared a PID or IPC
/// namespace, its mapping is unknown, so a block that owns no host directories is used.
///
/// # Errors
///
/// See [`id_mapping`].
pub(super) fn stopped_id_mapping(
    node: &Node,
    container: &str,
    spec: &ContainerSpec,
) -> anyhow::Result<Option<IdRange>> {
    // Only `container:NAME` has a colon.
    let shares_namespace = [&spec.pid_mode, &spec.ipc_mode].iter().any(|mode| mode.contains(':'));
    match shares_namespace {
        true => Ok(node.userns.range(spec)?.map(|range| select_block(range, container, false))),
        false => id_mapping(node, container, spec, &Namespaces::default()),
    }
}
