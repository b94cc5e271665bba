//! Determines which tasks give up their data, and which are the only writers on shared storage.
//! See docs/internals/storage.md#one-writer-at-a-time.

use shoal_proto::v1::{Departure, Mount, TaskSpec, VolumeReplicas};

use super::mounts;
use crate::store::{Service, ServiceMode, Store, Task};

/// Returns whether the service is meant to have no task.
pub(crate) fn is_retiring(service: &Service) -> bool {
    service.removing || service.is_stopped() || service.mode() == ServiceMode::Replicated(0)
}

/// Returns the data of `task` that its service gives up, if there is any.
pub(crate) fn departure(store: &Store, task: &Task) -> Option<Departure> {
    let service = store.service(task.service).filter(|_| task.holds_resources())?;
    if is_retiring(service) {
        return Some(Departure { all: true, targets: Vec::new() });
    }
    if service.is_current(task) {
        return None;
    }

    let is_kept = |old: &Mount| {
        let mut written = mounts::of_service(service).filter(|mount| !mount.read_only);
        old.source.is_empty() || written.any(|mount| mount.source == old.source)
    };
    let dropped = mounts::of_task(&task.spec).filter(|old| old.is_writable_data() && !is_kept(old));
    let targets: Vec<String> = dropped.map(|mount| mount.target.clone()).collect();
    (!targets.is_empty()).then_some(Departure { all: false, targets })
}

/// Returns whether all nodes reach the data of `mount`. Only the nodes know the storage of an external
/// volume.
pub(crate) fn is_on_shared_storage(store: &Store, mount: &Mount) -> bool {
    let is_network_volume =
        || store.copies(&mount.source).any(|(_, copy)| copy.portable && copy.external_storage);
    mount.is_on_shared_storage() || (mount.external && is_network_volume())
}

/// Returns the mounts of `spec` that write to shared storage, unless the service declares that it
/// tolerates several writers: with several replicas, `x-shoal-fencing: false` or a key of the mount.
pub(crate) fn sole_writer_mounts<'a>(
    store: &'a Store,
    service: &Service,
    spec: &'a TaskSpec,
) -> impl Iterator<Item = &'a Mount> + use<'a> {
    let is_sole_writer =
        matches!(service.mode(), ServiceMode::Replicated(0 | 1)) && !service.spec.unfenced;
    mounts::of_task(spec).filter(move |mount| {
        let tolerates_writers = mount.disposable || mount.replicas() == VolumeReplicas::Shared;
        is_sole_writer
            && !tolerates_writers
            && is_on_shared_storage(store, mount)
            && mount.is_writable_data()
    })
}

/// Returns whether a task of `spec` writes to the data of `mount`.
pub(crate) fn writes_to(spec: &TaskSpec, mount: &Mount) -> bool {
    let mut written = mounts::of_task(spec).filter(|own| !own.read_only && !own.source.is_empty());
    written.any(|own| mounts::overlap(&own.source, &mount.source))
}
