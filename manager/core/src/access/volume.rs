//! Decides which volumes, host paths and backup repositories a deployer may use.
//!
//! A name alone does not prove ownership: volume `b_c` of stack `a` and volume `c` of stack `a_b`
//! are both named `a_b_c`. The stack that declares a volume owns it. After that stack is removed,
//! the label that the nodes keep with the data decides.

use std::sync::Arc;

use shoal_proto::api::git_source::USER_PREFIX;
use shoal_proto::spec::volume::{self, Kind};
use shoal_proto::v1::{
    BackupRepository, BackupSource, Mount, MountType, PayloadKind, StackSpec, StackVolume,
    VolumeOperationKind, VolumeOptions, VolumeRequest, VolumeState,
};
use shoal_proto::volume::anonymous_creator;

use super::{Denied, GrantKind, Policy, grant};
use crate::backup_policy;
use crate::rules::lookup;
use crate::rules::name::has_stack_prefix;
use crate::store::{Object, Service, Stack, Volume};
use crate::volume::mounts;

/// Returns whether a stack's own volume has only `dump` and `load` in its policy. The cluster's
/// policy then still decides where and when it is backed up, and which snapshots are kept.
fn sets_only_commands(volume: &StackVolume) -> bool {
    let Some(backup) = &volume.backup else { return false };
    let rest = shoal_proto::v1::BackupPolicy { dump: None, load: None, ..backup.clone() };
    let is_own = !volume.external && !volume.is_path();
    is_own && backup.dump.is_some() && rest == shoal_proto::v1::BackupPolicy::default()
}

/// Returns the policy of `volume`, if it has only `dump` and `load`.
fn only_commands(volume: &StackVolume) -> Option<&shoal_proto::v1::BackupPolicy> {
    volume.backup.as_ref().filter(|_| sets_only_commands(volume))
}

impl Policy<'_> {
    /// Checks that the user may give `service` this mount.
    pub(super) fn check_mount(&self, service: &Service, mount: &Mount) -> Result<(), Denied> {
        self.check_volume_options(mount.volume.as_ref())?;
        self.check_untracked_mount(service, mount)?;
        if let Some(role) = mount.docker_socket_role() {
            return self.require_docker_socket(role, "a mount of the Docker socket");
        }

        let source = &mount.source;
        match mount.r#type() {
            MountType::Tmpfs => Ok(()),
            MountType::Image => self.check_image_use(source),
            MountType::Bind if !mount.subpath.is_empty() => {
                self.require_host("a subpath of a bind mount")
            }
            MountType::Bind => self.require_grant(GrantKind::Bind, source, "a bind mount"),
            MountType::Volume if source.is_empty() => Ok(()),
            MountType::Volume => {
                self.check_volume(&source.replace("{{.Service.Name}}", &service.spec.name))
            }
        }
    }

    /// Makes nodes refuse the symlinks that a container could have planted in a bind mount's source.
    /// With one granted path below another, such a symlink would lead to any path on the host.
    pub(super) fn confine_bind_mounts(&self, service: &mut Arc<Service>) {
        let old = self.store.service(service.id);
        if old.is_some_and(|old| old.spec.task == service.spec.task) {
            return;
        }
        let mounts = &service.spec.task().container().mounts;
        let has_bind = mounts.iter().any(|mount| mount.r#type() == MountType::Bind);
        if has_bind && self.require_host("a bind mount").is_err() {
            Arc::make_mut(service).strict_mounts = true;
        }
    }

    /// Checks that the user may compare project files with a volume or with a path on a node.
    pub(super) fn check_compared(&self, name: &str) -> Result<(), Denied> {
        match name.starts_with('/') {
            true if self.is_mounted_for_source(name) => Ok(()),
            true => self.require_grant(GrantKind::Bind, name, "a bind mount"),
            false => self.check_volume(name),
        }
    }

    /// Returns whether the user is a Git source whose stack mounts `path` from a checkout on a node.
    /// A sync compares that path before it can list the grants that it lacks, and needs none for a
    /// service that it leaves unchanged.
    fn is_mounted_for_source(&self, path: &str) -> bool {
        let name = self.user.strip_prefix(USER_PREFIX);
        let Some(stack) = name.and_then(|name| self.store.stack_by_name(name)) else {
            return false;
        };

        let services = self.store.stack_services(stack.id);
        let mut mounts = services.flat_map(|service| mounts::of_service(service));
        // Only a project path names its node.
        mounts.any(|mount| {
            mount.r#type() == MountType::Bind && !mount.node_id.is_empty() && mount.source == path
        })
    }

    /// Checks a volume that a stack declares, and its backup policy.
    pub(super) fn check_declared_volume(&self, volume: &StackVolume) -> Result<(), Denied> {
        self.check_volume_options(volume.options.as_ref())?;
        // This template is checked for each service that mounts the volume.
        let is_template = volume.name.starts_with("{{.Service.Name}}");
        if !volume.is_path() && (!is_template || volume.backup.is_some()) {
            self.check_volume(&volume.name)?;
        }

        let Some(backup) = &volume.backup else { return Ok(()) };
        if volume.is_path() {
            self.require_grant(GrantKind::Bind, &volume.name, "a bind mount")?;
        }
        match &backup.repository {
            Some(repository) => self.check_repository(Some(repository))?,
            None if sets_only_commands(volume) => {}
            None => self.require_cluster_backups("x-shoal-backup")?,
        }
        let commands = backup.dump.iter().chain(&backup.load);
        for service in commands.clone().filter_map(|command| self.service_by_name(&command.service))
        {
            self.require_imposed(service)?;
        }
        self.check_entered(commands.map(|command| command.service.as_str()).collect())
    }

    /// Checks the removal of `x-shoal-backup` from data that stays in the stack. Without a cluster
    /// policy it needs no grant.
    pub(super) fn check_removed_backups(
        &self,
        old: &[StackVolume],
        new: &StackSpec,
    ) -> Result<(), Denied> {
        if backup_policy::cluster_policy(self.store).is_none() || new.clone_origin.is_some() {
            return Ok(());
        }
        for volume in old.iter().filter(|volume| !sets_only_commands(volume)) {
            let Some(backup) = &volume.backup else { continue };
            // A host path is declared only for its policy, so it stays in use without an entry.
            let loses_policy = match new.volumes.iter().find(|other| other.name == volume.name) {
                Some(declared) => declared.backup.is_none() || sets_only_commands(declared),
                None => volume.is_path(),
            };
            if loses_policy {
                let subject = format!("removing x-shoal-backup from {}", volume.name);
                match &backup.repository {
                    Some(repository) => {
                        self.require_grant(GrantKind::Backup, &repository.location, &subject)?
                    }
                    None => self.require_cluster_backups(&subject)?,
                }
            }
        }
        Ok(())
    }

    /// Checks a change or removal of `dump` or `load` on a volume that has backups. The output of any
    /// command counts as a backup, and expires the earlier snapshots. Adding them needs no grant, nor
    /// does a new stack, so that a deployer can restore a removed stack.
    pub(super) fn check_backup_commands(&self, new: &Stack) -> Result<(), Denied> {
        let store = self.store;
        let Some(old) = store.stack(new.id) else { return Ok(()) };
        if backup_policy::cluster_policy(store).is_none() || new.spec.clone_origin.is_some() {
            return Ok(());
        }

        for volume in &new.spec.volumes {
            // Other settings need the grant of their repository in any case.
            if volume.backup.is_some() && !sets_only_commands(volume) {
                continue;
            }

            // A rollback may bring back a volume that only an earlier revision declares.
            let revisions = store.stack_revisions(old.id).rev();
            let earlier = revisions.flat_map(|revision| &revision.snapshot.volumes);
            let last = old.spec.volumes.iter().chain(earlier).find(|last| last.name == volume.name);
            let commands = last.and_then(only_commands);
            let is_changed = commands.is_some() && commands != only_commands(volume);
            if is_changed && self.has_backups(&volume.name) {
                let subject =
                    format!("changing dump or load of {}, which has backups,", volume.name);
                self.require_cluster_backups(&subject)?;
            }
        }
        Ok(())
    }

    /// Returns whether a volume with this mount source exists and has been backed up.
    fn has_backups(&self, source: &str) -> bool {
        let mut records = self.store.volumes().filter(|volume| volume.source == source);
        records.any(|volume| {
            volume.state != VolumeState::Removed && volume.backup.succeeded_at.is_some()
        })
    }

    /// Checks a mount that newly declares covered data disposable or shared, which ends its backups.
    fn check_untracked_mount(&self, service: &Service, mount: &Mount) -> Result<(), Denied> {
        let store = self.store;
        let is_untracked = |other: &Mount| {
            let is_same_data = other.source == mount.source
                && (!mount.source.is_empty() || other.target == mount.target);
            is_same_data && (other.disposable || other.shared_storage)
        };
        if !is_untracked(mount) || backup_policy::cluster_policy(store).is_none() {
            return Ok(());
        }
        let was_untracked =
            store.service(service.id).is_some_and(|old| mounts::of_service(old).any(is_untracked));
        if was_untracked {
            return Ok(());
        }

        let of_service = store
            .service_volumes(&service.spec.name)
            .filter(|volume| backup_policy::is_data_of(volume, mount));
        let mut records = of_service.chain(store.volumes_named(&mount.source));
        match records.find(|volume| {
            (mount.disposable || !volume.storage.shared)
                && backup_policy::effective(store, volume, None).is_ok()
        }) {
            Some(volume) => {
                self.require_cluster_backups(&format!("ending the backups of {volume}"))
            }
            None => Ok(()),
        }
    }

    /// Requires the grant for the location of the cluster's policy. Before there is one, the
    /// request would affect whichever location an admin chooses later.
    fn require_cluster_backups(&self, subject: &str) -> Result<(), Denied> {
        let current =
            backup_policy::config(self.store).and_then(|config| config.repositories.last());
        self.require_grant(
            GrantKind::Backup,
            current.map_or("*", |repository| &repository.location),
            subject,
        )
    }

    /// Checks that the user may have the credentials of the cluster's policy sent to `node`, if any.
    pub(super) fn check_backup_node(&self, node: &str) -> Result<(), Denied> {
        let is_worker =
            || lookup::node(self.store, node).is_ok_and(|found| found.raft_id.is_none());
        match !node.is_empty() && backup_policy::config(self.store).is_some() && is_worker() {
            true => self.require_cluster_backups(&format!("reading backups on worker {node}")),
            false => Ok(()),
        }
    }

    /// Checks that the user may read the backups that `source` selects.
    pub(super) fn check_backup_source(&self, source: &BackupSource) -> Result<(), Denied> {
        if let Ok(volume) = lookup::volume(self.store, &source.volume) {
            self.check_volume(&volume.name)?;
            let declared_repository = backup_policy::declared_for(self.store, volume)
                .and_then(|(_, declared)| declared.repository.as_ref());
            let uses_cluster_policy = source.repository.is_none() && declared_repository.is_none();
            if uses_cluster_policy {
                self.check_backup_node(&source.node)?;
                self.check_backup_node(&source.default_node)?;
            }
        } else {
            let name = source.volume.split('@').next().unwrap_or_default();
            self.check_volume(name)?;
            // Nothing shows who owned a volume that no longer exists.
            let found =
                backup_policy::for_restore(self.store, name, None, source.repository.as_ref());
            if found.is_ok_and(|found| {
                found.repository.is_some_and(|repository| !repository.key_name.is_empty())
            }) {
                self.require_cluster_backups(&format!(
                    "reading the backups of removed volume {name}"
                ))?;
            }
        }
        self.check_repository(source.repository.as_ref())
    }

    /// Rejects the start of a restore that writes outside the agent's data directory, or that loads a
    /// dump in a service that the user may not enter.
    pub(super) fn check_restore(&self, volume: &Volume) -> Result<(), Denied> {
        let old = self.store.volume(volume.id).and_then(|old| old.running_operation());
        let started = volume.running_operation().filter(|new| {
            new.kind() == VolumeOperationKind::Restore && old.is_none_or(|old| old.id != new.id)
        });
        let Some(started) = started else { return Ok(()) };

        if backup_policy::needs_admin(self.store, volume) {
            return Err(Denied::Admin { subject: format!("restoring {volume}") });
        }
        // A stack's restore checks the services of its own revision.
        let has_plan = self.pending.values().any(|object| matches!(object, Object::Restore(_)));
        let job = started.job(&volume.name).filter(|_| !has_plan);
        job.map_or(Ok(()), |job| self.check_load(job))
    }

    /// Checks that the user may enter the service that loads a dump, because a dump can run commands.
    pub(crate) fn check_load(&self, job: &shoal_proto::v1::BackupJob) -> Result<(), Denied> {
        let commands = job.policy.iter().flat_map(|policy| &policy.load);
        self.check_entered(commands.map(|load| load.service.as_str()).collect())
    }

    /// Returns whether the operation is a restore whose dumps only the user's services load.
    pub(super) fn owns_restore(&self, id: &str) -> bool {
        let mut all = self.store.volumes().filter_map(|volume| volume.operation.as_ref());
        let restore = all.find(|operation| {
            operation.id == id && operation.kind() == VolumeOperationKind::Restore
        });
        let Some(restore) = restore else { return false };

        let policies = restore.jobs.values().flat_map(|job| &job.policy);
        let mut loads = policies.flat_map(|policy| &policy.load).peekable();
        let is_own = |name: &str| {
            self.store.service_by_name(name).is_some_and(|service| self.manages_id(service.stack))
        };
        loads.peek().is_some() && loads.all(|load| is_own(&load.service))
    }

    /// Checks that the user may use the repository's location and its secrets.
    pub(super) fn check_repository(
        &self,
        repository: Option<&BackupRepository>,
    ) -> Result<(), Denied> {
        let Some(repository) = repository else { return Ok(()) };
        self.require_grant(GrantKind::Backup, &repository.location, "the backup repository")?;
        let names = [&repository.password_secret, &repository.credentials_secret];
        for name in names.into_iter().filter(|name| !name.is_empty()) {
            let is_written = |object: &Object| {
                matches!(object, Object::Payload(new)
                    if new.kind() == PayloadKind::Secret && new.spec.name == *name)
            };
            match self.store.newest_payload(PayloadKind::Secret, name) {
                Some(secret) => self.check_payload_use(secret)?,
                // The same change set creates the secret, and that write is checked by itself.
                None if self.pending.values().any(is_written) => {}
                None => self.require_shared(GrantKind::Secret, name)?,
            }
        }
        Ok(())
    }

    /// Requires the `host` grant for a volume that is neither a plain directory nor in memory.
    fn check_volume_options(&self, options: Option<&VolumeOptions>) -> Result<(), Denied> {
        match options.map(|options| volume::source(&options.options).map(|source| source.kind)) {
            None | Some(Ok(Kind::Dir | Kind::Memory)) => Ok(()),
            _ => self.require_host("a volume with driver options"),
        }
    }

    /// Checks the removal of a volume, and returns the request for the node. Only the node knows the
    /// stack of an anonymous volume, so that request is limited to the user's stacks.
    pub(super) fn confine_removal(&self, name: String) -> Result<VolumeRequest, Denied> {
        let Err(denied) = self.check_volume(&name) else {
            return Ok(VolumeRequest { name, stacks: Vec::new() });
        };

        let is_guarded = |pattern: &str| {
            let mut stacks = self.store.git_sources().map(|source| &source.status.stack);
            stacks.any(|stack| {
                grant::matches(pattern, stack) && self.require_source_access(stack).is_err()
            })
        };
        let mut stacks = self.access.stacks.clone();
        stacks.retain(|pattern| !is_guarded(pattern));

        if anonymous_creator(&name).is_none() || stacks.is_empty() {
            return Err(denied);
        }
        Ok(VolumeRequest { name, stacks })
    }

    /// Checks the write of a volume's record. An anonymous volume that a restore or a clone brings
    /// into use belongs to the stacks of its slots.
    pub(super) fn check_written_volume(&self, volume: &Volume) -> Result<(), Denied> {
        let Err(foreign) = self.check_volume(&volume.name) else { return Ok(()) };
        let mut stored = self.store.volumes_named(&volume.name);
        let is_new = stored.all(|stored| stored.anonymous_mounts.is_empty());
        if !volume.is_anonymous() || !is_new || volume.anonymous_mounts.is_empty() {
            return Err(foreign);
        }

        for entry in &volume.anonymous_mounts {
            if entry.stack.is_empty() || !self.manages(&entry.stack) {
                return Err(foreign);
            }
            self.require_source_access(&entry.stack)?;
        }
        Ok(())
    }

    /// Checks that the user may read and write the named volume. For a template, checks every
    /// volume that it might expand to.
    pub(super) fn check_volume(&self, name: &str) -> Result<(), Denied> {
        // A grant for the name suffices. Without it, the volume must belong to the user's stacks.
        let Err(foreign) = self.require_shared(GrantKind::Volume, name) else { return Ok(()) };
        let record = self.store.volumes_named(name).find(|record| record.is_anonymous());
        if let Some(entry) = record.and_then(|record| record.anonymous_mounts.first()) {
            if entry.stack.is_empty() || !self.manages(&entry.stack) {
                return Err(foreign);
            }
            return self.require_source_access(&entry.stack);
        }

        let pattern = NamePattern::new(name);
        let is_declared = self.check_declarations(&pattern, &foreign)?;
        if !is_declared {
            let Some(stack) = self.namespace(pattern.prefix, &['_']) else { return Err(foreign) };
            self.require_source_access(stack)?;
        }

        self.check_copies(&pattern, is_declared, &foreign)
    }

    /// Checks the stacks that declare a volume which `pattern` covers, and fails with `foreign` for
    /// another user's stack. Returns whether a stack declares the exact name.
    fn check_declarations(
        &self,
        pattern: &NamePattern<'_>,
        foreign: &Denied,
    ) -> Result<bool, Denied> {
        let mut is_declared = false;
        for stack in self.store.stacks() {
            let owned = stack.spec.volumes.iter().filter(|volume| !volume.external);
            let owned = owned.filter(|volume| has_stack_prefix(&volume.name, &stack.spec.name));
            for volume in owned.filter(|volume| pattern.covers(&volume.name)) {
                if !self.manages(&stack.spec.name) {
                    return Err(foreign.clone());
                }
                self.require_source_access(&stack.spec.name)?;
                self.check_volume_options(volume.options.as_ref())?;
                is_declared |= volume.name == pattern.name;
            }
        }
        Ok(is_declared)
    }

    /// Checks the data on nodes that `pattern` covers, and fails with `foreign` for another user's.
    fn check_copies(
        &self,
        pattern: &NamePattern<'_>,
        is_declared: bool,
        foreign: &Denied,
    ) -> Result<(), Denied> {
        let prefix = pattern.prefix;
        for node in self.store.nodes() {
            let copies = node.description.volumes.range(prefix.to_owned()..);
            let copies = copies.take_while(|(other, _)| other.starts_with(prefix));
            for (other, copy) in
                copies.filter(|(other, copy)| pattern.covers(other) && !copy.removed)
            {
                // A declaration of the exact name takes precedence over the label.
                let is_own = if is_declared && !pattern.is_template {
                    true
                } else if copy.stack.is_empty() {
                    self.owns_unlabeled(other)
                } else {
                    self.manages(&copy.stack)
                };
                if !is_own {
                    return Err(foreign.clone());
                }
                if copy.external_storage {
                    self.require_host(&format!("volume {other}, which has driver options,"))?;
                }
            }
        }
        Ok(())
    }

    /// Returns whether a volume without a stack label was imported or restored for the user's
    /// stacks, or is already mounted by them.
    fn owns_unlabeled(&self, name: &str) -> bool {
        let is_own = |service: &str| match self.store.service_by_name(service) {
            Some(service) => self.manages_id(service.stack),
            None => self.namespace(service, &['_']).is_some(),
        };
        match self.store.volume_by_name(name) {
            Some(record) => record.users.iter().all(|user| is_own(&user.service)),
            None => self.store.services().any(|service| {
                mounts::of_service(service).any(|mount| mount.source == name)
                    && self.manages_id(service.stack)
            }),
        }
    }
}

/// The volumes that a name or a template may refer to.
struct NamePattern<'a> {
    name: &'a str,
    /// The text before the first template action, or else the whole name.
    prefix: &'a str,
    is_template: bool,
}

impl<'a> NamePattern<'a> {
    fn new(name: &'a str) -> Self {
        // `{{-` removes the whitespace before it.
        let (prefix, is_template) =
            name.split_once("{{").map_or((name, false), |(text, _)| (text.trim_end(), true));
        Self { name, prefix, is_template }
    }

    /// Returns whether `other` is the volume, the volume of a slot, or a possible expansion.
    fn covers(&self, other: &str) -> bool {
        let rest = other.strip_prefix(self.prefix);
        rest.is_some_and(|rest| self.is_template || rest.is_empty() || rest.starts_with(".slot"))
    }
}
