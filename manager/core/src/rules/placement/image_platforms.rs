//! The platforms of the images that services run, which keep tasks off nodes that cannot run them.
//!
//! They are stored with the service but outside its spec, so recording them replaces no task. They
//! are looked up only while the nodes' platforms differ. See docs/internals/images.md#platforms.

use std::collections::BTreeSet;
use std::sync::Arc;

use shoal_proto::spec::image_name::without_digest;
use shoal_proto::spec::platform::Platform;
use shoal_proto::v1::{self, ImageOrigin, ImagePlatforms, PullPolicy, TaskSpec, TaskState};

use super::{PlacementRules, Violation};
use crate::rules::host_features::name_nodes;
use crate::store::{Changes, Object, Service, Store, Task};

/// Number of platforms in a record at which those that nodes report are no longer added.
const MAX_PLATFORMS: usize = 16;

/// Returns whether the nodes' platforms differ, so that those of images matter.
#[must_use]
pub fn are_needed(store: &Store) -> bool {
    let mut platforms = store.nodes().filter_map(|node| node.description.platform.as_ref());
    platforms.next().is_some_and(|first| platforms.any(|other| other != first))
}

/// Returns whether all nodes get the image from one source, rather than each using its own tag.
#[must_use]
pub fn can_look_up(spec: &TaskSpec) -> bool {
    spec.pull() != PullPolicy::Never || spec.container().image.contains('@')
}

/// Returns the recorded platforms of the image in `spec`. They are empty if the lookup has failed.
#[must_use]
pub fn recorded<'a>(service: &'a Service, spec: &TaskSpec) -> Option<&'a [v1::Platform]> {
    let found =
        service.image_platforms.iter().find(|record| record.image == spec.container().image);
    let record = found?;
    if can_look_up(spec) { Some(record.platforms.as_slice()) } else { None }
}

/// Returns whether the first lookup of the task's image has yet to finish.
pub(crate) fn is_awaited(store: &Store, task: &Task) -> bool {
    can_look_up(&task.spec)
        && store
            .service(task.service)
            .is_some_and(|service| recorded(service, &task.spec).is_none())
}

/// Returns the platforms to which the image limits a task, or none if it does not.
pub(super) fn limits(service: &Service, spec: &TaskSpec) -> Vec<v1::Platform> {
    let provided = recorded(service, spec).unwrap_or_default();
    let requested = spec.image_platforms(&BTreeSet::new());
    let is_provided = |wanted: &Platform| {
        provided.iter().any(|platform| platform.architecture == wanted.architecture)
    };
    // A service names another architecture to run a mislabeled image, or to use emulation.
    let is_overridden = !requested.is_empty() && !requested.iter().any(is_provided);
    if is_overridden { Vec::new() } else { provided.to_vec() }
}

/// Adds the results of lookups to the services that `changes` writes.
pub fn record(store: &Store, found: &[ImagePlatforms], changes: &mut Changes) {
    if found.is_empty() {
        return;
    }
    for object in changes.objects_mut() {
        if let Object::Service(service) = object {
            let image_platforms = merged(store, service, found);
            Arc::make_mut(service).image_platforms = image_platforms;
        }
    }
}

/// Returns the service's records with `found` added, and without the images that it no longer uses.
#[must_use]
pub fn merged(store: &Store, service: &Service, found: &[ImagePlatforms]) -> Vec<ImagePlatforms> {
    let revisions = store.revisions(service.id).map(|revision| revision.spec.task());
    let tasks = store.service_tasks(service.id).map(|task| &*task.spec);
    let specs = revisions.chain(tasks).chain([service.spec.task()]);
    let images: BTreeSet<&str> = specs.map(|spec| spec.container().image.as_str()).collect();

    let records = images.into_iter().filter_map(|image| {
        let known =
            found.iter().chain(&service.image_platforms).filter(|record| record.image == image);
        // Prefer a successful lookup to a failed lookup, and then a new record to an old record.
        let mut record = known.min_by_key(|record| record.platforms.is_empty())?.clone();
        if !record.platforms.is_empty() {
            add_proven(store, service, &mut record);
        }
        Some(record)
    });
    records.collect()
}

/// Adds the platforms on which the image already runs, for example under emulation. Otherwise, a
/// node that joins could stop a working service on the other nodes.
fn add_proven(store: &Store, service: &Service, record: &mut ImagePlatforms) {
    let running = store.service_tasks(service.id).filter(|task| {
        task.state() == TaskState::Running && task.spec.container().image == record.image
    });
    for node_platform in
        running.filter_map(|task| store.node(task.node?)?.description.platform.as_ref())
    {
        if record.platforms.len() < MAX_PLATFORMS
            && !record.platforms.iter().any(|platform| node_platform.can_run(platform))
        {
            record.platforms.push(node_platform.clone());
        }
    }
}

/// Returns a warning for each of the named services whose image excludes nodes that it could
/// otherwise use. `changes` takes precedence over `store`.
pub fn warnings<'a>(
    store: &Store,
    services: impl IntoIterator<Item = &'a str>,
    changes: &mut Changes,
) -> Vec<String> {
    let warnings = services.into_iter().filter_map(|name| match changes.service_mut(name) {
        Some(service) => warning(store, service),
        None => warning(store, store.service_by_name(name)?),
    });
    warnings.collect()
}

fn warning(store: &Store, service: &Service) -> Option<String> {
    let spec = service.spec.task();
    let provided = list(recorded(service, spec)?);
    let rules = PlacementRules::for_service(service);

    let mut nodes = Vec::new();
    let mut missing = BTreeSet::new();
    for node in store.nodes() {
        if let Some(platform) = &node.description.platform
            && matches!(rules.violation(node), Some(Violation::Image(_)))
        {
            nodes.push(&**node);
            missing.insert(Platform::new(&platform.os, &platform.architecture, None));
        }
    }
    if nodes.is_empty() {
        return None;
    }

    let nodes = name_nodes(&nodes);
    let image = without_digest(service.image());
    let missing = list(missing);
    let remedy = match spec.image_origin() {
        ImageOrigin::Local => format!("build it with \"platforms: [{provided}, {missing}]\""),
        ImageOrigin::Registry | ImageOrigin::Private => {
            format!("use an image that also supports {missing}")
        }
    };
    Some(format!(
        "service {} cannot run on {nodes}, because image {image} is only for {provided}; to run \
         there, {remedy}",
        service.spec.name
    ))
}

/// Joins `items` with commas.
pub(super) fn list(items: impl IntoIterator<Item = impl ToString>) -> String {
    Vec::from_iter(items.into_iter().map(|item| item.to_string())).join(", ")
}
