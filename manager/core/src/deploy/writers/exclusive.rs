//! Checks the mounts that hold a `VOLUME` of their service's image, and therefore admit one writer.
//!
//! Nodes enforce the order of an update themselves. These checks tell the user in advance, and refuse
//! further replicas.

use std::collections::BTreeMap;

use shoal_proto::spec::writers::exclusive_mounts;
use shoal_proto::v1::service_mode::Mode;
use shoal_proto::v1::{Mount, MountType, ServiceSpec, UpdateOrder, VolumeReplicas};

use super::{changed_services, concurrency, other_users};
use crate::deploy::DeployError;
use crate::store::{Changes, Service, Store};
use crate::volume::describe;
use crate::volume::mounts::{self, FIRST_SLOT};
use crate::volume::writers::{is_on_shared_storage, is_retiring, sole_writer_mounts, writes_to};

/// The paths that images declare with `VOLUME`, by image.
type ImageVolumes = BTreeMap<String, Vec<String>>;

/// Returns the `requested` specs whose images [`check_exclusive_mounts`] needs.
#[must_use]
pub fn images_of_writers<'a>(store: &Store, requested: &[&'a ServiceSpec]) -> Vec<&'a ServiceSpec> {
    let is_needed = |new: &&ServiceSpec| {
        let old = store.service_by_name(&new.name).map(|old| &*old.spec);
        // The tasks of an unchanged image and mounts have reported their exclusive mounts.
        let is_unknown = old.is_none_or(|old| !has_same_storage(old, new));
        let has_more_writers = is_parallel(new) && (is_unknown || !old.is_some_and(is_parallel));
        let has_local_data =
            mounts::of_task(new.task()).any(|mount| mount.is_node_local() && !mount.read_only);
        (is_unknown && starts_first(new)) || (has_more_writers && has_local_data)
    };
    requested.iter().copied().filter(is_needed).collect()
}

/// Checks the services that `changes` creates or updates. `choice` is the request's choice for mounts
/// that have none. Returns a note for each service whose start-first order does not apply.
///
/// # Errors
///
/// Returns an error if an exclusive mount would go from one writer to several without a choice.
pub fn check_exclusive_mounts(
    store: &Store,
    images: &ImageVolumes,
    choice: VolumeReplicas,
    changes: &Changes,
) -> Result<Vec<String>, DeployError> {
    let mut notes = Vec::new();
    for service in changed_services(changes) {
        let exclusive = find(store, images, &service);
        let undecided = exclusive.iter().find(|mount| needs_choice(store, &service, mount, choice));
        if let Some(mount) = undecided {
            return Err(DeployError::ReplicasUndecided {
                service: service.spec.name.clone(),
                volume: mounts::source(&service, mount, FIRST_SLOT).unwrap_or_default(),
                replicas: concurrency(&service),
                other_users: other_users(store, changes, &service, mount),
            });
        }
        notes.extend(order_note(store, &service, &exclusive, choice));
    }
    Ok(notes)
}

/// Checks that no service of `changes` joins one of the `orphans`, which the deploy leaves running, on
/// data that is exclusive to both. That is how a rename looks in a deploy from another source.
///
/// # Errors
///
/// Returns an error that names both services.
pub fn check_orphaned_writers(
    store: &Store,
    images: &ImageVolumes,
    orphans: &[String],
    changes: &Changes,
) -> Result<(), DeployError> {
    let orphans = orphans.iter().filter_map(|name| store.service_by_name(name));
    for orphan in orphans.filter(|orphan| !is_retiring(orphan)) {
        let held = find(store, images, orphan);
        for service in changed_services(changes) {
            let old = store.service(service.id);
            let is_contested = |mount: &Mount| {
                !mount.source.is_empty()
                    && held.iter().any(|theirs| theirs.source == mount.source)
                    && !old.is_some_and(|old| writes_to(old.spec.task(), mount))
            };
            if let Some(mount) = find(store, images, &service).into_iter().find(is_contested) {
                return Err(DeployError::OrphanedWriter {
                    service: service.spec.name.clone(),
                    orphan: orphan.spec.name.clone(),
                    volume: mount.source,
                });
            }
        }
    }
    Ok(())
}

fn has_same_storage(old: &ServiceSpec, new: &ServiceSpec) -> bool {
    let [old, new] = [old, new].map(|spec| spec.task().container());
    old.image == new.image && old.mounts == new.mounts
}

/// Returns whether several tasks of `spec` may run on one node.
fn is_parallel(spec: &ServiceSpec) -> bool {
    match spec.mode.and_then(|mode| mode.mode) {
        Some(Mode::Replicated(mode)) => mode.replicas > 1,
        Some(Mode::ReplicatedJob(mode)) => mode.total_completions > 1 && mode.max_concurrent != 1,
        Some(Mode::Global(_) | Mode::GlobalJob(_)) | None => false,
    }
}

fn starts_first(spec: &ServiceSpec) -> bool {
    let mut configs = spec.update.iter().chain(&spec.rollback);
    configs.any(|config| config.order() == UpdateOrder::StartFirst) && !spec.task().fenced
}

/// Returns the exclusive mounts of `service`, according to its image or else to its tasks.
fn find(store: &Store, images: &ImageVolumes, service: &Service) -> Vec<Mount> {
    let reported = || {
        let tasks = store.service_tasks(service.id);
        let of_image = tasks.filter(|task| task.spec.container().image == service.image());
        of_image.flat_map(|task| task.status.exclusive_mounts.clone()).collect()
    };
    let paths: Vec<String> = images.get(service.image()).cloned().unwrap_or_else(reported);

    let mut found = exclusive_mounts(&service.spec.task().container().mounts, &paths);
    found.retain(|mount| mounts::replicas(store, service, mount) != VolumeReplicas::Shared);
    found
}

/// Returns whether `mount` gets several writers that nobody has asked for.
fn needs_choice(store: &Store, service: &Service, mount: &Mount, choice: VolumeReplicas) -> bool {
    if concurrency(service) <= 1 || !mount.is_node_local() || is_on_shared_storage(store, mount) {
        return false;
    }

    let is_shared_already = store.service(service.id).is_some_and(|old| {
        concurrency(old) > 1 && mounts::of_service(old).any(|own| own.source == mount.source)
    });
    // A path has no record that could keep the choice of separate replicas.
    let is_chosen = match mount.r#type() {
        MountType::Bind => choice == VolumeReplicas::Shared,
        _ => choice != VolumeReplicas::Unspecified,
    };
    let is_declared = mounts::replicas(store, service, mount) != VolumeReplicas::Unspecified;
    let has_source_per_task = mounts::source(service, mount, FIRST_SLOT).is_none();
    !(is_shared_already || is_chosen || is_declared || has_source_per_task)
}

/// Returns the note for a service whose tasks stop first despite its order.
fn order_note(
    store: &Store,
    service: &Service,
    exclusive: &[Mount],
    choice: VolumeReplicas,
) -> Option<String> {
    let is_unaffected = store
        .service(service.id)
        .is_some_and(|old| old.spec_version == service.spec_version && starts_first(&old.spec));
    if is_unaffected || service.is_job() || !starts_first(&service.spec) {
        return None;
    }

    let stops_first = |mount: &&Mount| {
        if is_on_shared_storage(store, mount) {
            return sole_writer_mounts(store, service, service.spec.task())
                .any(|own| own == *mount);
        }
        let is_named_volume = mount.r#type() == MountType::Volume && !mount.source.is_empty();
        !(is_named_volume && concurrency(service) > 1 && choice == VolumeReplicas::Shared)
    };
    let mount = exclusive.iter().find(stops_first)?;

    let (data, remedy) = match mount.source.as_str() {
        "" => ("an anonymous volume".to_owned(), "mount a tmpfs there if the files may be lost"),
        name if is_on_shared_storage(store, mount) => {
            (describe(name), "set \"x-shoal-fencing: false\" if the application allows two writers")
        }
        name => (
            describe(name),
            "set \"x-shoal-replicas: shared\" if the application allows two writers",
        ),
    };
    Some(format!(
        "service {} updates stop-first instead of start-first, because {data} at {} holds a VOLUME of \
         its image; {remedy}",
        service.spec.name, mount.target
    ))
}
