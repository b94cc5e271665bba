//! Selects the host IDs to which a container's user namespace maps.

use shoal_proto::v1::{ContainerSpec, Mount, MountType};
use shoal_runtime::{IdRange, Namespace, Namespaces};

use super::mounts;
use crate::engine::node::Node;
use crate::engine::node::userns::part;

/// The host's ids that a container's users are mapped to; none: they are the host's.
///
/// Each container's are others, as far as there are enough. What the kernel counts for a user (watches of epoll,
/// instances of inotify, pending signals, descriptors on their way) one container can't use up for another then.
///
/// # Errors
/// It can't have users of its own as it is.
pub(crate) fn ids(
    node: &Node,
    container: &str,
    spec: &ContainerSpec,
    namespaces: &Namespaces,
) -> Result<Option<IdRange>, String> {
    let Some(range) = node.users.range(spec)? else { return Ok(None) };
    // Who shares another's processes or memory is one of its users.
    let shared =
        [&namespaces.pid, &namespaces.ipc].into_iter().find_map(|namespace| match namespace {
            Namespace::Of(other) => node.runtime.users(other),
            Namespace::Private | Namespace::Host => None,
        });
    // Folders of the host's are given to a number that is known before.
    let is_hosts = |mount: &Mount| match mounts::volume(&node.volumes, container, mount) {
        Some(name) => node.volumes.is_to_be_bound(&name, mount),
        None => mount.r#type() == MountType::Bind,
    };
    let has_binds = spec.mounts.iter().any(is_hosts);
    Ok(shared.or_else(|| Some(part(range, container, has_binds))))
}

/// Those that the files of a container are reached with while it does not run. Whose users it had with another's processes or
/// memory is not known then: it gets some to whom no folder of the host's is given.
///
/// # Errors
/// As [`ids`].
pub(super) fn ids_while_stopped(
    node: &Node,
    container: &str,
    spec: &ContainerSpec,
) -> Result<Option<IdRange>, String> {
    match [&spec.pid_mode, &spec.ipc_mode].iter().any(|mode| mode.contains(':')) {
        true => Ok(node.users.range(spec)?.map(|range| part(range, container, false))),
        false => ids(node, container, spec, &Namespaces::default()),
    }
}
