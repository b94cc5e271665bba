//! Checks how new and changed services write to node-local data, and records the operator's choices.

mod exclusive;
mod existing_paths;
pub(super) mod hidden_data;

use std::collections::BTreeMap;
use std::sync::Arc;

use shoal_proto::NodeId;
use shoal_proto::v1::{Mount, MountType, Remedy, VolumeReplicas};

pub use self::exclusive::{check_exclusive_mounts, check_orphaned_writers, images_of_writers};
pub use self::existing_paths::{PathSurvey, adopt_existing_paths, new_host_paths};
use super::DeployError;
use super::label::STACK_LABEL;
use crate::clock_random::Context;
use crate::store::{Change, Changes, Object, Service, ServiceMode, Stack, Store, Volume};
use crate::volume::describe;
use crate::volume::mounts::{self, FIRST_SLOT};

/// The choices that a request makes about data.
#[derive(Debug, Clone, Copy, Default)]
pub struct WriterOptions {
    /// How replicas use the volumes for which no choice has been made.
    pub replicas: VolumeReplicas,
    /// Use project paths even if services have written to them on another node.
    pub relocate_paths: bool,
    /// Whether the change restores an earlier revision, which the user cannot edit.
    pub is_rollback: bool,
}

/// Checks the services that `changes` creates or updates, and adds the resulting changes to volume
/// records. Returns warnings for the operator, including those about features that nodes lack.
///
/// # Errors
///
/// Returns an error if it is not clear whether replicas share a volume, or if a service would leave
/// the data in a project path behind, hide a local volume, write to another stack's volume or undo a
/// clone's overrides.
pub fn check_writers(
    store: &Store,
    options: WriterOptions,
    context: &mut Context<'_>,
    changes: &mut Changes,
) -> Result<Vec<String>, DeployError> {
    check_writers_with_remedies(store, options, &mut Vec::new(), context, changes)
}

/// Like [`check_writers`], and adds the actions that the warnings recommend to `remedies`.
pub(crate) fn check_writers_with_remedies(
    store: &Store,
    options: WriterOptions,
    remedies: &mut Vec<Remedy>,
    context: &mut Context<'_>,
    changes: &mut Changes,
) -> Result<Vec<String>, DeployError> {
    let pending_stack = changes.stack_mut().cloned();
    let services = changed_services(changes);
    let mut check = Check {
        store,
        options,
        changes,
        records: BTreeMap::new(),
        warnings: Vec::new(),
        shared: Vec::new(),
    };

    for service in services {
        // The deploy of a whole stack has made these checks.
        if pending_stack.as_ref().is_none_or(|stack| stack.is_implicit()) {
            check.warnings.extend(check_single_service(store, &service, pending_stack.as_ref())?);
        }
        hidden_data::check(store, &service)?;
        for mount in mounts::of_service(&service).filter(|mount| mount.is_node_local()) {
            check.check_local_mount(&service, mount, context)?;
        }
    }

    let Check { records, mut warnings, shared, .. } = check;
    warnings.extend(super::mirror::check_users(store, changes, options.is_rollback)?);
    records.into_values().for_each(|record| changes.put(context, record));

    if !shared.is_empty() {
        warnings.push(format!(
            "{} on one node, which corrupts most databases; set x-shoal-replicas to shared or \
             separate",
            shared.join(", ")
        ));
    }
    warnings.extend(super::host_warnings::collect(store, changes, remedies));
    warnings.extend(super::routes::moved_port_warnings(store, changes));
    warnings.dedup();
    Ok(warnings)
}

/// Returns the services that `changes` writes, including those that it marks for removal.
fn written_services(changes: &Changes) -> impl Iterator<Item = &Arc<Service>> {
    changes.as_slice().iter().filter_map(|change| match change {
        Change::Put { object: Object::Service(service), .. } => Some(service),
        _ => None,
    })
}

/// Returns the services that `changes` creates or updates.
fn changed_services(changes: &Changes) -> Vec<Arc<Service>> {
    written_services(changes).filter(|service| !service.removing).cloned().collect()
}

/// Returns the names of the other services that mount the source of `mount` after `changes`.
fn other_users(store: &Store, changes: &Changes, service: &Service, mount: &Mount) -> Vec<String> {
    let mut all: BTreeMap<_, _> = store.services().map(|other| (other.id, other)).collect();
    all.extend(written_services(changes).map(|other| (other.id, other)));

    let uses_source =
        |other: &Service| mounts::of_service(other).any(|own| own.source == mount.source);
    let others = all.into_values().filter(|other| other.id != service.id && !other.removing);
    let mut names: Vec<String> =
        others.filter(|other| uses_source(other)).map(|other| other.spec.name.clone()).collect();
    names.sort();
    names
}

/// Makes the checks of a stack deploy for a service that is created or updated on its own.
fn check_single_service(
    store: &Store,
    service: &Service,
    pending_stack: Option<&Stack>,
) -> Result<Vec<String>, DeployError> {
    super::clone_overrides::check_service(store, service)?;

    let stack = pending_stack.or_else(|| Some(&**store.stack(service.stack?)?));
    let stack = stack.map(|stack| Arc::clone(&stack.spec)).unwrap_or_default();
    super::sharing::check(store, &stack, [&*service.spec].into_iter())
}

struct Check<'a> {
    store: &'a Store,
    options: WriterOptions,
    changes: &'a Changes,
    /// Changed records by unique name.
    records: BTreeMap<String, Volume>,
    warnings: Vec<String>,
    /// Descriptions of the data that replicas share by default, for one combined warning.
    shared: Vec<String>,
}

/// Returns how many tasks of a service may use the same source at once.
fn concurrency(service: &Service) -> u64 {
    match service.mode() {
        ServiceMode::Replicated(count) | ServiceMode::ReplicatedJob { concurrent: count, .. } => {
            count
        }
        ServiceMode::Global | ServiceMode::GlobalJob => 1,
    }
}

/// Returns the written paths that a project mount of `path` on `node` continues or replaces. Another
/// checkout of the project may be in another directory, so the target is compared too.
fn earlier_paths<'a>(
    store: &'a Store,
    service: &Service,
    mount: &Mount,
    (path, node): (&str, NodeId),
) -> Vec<&'a Arc<Volume>> {
    let mut found: Vec<&Arc<Volume>> = Vec::new();
    let old_name = store.service(service.id).map(|old| &old.spec.name);
    for name in old_name.into_iter().chain([&service.spec.name]) {
        found.extend(store.service_volumes(name).filter(|old| {
            mounts::overlap(&old.name, path)
                || old.user(name).is_some_and(|user| user.target == mount.target)
        }));
    }
    // The service may have had another name before the stack was removed.
    if let Some(stack) = service.spec.labels.get(STACK_LABEL)
        && store.volume_on(path, node).is_none()
    {
        let prefix = format!("{stack}_");
        let same_path = store.volumes_named(path);
        found.extend(
            same_path.filter(|old| old.users.iter().any(|user| user.service.starts_with(&prefix))),
        );
    }
    found.retain(|old| old.is_path() && !old.is_unwritten() && !old.storage.backup_only);
    // Paths that are in use come first, because an error names only one.
    found.sort_by_key(|old| (old.services().next().is_none(), old.id));
    found.dedup_by_key(|old| old.id);
    found
}

impl Check<'_> {
    /// Checks a mount whose data is on one node.
    fn check_local_mount(
        &mut self,
        service: &Service,
        mount: &Mount,
        context: &mut Context<'_>,
    ) -> Result<(), DeployError> {
        let Some(name) = mounts::source(service, mount, FIRST_SLOT) else { return Ok(()) };
        self.check_project_path(service, mount, &name)?;
        self.warn_of_storage_change(service, mount);

        let mut copies = self.store.copies(&name).peekable();
        let is_portable = copies.peek().is_some() && copies.all(|(_, copy)| copy.portable);
        if !mount.read_only && !is_portable {
            self.choose_replicas(service, mount, &name, context)?;
        }
        Ok(())
    }

    /// Determines and records how the service's replicas use a writable mount.
    fn choose_replicas(
        &mut self,
        service: &Service,
        mount: &Mount,
        name: &str,
        context: &mut Context<'_>,
    ) -> Result<(), DeployError> {
        use VolumeReplicas::{Separate, Shared, Unspecified};
        if service.is_global() || mounts::has_slot_template(service, mount) {
            return Ok(());
        }

        let replicas = concurrency(service);
        let is_path = mount.r#type() == MountType::Bind;
        let flag = if is_path { Unspecified } else { self.options.replicas };
        let is_single_node = self.store.nodes().nth(1).is_none();
        let choice = match (mounts::replicas(self.store, service, mount), flag) {
            (choice, _) if replicas <= 1 => choice,
            (Unspecified, Unspecified) if is_path || is_single_node => Shared,
            (Unspecified, Unspecified) => {
                return Err(DeployError::ReplicasUndecided {
                    service: service.spec.name.clone(),
                    volume: name.to_owned(),
                    replicas,
                    other_users: other_users(self.store, self.changes, service, mount),
                });
            }
            (Unspecified, choice) | (choice, Unspecified) => choice,
            // The mount's own setting overrides the flag. A recorded choice must agree with it.
            (choice, flag) if choice == flag || choice == mount.replicas() => choice,
            _ => return Err(DeployError::ReplicasDecided { volume: name.to_owned() }),
        };

        let is_sharing_requested = mount.replicas() == Shared || self.options.replicas == Shared;
        if replicas > 1 && choice == Shared && !is_sharing_requested {
            self.shared.push(format!(
                "{replicas} replicas of {} share {}",
                service.spec.name,
                describe(name)
            ));
        }

        let old = self.store.volume_by_name(name);
        let recorded = old.map_or(Unspecified, |old| old.replicas);
        if choice == Separate && replicas > 1 {
            self.warn_of_separation(service, mount, name);
        }
        if is_path || choice == recorded {
            return Ok(());
        }
        self.warnings.extend(match recorded {
            Unspecified => None,
            Shared => {
                Some(format!("volume {name} now belongs to slot 1; other slots get their own"))
            }
            Separate => Some(format!(
                "all replicas now use volume {name} of slot 1; the other slots' volumes are kept"
            )),
        });

        let record = self.records.entry(name.to_owned()).or_insert_with(|| {
            old.map_or_else(|| Volume::new(name, context), |old| (**old).clone())
        });
        record.replicas = choice;
        record.add_user(&service.spec.name, None, &mount.target);
        Ok(())
    }

    /// Warns if other services mount data of which each replica gets its own.
    fn warn_of_separation(&mut self, service: &Service, mount: &Mount, name: &str) {
        let mut others = other_users(self.store, self.changes, service, mount);
        // Services with as many replicas pair up by slot.
        others.retain(|other| {
            let changed = written_services(self.changes).find(|new| new.spec.name == *other);
            let other = changed.or_else(|| self.store.service_by_name(other));
            other.is_some_and(|other| concurrency(other) < concurrency(service))
        });
        if !others.is_empty() {
            self.warnings.push(format!(
                "each further replica of {} starts with an empty {} of its own, and shares no files \
                 with {}; to share them, set \"x-shoal-replicas: shared\"",
                service.spec.name,
                describe(name),
                others.join(", ")
            ));
        }
    }

    /// Warns if a volume replaces a project path on a node, or the reverse.
    fn warn_of_storage_change(&mut self, service: &Service, mount: &Mount) {
        let Some(before) = self.store.service(service.id) else { return };
        let replaced = mounts::of_service(before).find(|old| {
            old.target == mount.target && old.r#type != mount.r#type && old.node_id != mount.node_id
        });
        if let Some(old) = replaced.filter(|old| old.is_node_local() && !old.read_only) {
            self.warnings.push(format!(
                "service {} now uses {} instead of {}; the data does not move",
                service.spec.name,
                describe(&mount.source),
                describe(&old.source)
            ));
        }
    }

    /// Checks that a project path is on the node where the service has used it before, and warns if
    /// it replaces another path on that node.
    fn check_project_path(
        &mut self,
        service: &Service,
        mount: &Mount,
        path: &str,
    ) -> Result<(), DeployError> {
        let Some(node) = self.store.host(&mount.node_id) else { return Ok(()) };
        // An unchanged mount keeps following its record, which may have been adopted elsewhere.
        let mut before =
            self.store.service(service.id).into_iter().flat_map(|old| mounts::of_service(old));
        if before.any(|old| (&old.node_id, &old.source) == (&mount.node_id, &mount.source)) {
            return Ok(());
        }

        let earlier = earlier_paths(self.store, service, mount, (path, node.id));
        let (local, remote): (Vec<_>, Vec<_>) =
            earlier.into_iter().partition(|old| old.node == Some(node.id));
        let is_new = self.store.volume_on(path, node.id).is_none();
        let replaced = local.first().filter(|old| {
            let is_relevant = is_new || old.services().next().is_some();
            is_relevant
                && mounts::of_service(service).all(|other| other.source != old.source)
                && !mounts::overlap(&old.name, path)
        });
        let service = &service.spec.name;
        if let Some(old) = replaced.filter(|_| !mount.read_only) {
            self.warnings.push(format!(
                "service {service} now writes to {path} instead of {}; no data is copied",
                old.name
            ));
        }

        for old in remote {
            let path = old.name.clone();
            let node = old.node_name.clone();
            if !mount.read_only {
                if !self.options.relocate_paths {
                    let service = service.clone();
                    return Err(DeployError::DataOnOtherNode { service, path, node });
                }
                self.warnings
                    .push(format!("service {service} leaves its data in {path} on {node}"));
            }

            let record = self.records.entry(old.unique_name()).or_insert_with(|| (**old).clone());
            record.users.retain(|user| user.service != *service);
        }
        Ok(())
    }
}
