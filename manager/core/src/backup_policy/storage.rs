//! Decides which kinds of storage the cluster's policy covers by default.

use shoal_proto::spec::pinning::is_system_path;
use shoal_proto::spec::volume::{self, Kind};
use shoal_proto::v1::{BackupPolicy, Mount, MountType, VolumeState};

use crate::store::{Service, Store, Volume};
use crate::volume::mounts;

/// Size above which data outside the agent's data directory needs an `x-shoal-backup`, so that a
/// media library is not uploaded by surprise.
pub(super) const MAX_UNDECLARED_BYTES: u64 = 10 << 30;

/// The reason why the cluster's policy does not apply to a volume or host path.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[allow(missing_docs)] // the messages describe the variants
pub enum Exclusion {
    #[error("it has \"x-shoal-backup: false\"")]
    OptedOut,
    #[error("it belongs to a clone")]
    InClone,
    #[error("a system path needs \"x-shoal-backup: true\" or \"false\"")]
    SystemPath,
    #[error("a global service's path needs \"x-shoal-backup: true\" or \"false\"")]
    GlobalPath,
    #[error("network storage needs \"x-shoal-backup: true\" or \"false\"")]
    NetworkStorage,
    #[error(
        "a path above {} GiB needs \"x-shoal-backup: true\" or \"false\"",
        MAX_UNDECLARED_BYTES >> 30
    )]
    TooLarge,
}

/// Returns why `volume`, whose `x-shoal-backup` is `own`, is not backed up. Only a backup can tell
/// whether it is [too large](Exclusion::TooLarge).
pub(super) fn exclusion(
    store: &Store,
    volume: &Volume,
    own: Option<&BackupPolicy>,
) -> Option<Exclusion> {
    if let Some(own) = own {
        return own.disabled.then_some(Exclusion::OptedOut);
    }

    let mut services = users(store, volume).peekable();
    let host_path = volume.storage.options.get("device").unwrap_or(&volume.name);
    let is_in_project =
        || mounts_of(store, volume).any(|(service, mount)| is_project_path(store, service, mount));

    if services.peek().is_some() && services.all(|service| is_in_clone(store, service)) {
        Some(Exclusion::InClone)
    } else if !needs_admin(store, volume) {
        None
    } else if is_on_network(store, volume) {
        Some(Exclusion::NetworkStorage)
    } else if is_system_path(host_path) && !host_path.starts_with("/dev/") {
        Some(Exclusion::SystemPath)
    } else {
        (volume.per_node && !is_in_project()).then_some(Exclusion::GlobalPath)
    }
}

/// Returns the size above which a backup leaves the volume out. Data that has a larger snapshot
/// comes as no surprise, and has no limit.
pub(crate) fn size_limit(store: &Store, volume: &Volume) -> Option<u64> {
    let last_bytes = volume.backup.result.as_ref().map_or(0, |result| result.size_bytes);
    let is_limited = last_bytes <= MAX_UNDECLARED_BYTES
        && super::declared_for(store, volume).is_none()
        && needs_admin(store, volume);
    is_limited.then_some(MAX_UNDECLARED_BYTES)
}

/// Returns whether the last backup has left the volume out because of a limit that still applies.
pub(super) fn is_too_large(store: &Store, volume: &Volume) -> bool {
    volume.backup.too_large && size_limit(store, volume).is_some()
}

fn is_on_network(store: &Store, volume: &Volume) -> bool {
    volume.storage.shared
        || store.copies(&volume.name).any(|(_, copy)| copy.portable && copy.external_storage)
        || mounts_of(store, volume)
            .any(|(_, mount)| mount.shared_storage || kind(mount) == Kind::Shared)
}

/// Returns whether the data is outside the agent's data directory, so that only an admin may
/// restore it: a host path, a bind-backed volume or a network volume.
#[must_use]
pub fn needs_admin(store: &Store, volume: &Volume) -> bool {
    let mut copies =
        store.copies(&volume.name).filter(|(node, _)| volume.node.is_none_or(|id| id == node.id));
    volume.is_path()
        || volume.storage.shared
        || !volume.storage.options.is_empty()
        || copies.any(|(_, copy)| copy.external_storage)
        || mounts_of(store, volume).any(|(_, mount)| is_external(mount))
}

/// Returns whether the volume has a copy to back up. A global service's copy ends with its node.
pub(super) fn has_copy(store: &Store, volume: &Volume) -> bool {
    let is_orphaned = volume.per_node && volume.node.and_then(|id| store.node(id)).is_none();
    !volume.is_unwritten() && volume.state != VolumeState::Removed && !is_orphaned
}

/// Returns whether a task can have written to the data through a mount that it has now.
pub(super) fn is_writable(store: &Store, volume: &Volume) -> bool {
    !volume.storage.backup_only || mounts_of(store, volume).any(|(_, mount)| !mount.read_only)
}

pub(super) fn is_in_clone(store: &Store, service: &Service) -> bool {
    service
        .stack
        .and_then(|id| store.stack(id))
        .is_some_and(|stack| stack.spec.clone_origin.is_some())
}

pub(super) fn users<'a>(store: &'a Store, volume: &'a Volume) -> impl Iterator<Item = &'a Service> {
    volume.services().filter_map(|name| store.service_by_name(name)).map(|service| &**service)
}

fn mounts_of<'a>(
    store: &'a Store,
    volume: &'a Volume,
) -> impl Iterator<Item = (&'a Service, &'a Mount)> {
    users(store, volume).flat_map(move |service| {
        let own = mounts::of_service(service).filter(move |mount| is_mount_of(mount, volume));
        own.map(move |mount| (service, mount))
    })
}

pub(super) fn is_mount_of(mount: &Mount, volume: &Volume) -> bool {
    std::path::Path::new(&mount.source) == std::path::Path::new(&volume.source)
}

/// Returns the kind of storage that a volume mount's options select.
pub(super) fn kind(mount: &Mount) -> Kind {
    let source = mount.volume.as_ref().and_then(|own| volume::source(&own.options).ok());
    source.map_or(Kind::Dir, |source| source.kind)
}

fn is_external(mount: &Mount) -> bool {
    mount.shared_storage || !matches!(kind(mount), Kind::Dir | Kind::Memory)
}

/// Returns whether a bind mount was a relative path in the compose file.
pub(super) fn is_project_path(store: &Store, service: &Service, mount: &Mount) -> bool {
    // A path of which each node has its own names no node.
    let revision = service.stack.and_then(|id| store.stack_revisions(id).next_back());
    let mut paths = revision
        .into_iter()
        .flat_map(|revision| &revision.source)
        .flat_map(|source| &source.mounts);
    mount.r#type() == MountType::Bind
        && !mount.shared_storage
        && (!mount.node_id.is_empty() || paths.any(|path| path.host_path == mount.source))
}
