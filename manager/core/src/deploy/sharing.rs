//! Keeps two stacks from writing to the same data by accident.
//!
//! The check reads specs instead of volume records, because a service that is stopped or has not
//! been scheduled yet will write too.

use std::collections::BTreeMap;

use shoal_proto::spec::image_name::repository;
use shoal_proto::spec::volume::{self, Kind};
use shoal_proto::v1::{Mount, MountType, ServiceSpec, StackSpec, VolumeReplicas};

use super::DeployError;
use crate::rules::name::has_stack_prefix;
use crate::store::{Stack, Store};
use crate::volume::{describe, mounts};

/// Template fields whose values differ between any two services.
const UNIQUE_FIELDS: [&str; 4] = [".Service.ID", ".Service.Name", ".Task.ID", ".Task.Name"];

/// A writable mount of a service.
#[derive(Clone, Copy)]
struct Writer<'a> {
    service: &'a ServiceSpec,
    mount: &'a Mount,
}

impl Writer<'_> {
    /// Returns whether the mount says that its data tolerates several writers.
    fn is_shared(self) -> bool {
        self.mount.replicas() == VolumeReplicas::Shared
    }

    /// Returns whether two mounts of one host path look like two deploys of one project. Different
    /// programs often share an absolute path, such as a media library, on purpose.
    fn duplicates(self, other: Writer<'_>) -> bool {
        if !self.mount.node_id.is_empty() && !other.mount.node_id.is_empty() {
            return self.mount.node_id == other.mount.node_id;
        }

        let task = self.service.task();
        let other_task = other.service.task();
        let rules = &task.placement().constraints;
        let other_rules = &other_task.placement().constraints;
        let may_meet = rules.is_empty() || other_rules.is_empty() || rules == other_rules;

        let is_volume = self.mount.r#type() == MountType::Volume;
        let is_same_project_path =
            !other.mount.node_id.is_empty() && self.mount.source == other.mount.source;
        let is_same_program =
            repository(&task.container().image) == repository(&other_task.container().image);
        may_meet && (is_volume || is_same_project_path || is_same_program)
    }
}

/// The writers of one volume, host path or device.
#[derive(Default)]
struct Writers<'a> {
    /// The writers that are being checked.
    new: Vec<Writer<'a>>,
    /// The writers in the store, each with its stack.
    present: Vec<(Option<&'a Stack>, Writer<'a>)>,
}

/// Returns the volume names, host paths and devices that a service mounts writable.
fn written(service: &ServiceSpec) -> Vec<(String, Writer<'_>)> {
    let mut all = Vec::new();
    for mount in mounts::of_task(service.task()).filter(|mount| !mount.read_only) {
        let backing = mount.volume.as_ref().and_then(|driver| volume::source(&driver.options).ok());
        let is_data = mount.r#type() == MountType::Volume || mount.is_node_local();
        if is_data && !backing.as_ref().is_some_and(volume::Source::is_read_only) {
            let path = backing
                .filter(|source| matches!(source.kind, Kind::Bind | Kind::Device))
                .map(|source| source.device);
            let path = path.filter(|path| path.starts_with('/') && mount.is_node_local());
            let name = mount.source.replace("{{.Service.Name}}", &service.name);
            all.extend(
                path.into_iter()
                    .chain([name])
                    .map(|data| (data.trim_end_matches('/').to_owned(), Writer { service, mount })),
            );
        }
    }

    all.retain(|(name, _)| {
        !name.is_empty() && !UNIQUE_FIELDS.iter().any(|field| name.contains(field))
    });
    all
}

fn is_declared(stack: &StackSpec, name: &str) -> bool {
    !name.starts_with('/') && stack.volumes.iter().any(|volume| volume.name == name)
}

/// Returns whether a writer in `stack` shares the data `name` on purpose. A host path, or a volume
/// that was added to one service, cannot be declared external.
fn is_intended(stack: &StackSpec, name: &str, writer: Writer<'_>) -> bool {
    match is_declared(stack, name) {
        true => stack.volumes.iter().all(|volume| volume.name != name || volume.external),
        false => writer.is_shared(),
    }
}

/// Checks the data that `services` of `stack` write to. Returns a warning for data that the stack
/// already shares, or that it probably shares on purpose. For a service outside stacks, `stack` is
/// empty.
///
/// # Errors
/// Fails if the stack would start writing to the data of other writers without saying so.
pub(super) fn check<'a>(
    store: &Store,
    stack: &StackSpec,
    services: impl Iterator<Item = &'a ServiceSpec>,
) -> Result<Vec<String>, DeployError> {
    let mut data: BTreeMap<String, Writers<'_>> = BTreeMap::new();
    for (name, writer) in services.flat_map(written) {
        if !is_intended(stack, &name, writer) {
            data.entry(name).or_default().new.push(writer);
        }
    }
    if data.is_empty() {
        return Ok(Vec::new());
    }
    add_present_writers(store, &mut data);

    let mut warnings = Vec::new();
    // A bind-backed volume is reported by its name before its path.
    for (name, writers) in data.into_iter().rev() {
        warnings.extend(check_data(stack, name, writers)?);
    }
    Ok(warnings)
}

/// Adds the services in the store that write to any of `data`.
fn add_present_writers<'a>(store: &'a Store, data: &mut BTreeMap<String, Writers<'a>>) {
    for service in store.services() {
        let owner = service.stack.and_then(|id| store.stack(id)).map(|stack| &**stack);
        for (name, writer) in written(&service.spec) {
            for (other, writers) in data.iter_mut() {
                // A project path is also written through the directories above and below it.
                let is_nested = !writer.mount.node_id.is_empty()
                    && mounts::overlap(&name, other)
                    && writers.new.iter().any(|new| new.duplicates(writer));
                if name == *other || is_nested {
                    writers.present.push((owner, writer));
                }
            }
        }
    }
}

/// Checks the writers of the data `name`. Returns a warning if the stack may go on sharing it.
fn check_data(
    stack: &StackSpec,
    name: String,
    writers: Writers<'_>,
) -> Result<Option<String>, DeployError> {
    let Writers { new, present } = writers;
    let (in_stack, mut others): (Vec<_>, Vec<_>) =
        present.into_iter().partition(|(owner, writer)| match owner {
            Some(owner) => owner.spec.name == stack.name,
            None => new.iter().any(|added| added.service.name == writer.service.name),
        });

    let is_path = name.starts_with('/');
    // Ignore the writers that share the data on purpose. Otherwise, the stack that owns it could
    // not be removed and deployed again.
    if is_path
        || !in_stack.is_empty()
        || stack.name.is_empty()
        || has_stack_prefix(&name, &stack.name)
    {
        others.retain(|(owner, writer)| {
            owner.is_some_and(|owner| !is_intended(&owner.spec, &name, *writer))
        });
    }
    if others.is_empty() {
        return Ok(None);
    }

    let mut services = Vec::from_iter(others.iter().map(|(_, writer)| writer.service.name.clone()));
    services.sort();
    services.dedup();

    let is_accident = others.iter().any(|(owner, other)| {
        // Services outside stacks share data as they do in Swarm.
        let is_in_stack = owner.is_some_and(|owner| !owner.is_implicit());
        is_in_stack && (!is_path || new.iter().any(|added| added.duplicates(*other)))
    });
    let starts_writing = in_stack.is_empty();
    let is_declared_volume = is_declared(stack, &name);
    if starts_writing && is_declared_volume {
        return Err(DeployError::SharedVolume { name, services });
    }
    if starts_writing && is_accident {
        return Err(DeployError::SharedMount { name, services });
    }

    let remedy = if is_declared_volume {
        "declare it \"external: true\" in all stacks but one"
    } else {
        "set \"x-shoal-replicas: shared\" (--mount takes volume-replicas=shared)"
    };
    Ok(Some(format!(
        "{} is also written by {}, which corrupts most databases; if that is intended, {remedy}",
        describe(&name),
        services.join(", ")
    )))
}
