//! Decides which kinds of storage the cluster's policy covers by default.

use shoal_proto::spec::volume::{self, Kind};
use shoal_proto::v1::{BackupPolicy, Mount, MountType, VolumeState};

use crate::store::{Service, Store, Volume};
use crate::volume::mounts;

/// The reason why the cluster's policy does not apply to a volume or host path.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[allow(missing_docs)] // the messages describe the variants
pub enum Exclusion {
    #[error("it has \"x-shoal-backup: false\"")]
    OptedOut,
    #[error("it belongs to a clone")]
    InClone,
    #[error("host paths are opt-in; add \"x-shoal-backup: true\" to the mount")]
    HostPath,
    #[error(
        "bind-backed and network volumes are opt-in; add \"x-shoal-backup: true\" to the volume"
    )]
    ExternalStorage,
}

/// Returns why `volume`, whose `x-shoal-backup` is `own`, is not backed up.
pub(super) fn exclusion(
    store: &Store,
    volume: &Volume,
    own: Option<&BackupPolicy>,
) -> Option<Exclusion> {
    if let Some(own) = own {
        return own.disabled.then_some(Exclusion::OptedOut);
    }
    let mut services = users(store, volume).peekable();
    if services.peek().is_some() && services.all(|service| is_in_clone(store, service)) {
        Some(Exclusion::InClone)
    } else if volume.is_path() {
        let is_in_project =
            mounts_of(store, volume).any(|(service, mount)| is_project_path(store, service, mount));
        (!is_in_project).then_some(Exclusion::HostPath)
    } else {
        needs_admin(store, volume).then_some(Exclusion::ExternalStorage)
    }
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

pub(super) fn has_data(volume: &Volume) -> bool {
    !volume.is_unwritten() && volume.state != VolumeState::Removed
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

pub(super) fn is_external(mount: &Mount) -> bool {
    mount.shared_storage || !matches!(kind(mount), Kind::Dir | Kind::Memory)
}

/// Returns whether a bind mount was a relative path in the compose file.
fn is_project_path(store: &Store, service: &Service, mount: &Mount) -> bool {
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
