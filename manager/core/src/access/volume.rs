//! Decides which volumes, host paths and backup repositories a deployer may use.
//!
//! A name alone does not prove ownership: volume `b_c` of stack `a` and volume `c` of stack `a_b`
//! are both named `a_b_c`. The stack that declares a volume owns it. After that stack is removed,
//! the label that the nodes keep with the data decides.

use shoal_proto::spec::volume::{self, Kind};
use shoal_proto::v1::{
    BackupRepository, Mount, MountType, PayloadKind, StackVolume, VolumeOptions,
};

use super::{Denied, GrantKind, Policy};
use crate::name::has_stack_prefix;
use crate::store::{Object, Service};
use crate::volume::mounts;

impl Policy<'_> {
    pub(super) fn check_mount(&self, service: &Service, mount: &Mount) -> Result<(), Denied> {
        self.check_volume_options(mount.volume.as_ref())?;
        let source = &mount.source;
        match mount.r#type() {
            MountType::Tmpfs => Ok(()),
            MountType::Image => self.check_image_use(source),
            MountType::Bind if mount.docker_socket_role().is_some() => {
                Err(Denied::Admin { subject: "a mount of the Docker socket".to_owned() })
            }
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

    pub(super) fn check_declared_volume(&self, volume: &StackVolume) -> Result<(), Denied> {
        self.check_volume_options(volume.options.as_ref())?;
        // This template is checked for each service that mounts the volume.
        if !volume.name.starts_with("{{.Service.Name}}") || volume.backup.is_some() {
            self.check_volume(&volume.name)?;
        }
        let Some(backup) = &volume.backup else { return Ok(()) };
        self.check_repository(backup.repository.as_ref())?;
        self.check_entered(backup.dump.iter().map(|dump| dump.service.as_str()).collect())
    }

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
                None if self.pending.values().any(is_written) => {}
                None => self.require_shared(GrantKind::Secret, name)?,
            }
        }
        Ok(())
    }

    fn check_volume_options(&self, options: Option<&VolumeOptions>) -> Result<(), Denied> {
        match options.map(|options| volume::source(&options.options).map(|source| source.kind)) {
            None | Some(Ok(Kind::Dir | Kind::Memory)) => Ok(()),
            _ => self.require_host("a volume with driver options"),
        }
    }

    /// Checks that the user may read and write the named volume. For a template, checks every
    /// volume that it might expand to.
    pub(super) fn check_volume(&self, name: &str) -> Result<(), Denied> {
        let Err(foreign) = self.require_shared(GrantKind::Volume, name) else { return Ok(()) };
        // `{{-` removes the whitespace before it.
        let (prefix, is_template) =
            name.split_once("{{").map_or((name, false), |(text, _)| (text.trim_end(), true));
        let is_covered = |other: &str| {
            let rest = other.strip_prefix(prefix);
            rest.is_some_and(|rest| is_template || rest.is_empty() || rest.starts_with(".slot"))
        };
        let mut is_declared = false;
        for stack in self.store.stacks() {
            let owned = stack.spec.volumes.iter().filter(|volume| !volume.external);
            let owned = owned.filter(|volume| has_stack_prefix(&volume.name, &stack.spec.name));
            for volume in owned.filter(|volume| is_covered(&volume.name)) {
                if !self.manages(&stack.spec.name) {
                    return Err(foreign);
                }
                self.check_volume_options(volume.options.as_ref())?;
                is_declared |= volume.name == name;
            }
        }
        if !is_declared && self.namespace(prefix, &['_']).is_none() {
            return Err(foreign);
        }
        for node in self.store.nodes() {
            let copies = node.description.volumes.range(prefix.to_owned()..);
            let copies = copies.take_while(|(other, _)| other.starts_with(prefix));
            for (other, copy) in copies.filter(|(other, copy)| is_covered(other) && !copy.removed) {
                let is_own = match copy.stack.as_str() {
                    _ if is_declared && !is_template => true,
                    "" => self.owns_unlabeled(other),
                    stack => self.manages(stack),
                };
                if !is_own {
                    return Err(foreign);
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
