//! Checks a deployer's change set before it is committed. This covers every way to write a spec,
//! including rollbacks and updates of secrets.

use std::collections::BTreeSet;
use std::sync::Arc;

use shoal_proto::v1::{
    PayloadKind, ServiceSpec, StackSpec, StackVolume, UpdateFailureAction, UpdateState,
};

use super::{Denied, GrantKind, OWNER_LABEL, Policy, placement};
use crate::rules::revision;
use crate::stack::{built_images, history};
use crate::store::{Change, Changes, Key, Network, Object, Payload, Service, Stack, StackRevision};
use crate::volume::mounts;

impl Policy<'_> {
    /// Returns whether the user has a grant to mount the host path `path` writable.
    #[must_use]
    pub fn may_bind(&self, path: &str) -> bool {
        self.require_grant(GrantKind::Bind, path, "a bind mount").is_ok()
    }

    /// Checks that the user may make `changes`. Also records the owner of new secrets and configs,
    /// how far nodes may trust the image names in services, and the user's placement constraints.
    ///
    /// # Errors
    /// Returns all missing grants, or else the first missing permission.
    pub fn authorize_changes(self, changes: &mut Changes) -> Result<(), Denied> {
        self.list_needs(|policy| policy.check_change_set(changes))
    }

    /// Works like [`Self::authorize_changes`], but stops at the first denial.
    pub(super) fn check_change_set(mut self, changes: &mut Changes) -> Result<(), Denied> {
        for object in changes.objects_mut() {
            self.annotate(object);
            self.pending.insert(object.key(), object.clone());
        }

        self.check_changes(changes)?;
        self.creator().map_or(Ok(()), |creator| creator.check_changes(changes))
    }

    /// Checks the old and the new version of each changed object, and then the set as a whole.
    fn check_changes(&self, changes: &Changes) -> Result<(), Denied> {
        for key in changes.as_slice().iter().filter_map(Change::changed) {
            let old = self.store.object(key);
            old.iter().try_for_each(|old| self.check_owner(old))?;
            old.iter().try_for_each(|old| self.check_source_of(old))?;
            old.iter().try_for_each(|old| self.check_approval_is_kept(old))?;

            let Some(new) = self.pending.get(&key) else { continue };
            self.check_owner(new)?;
            self.check_source_of(new)?;
            match new {
                Object::Stack(stack) => self.check_stack_write(stack)?,
                Object::Service(service) => self.check_service_write(service)?,
                Object::Network(network) => self.check_network_write(network)?,
                Object::Payload(payload) => self.check_payload_write(payload)?,
                Object::Volume(volume) => {
                    self.check_restore(volume)?;
                    self.check_loader_node(volume)?;
                }
                _ => {}
            }
        }

        self.check_backup_secrets(changes)?;
        self.check_automatic_rollbacks(changes)?;
        self.check_quota(changes)
    }

    /// Checks the revisions that the updates in `changes` restore if they fail. The orchestrator
    /// skips failed revisions, so it could reach a revision with access that an admin has removed.
    fn check_automatic_rollbacks(&self, changes: &Changes) -> Result<(), Denied> {
        let mut after = None;
        for object in self.pending.values() {
            let Object::Service(new) = object else { continue };
            let Some(old) = self.store.service(new.id) else { continue };
            let action = new.spec.update.as_ref().map(|update| update.failure_action());
            let rolls_back = action == Some(UpdateFailureAction::Rollback)
                && new.update.state() == UpdateState::Updating;
            let is_unchanged = || {
                old.update == new.update && without_counts(&old.spec) == without_counts(&new.spec)
            };
            if !rolls_back || is_unchanged() {
                continue;
            }

            let after = after.get_or_insert_with(|| history::applied(self.store, changes));
            // The commit reports conflicts.
            let Ok(after) = after else { break };
            let target = revision::rollback_target(after, new);
            if let Some(target) = target.filter(|target| target.spec_version != old.spec_version) {
                let restored = Service { spec: Arc::clone(&target.spec), ..(**new).clone() };
                let kind = format!("an automatic rollback to revision {} of", target.id.number);
                self.check_service(&restored).map_err(|why| why.within(&kind, &new.spec.name))?;
            }
        }
        Ok(())
    }

    /// Marks a service's image tag as untrusted if the user may not write that tag, and limits its
    /// images. Labels a new payload outside a stack with the stack that its name belongs to.
    pub(super) fn annotate(&self, object: &mut Object) {
        match object {
            Object::Service(service) => {
                let old = self.store.service(service.id).map(|old| old.image());
                if old != Some(service.image()) && !self.may_adopt_tag(service.image()) {
                    Arc::make_mut(service).untrusted_tag = true;
                }
                self.limit_images(service);
                self.impose_on_service(service);
                self.confine_bind_mounts(service);
            }
            Object::GitSource(source) => self.impose_on_source(source),
            Object::StackRevision(revision) => {
                self.drop_foreign_builds(revision);
                drop_origins(revision);
            }
            Object::Payload(payload) if payload.stack.is_none() => {
                let name = payload.spec.name.clone();
                if self.store.newest_payload(payload.kind(), &name).is_none()
                    && let Some(stack) = self.namespace(&name, &['_'])
                {
                    let spec = Arc::make_mut(&mut Arc::make_mut(payload).spec);
                    spec.labels.insert(OWNER_LABEL.to_owned(), stack.to_owned());
                }
            }
            _ => {}
        }
    }

    /// Forgets the builds that `revision` claims for tags that the user may not write, because nodes
    /// remove what deploys have built. The builds that the stack has already recorded remain.
    fn drop_foreign_builds(&self, revision: &mut Arc<StackRevision>) {
        let earlier = self.store.stack_revisions(revision.id.stack);
        let recorded: BTreeSet<(&str, &str)> =
            earlier.flat_map(|earlier| built_images::built_by(earlier)).collect();
        let foreign: BTreeSet<String> = built_images::built_by(revision)
            .filter(|&(tag, digest)| !recorded.contains(&(tag, digest)))
            .filter(|&(tag, _)| self.check_tag(tag).is_err())
            .map(|(_, digest)| digest.to_owned())
            .collect();
        if foreign.is_empty() {
            return;
        }

        let Some(source) = &mut Arc::make_mut(revision).source else { return };
        for build in source.builds.iter_mut().filter(|build| foreign.contains(&build.digest)) {
            build.digest.clear();
        }
    }

    /// Checks that the object belongs to the user. Kinds that are not listed need an admin.
    fn check_owner(&self, object: &Object) -> Result<(), Denied> {
        let denied = || Denied::Admin { subject: format!("changing {}", object.key()) };
        let check_parent = |key| self.check_owner(&self.object(key).ok_or_else(denied)?);
        match object {
            Object::Stack(stack) => self.require_stack(&stack.spec.name),
            Object::GitSource(source) => self.require_stack(&source.status.stack),
            Object::Restore(restore) => self.require_stack(&restore.status.stack),
            Object::BackupRun(record) if !record.run.stack.is_empty() => {
                self.require_stack(&record.run.stack)
            }
            Object::StackRevision(revision) => check_parent(Key::Stack(revision.id.stack)),
            Object::Service(service) => {
                self.require_owner(service.stack, "service", &service.spec.name)
            }
            Object::Revision(revision) => check_parent(Key::Service(revision.id.service)),
            Object::Task(task) => check_parent(Key::Service(task.service)),
            Object::Network(network) => {
                self.require_owner(network.stack, "network", &network.spec.name)
            }
            Object::Volume(volume) if volume.is_path() => {
                self.require_grant(GrantKind::Bind, &volume.name, "a bind mount")
            }
            Object::Volume(volume) => self.check_written_volume(volume),
            Object::Payload(payload) => match payload.kind() {
                PayloadKind::ServiceLogin => {
                    check_parent(Key::Service(payload.spec.name.parse().map_err(|_| denied())?))
                }
                PayloadKind::Secret | PayloadKind::Config | PayloadKind::Files => {
                    self.check_payload_owner(payload)
                }
                _ => Err(denied()),
            },
            _ => Err(denied()),
        }
    }

    pub(super) fn check_payload_owner(&self, payload: &Payload) -> Result<(), Denied> {
        if self.owns_payload(payload) {
            return Ok(());
        }
        let kind = payload.kind().to_string();
        let name = payload.spec.name.clone();
        match self.store.newest_payload(payload.kind(), &name) {
            None if payload.stack.is_none() => Err(Denied::Name { kind, name }),
            _ => self.require_owner(payload.stack, &kind, &name),
        }
    }

    fn check_stack_write(&self, stack: &Stack) -> Result<(), Denied> {
        if stack.cutover.is_some() {
            return Err(Denied::Admin { subject: "a stack that is being migrated".to_owned() });
        }
        if self.store.stack(stack.id).is_some_and(|old| old.spec == stack.spec) {
            return Ok(());
        }

        // A network that must be recreated gets its new spec later, from the orchestrator.
        let owned = stack.spec.networks.iter().filter(|declared| !declared.external);
        for spec in owned.filter_map(|declared| declared.spec.as_ref()) {
            if let Some(old) =
                self.store.network_by_name(&spec.name).filter(|old| *old.spec != *spec)
            {
                self.check_network_write(&Network {
                    spec: spec.clone().into(),
                    ..(**old).clone()
                })?;
            }
        }

        // These parts become objects, which are checked individually.
        self.check_fields(&StackSpec {
            services: Vec::new(),
            networks: Vec::new(),
            payloads: Vec::new(),
            ..(*stack.spec).clone()
        })?;

        let old = self.store.stack(stack.id).map_or(&[][..], |old| &old.spec.volumes);
        self.check_removed_backups(old, &stack.spec)?;
        self.check_backup_commands(stack)?;
        stack.spec.volumes.iter().try_for_each(|volume| {
            // Keeping a backup policy needs no grant, but changing it does. A clone's is inactive.
            let is_kept =
                old.iter().any(|old| old.name == volume.name && old.backup == volume.backup);
            let backup =
                volume.backup.clone().filter(|_| !is_kept && stack.spec.clone_origin.is_none());
            self.check_declared_volume(&StackVolume { backup, ..volume.clone() })
        })
    }

    fn check_service_write(&self, service: &Service) -> Result<(), Denied> {
        let old = self.store.service(service.id);
        let name = &service.spec.name;
        placement::check_new_constraints(self.store, service)?;
        if let Some(old) = old.filter(|old| old.spec != service.spec) {
            let subject = format!("changing service {name}, which mounts the Docker socket,");
            for role in mounts::of_service(old).filter_map(|mount| mount.docker_socket_role()) {
                self.require_docker_socket(role, &subject)?;
            }
        }

        // Deploying a service that is being removed claims its ports and host names again.
        if old.is_some_and(|old| old.removing) && !service.removing {
            let checked = self.check_ports(service).and_then(|()| self.check_routes(service));
            checked.map_err(|denied| denied.within("service", name))?;
        }

        // A deployer may scale, restart and remove a service to which an admin gave more access.
        if old.is_some_and(|old| without_counts(&old.spec) == without_counts(&service.spec)) {
            return Ok(());
        }
        if old.is_none_or(|old| old.spec.name != *name) && self.namespace(name, &['_']).is_none() {
            return Err(Denied::Name { kind: "service".to_owned(), name: name.clone() });
        }

        if let Some(container) = service.container_name()
            && old.and_then(|old| old.container_name()) != Some(container)
        {
            self.check_container_name(container)?;
        }
        self.check_service(service).map_err(|denied| denied.within("service", name))
    }

    /// Rejects `SERVICE`, `SERVICE.SLOT` and `STACK-SERVICE-SLOT` of another user's service. The
    /// container would receive that user's `exec` and `cp`.
    fn check_container_name(&self, name: &str) -> Result<(), Denied> {
        let prefixes = name.match_indices('.').map(|(end, _)| &name[..end]).chain([name]);
        let composed = self.store.services().filter(|service| {
            shoal_proto::lookup::compose_slot(name, &service.spec.name, &service.short_name)
                .is_some()
        });
        let mut services =
            prefixes.filter_map(|prefix| self.store.service_by_name(prefix)).chain(composed);
        let Some(other) = services.find(|service| !self.manages_id(service.stack)) else {
            return Ok(());
        };

        let subject =
            format!("container_name {name}, which refers to service {},", other.spec.name);
        Err(Denied::Admin { subject })
    }

    pub(super) fn check_network_write(&self, network: &Network) -> Result<(), Denied> {
        let spec = &*network.spec;
        if self.store.network(network.id).is_none() {
            self.check_new_name(GrantKind::Network, &spec.name)?;
        }
        self.check_fields(spec).map_err(|denied| denied.within("network", &spec.name))?;
        if crate::allocator::shares_subnet(spec) {
            let label = shoal_proto::spec::label::SHARED_SUBNET_LABEL;
            return Err(Denied::Admin {
                subject: format!("network {}: the label {label}", spec.name),
            });
        }

        let subject = format!("network {}: a fixed subnet", spec.name);
        let mut subnets =
            [&spec.subnet, &spec.subnet6].into_iter().filter(|subnet| !subnet.is_empty());
        subnets.try_for_each(|subnet| self.require_grant(GrantKind::Subnet, subnet, &subject))
    }

    fn check_payload_write(&self, payload: &Payload) -> Result<(), Denied> {
        let kind = match payload.kind() {
            PayloadKind::Secret => GrantKind::Secret,
            PayloadKind::Config => GrantKind::Config,
            // It would change the files of a service without the checks of its spec.
            _ if crate::rules::file_updates::service_of(payload).is_some() => {
                return Err(Denied::Admin { subject: format!("the name {}", payload.spec.name) });
            }
            _ => return Ok(()),
        };
        // A new version is a new object, but it replaces the previous version.
        match self.store.newest_payload(payload.kind(), &payload.spec.name) {
            Some(previous) => self.check_payload_owner(previous),
            None => self.check_new_name(kind, &payload.spec.name),
        }
    }

    /// Prevents a deployer from taking a name that another stack may later refer to as external.
    fn check_new_name(&self, kind: GrantKind, name: &str) -> Result<(), Denied> {
        match self.namespace(name, &['_']) {
            Some(_) => Ok(()),
            None => self.require_shared(kind, name),
        }
    }
}

/// Forgets the paths on nodes that `revision` follows, because the leader would read them as root.
fn drop_origins(revision: &mut Arc<StackRevision>) {
    let mut mounts = revision.source.iter().flat_map(|source| &source.mounts);
    if mounts.all(|mount| mount.origin_node_id.is_empty()) {
        return;
    }
    for mount in Arc::make_mut(revision).source.iter_mut().flat_map(|source| &mut source.mounts) {
        mount.origin_node_id.clear();
        mount.origin_path.clear();
    }
}

/// Returns a spec without its replica count and its counter of forced updates.
fn without_counts(spec: &ServiceSpec) -> ServiceSpec {
    let mut spec = ServiceSpec { mode: None, ..spec.clone() };
    spec.task.get_or_insert_default().force_update = 0;
    spec
}
