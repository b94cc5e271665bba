//! Gives a clone its own volumes, and makes the storage that it cannot own read-only.

use std::collections::BTreeMap;
use std::path::Path;

use shoal_proto::spec::host_path::looks_like_file;
use shoal_proto::spec::pinning::is_system_path;
use shoal_proto::spec::volume;
use shoal_proto::v1::{Mount, MountType, StackSpec, StackVolume, VolumeOptions, VolumeReplicas};
use shoal_proto::volume::{SINGLE_FILE, file_name};

use super::Overrides;
use crate::volume::{describe, mounts};

/// Host directories with the sockets of the agent and of other daemons.
const SOCKET_DIRS: [&str; 2] = ["/run", "/var/run"];

/// Returns a mount of `subpath` in the volume `source` that replaces the bind mount `bind`.
fn volume_instead_of(bind: &Mount, source: String, subpath: String) -> Mount {
    // Like a bind mount, the volume hides the image's files and is shared by the replicas.
    let replicas = match bind.replicas() {
        VolumeReplicas::Unspecified => VolumeReplicas::Shared,
        chosen => chosen,
    };
    Mount {
        create_host_path: bind.create_host_path && !["", SINGLE_FILE].contains(&&*subpath),
        source,
        subpath,
        target: bind.target.clone(),
        read_only: bind.read_only,
        disposable: bind.disposable && !bind.read_only,
        no_copy: true,
        replicas: replicas.into(),
        volume: Some(VolumeOptions::default()),
        ..Mount::default()
    }
}

/// Returns whether a bind mount gives access to sockets, which a read-only mount does not prevent.
fn has_sockets(mount: &Mount) -> bool {
    let path = Path::new(&mount.source);
    mount.docker_socket_role().is_some()
        || path.extension().is_some_and(|extension| extension == "sock" || extension == "socket")
        || (is_system_path(&mount.source) && SOCKET_DIRS.iter().any(|dir| path.starts_with(dir)))
}

/// Returns whether a volume's data is also reachable without the volume.
fn has_outside_data(options: Option<&VolumeOptions>) -> bool {
    options.is_some_and(|driver| {
        volume::source(&driver.options).is_ok_and(|source| !source.is_private())
    })
}

impl Overrides<'_> {
    /// Overrides the bind mounts, then the volumes, and then points the mounts at those volumes.
    pub(super) fn storage(&mut self, stack: &mut StackSpec) {
        let mut used = Vec::new();
        for spec in stack.services.iter_mut().flat_map(|declared| &mut declared.spec) {
            let Some(container) = spec.task.as_mut().and_then(|task| task.container.as_mut())
            else {
                continue;
            };
            container.mounts.retain_mut(|mount| {
                mount.r#type() != MountType::Bind || self.bind(&spec.name, mount)
            });
            let volumes =
                container.mounts.iter_mut().filter(|mount| mount.r#type() == MountType::Volume);
            used.extend(volumes.map(|mount| (&spec.name, mount)));
        }

        // The declaration of a host path holds only its backup policy.
        stack.volumes.retain(|volume| !volume.name.starts_with('/'));
        // Declare the mounted volumes that the stack does not declare yet.
        for (_, mount) in used.iter().filter(|(_, mount)| !mount.source.is_empty()) {
            if stack.volumes.iter().all(|volume| volume.name != mount.source) {
                stack.volumes.push(StackVolume {
                    key: mount.source.clone(),
                    name: mount.source.clone(),
                    options: mount.volume.clone(),
                    ..Default::default()
                });
            }
        }

        let mut replaced = BTreeMap::<String, StackVolume>::new();
        for volume in &mut stack.volumes {
            let is_shared =
                used.iter().any(|(_, mount)| mount.source == volume.name && mount.shared_storage);
            let replacement = replaced
                .entry(volume.name.clone())
                .or_insert_with(|| self.volume(volume, is_shared));
            *volume = replacement.clone();
        }

        for (service, mount) in used {
            self.redirect_mount(service, mount, &replaced);
        }
    }

    /// Points a mount at the clone's volume, and makes it read-only if the clone does not own the
    /// data. `replaced` has the clone's volumes by their original names.
    fn redirect_mount(
        &mut self,
        service: &str,
        mount: &mut Mount,
        replaced: &BTreeMap<String, StackVolume>,
    ) {
        let replacement = replaced.get(&mount.source);
        if let Some(replacement) = replacement {
            mount.source.clone_from(&replacement.name);
            mount.external = replacement.external;
            mount.volume = mount
                .volume
                .take()
                .or_else(|| replacement.options.clone())
                .filter(|_| !replacement.external);
        }

        let is_foreign = replacement.is_some_and(|replacement| {
            replacement.external || has_outside_data(replacement.options.as_ref())
        });
        if is_foreign || has_outside_data(mount.volume.as_ref()) {
            mount.no_copy = true;
            self.make_read_only(service, mount);
        }
    }

    /// Returns the clone's version of a volume. It stays external only if it cannot be copied.
    fn volume(&mut self, old: &StackVolume, is_shared: bool) -> StackVolume {
        let mut new = StackVolume { backup: None, ..old.clone() };
        let has_options_on_node = !has_outside_data(old.options.as_ref())
            && self.store.copies(&old.name).any(|(_, copy)| copy.external_storage);
        let loses_options =
            has_options_on_node && (old.external || self.names.own(&old.name) != old.name);
        let is_shared_external = is_shared && old.external;
        if loses_options || is_shared_external {
            return StackVolume { external: true, options: None, mirror_bytes: 0, ..new };
        }

        // The key is the same in every deploy, while the name may contain the stack's name.
        if old.key == old.name && !old.name.contains("{{") {
            new.name = self.names.own(&old.name);
            new.key.clone_from(&new.name);
        } else if !old.name.contains("{{") {
            new.name = format!("{}_{}", self.names.clone, old.key);
        } else if !old.name.starts_with("{{.Service.Name}}") {
            new.name = self.names.own(&old.name);
        }

        if new.name != old.name {
            self.note("volume", &new.name, format!("replaces {}", old.name));
        }
        if old.backup.as_ref().is_some_and(|policy| !policy.disabled) {
            self.note("volume", &new.name, "has no backup policy");
        }
        StackVolume {
            external: false,
            options: Some(old.options.clone().unwrap_or_default()),
            ..new
        }
    }

    /// Overrides a bind mount. Returns whether the clone keeps it.
    fn bind(&mut self, service: &str, mount: &mut Mount) -> bool {
        if let Some((source, subpath)) = self.copy_of_path(service, mount) {
            self.note("volume", &source, format!("replaces {}", mount.source));
            *mount = volume_instead_of(mount, source, subpath);
            return true;
        }

        if has_sockets(mount) {
            self.note("service", service, format!("does not mount {}", mount.source));
            return false;
        }

        // The clone's services exchange their sockets in a directory of their own.
        if SOCKET_DIRS.iter().any(|dir| Path::new(&mount.target).starts_with(dir))
            && !mount.read_only
            && !looks_like_file(&mount.source)
        {
            let source = self.names.own(&file_name(&mount.source));
            self.note("volume", &source, format!("replaces {}", mount.source));
            *mount = Mount {
                source,
                target: mount.target.clone(),
                volume: Some(VolumeOptions::default()),
                replicas: VolumeReplicas::Shared.into(),
                ..Mount::default()
            };
            return true;
        }

        if Path::new(&mount.source) == Path::new("/") && mount.recursive != "disabled" {
            "disabled".clone_into(&mut mount.recursive);
            self.note("service", service, "mounts / without its submounts");
        }
        self.make_read_only(service, mount);
        true
    }

    /// Returns the volume and the subpath that hold the clone's copy of a project path.
    fn copy_of_path(&self, service: &str, mount: &Mount) -> Option<(String, String)> {
        let split = |copy: &str| {
            let (name, subpath) = copy.split_once('/').unwrap_or((copy, ""));
            (name.to_owned(), subpath.trim_matches('/').to_owned())
        };
        for (root, copy) in &self.origin.paths {
            if let Ok(rest) = Path::new(&mount.source).strip_prefix(root) {
                return Some(split(&format!("{copy}/{}", rest.display())));
            }
        }
        // Another checkout of the project has other paths.
        let old = self.store.service_by_name(service).filter(|_| !mount.node_id.is_empty())?;
        let old = mounts::of_service(old).find(|old| old.target == mount.target)?;
        let is_copy = self.origin.paths.values().any(|copy| split(copy).0 == old.source);
        is_copy.then(|| (old.source.clone(), old.subpath.clone()))
    }

    fn make_read_only(&mut self, service: &str, mount: &mut Mount) {
        // A new label could lock the original out of its files.
        mount.relabel.clear();

        let has_writable_submounts = mount.recursive == "writable";
        if has_writable_submounts {
            mount.recursive = String::new();
        }
        let was_writable = !mount.read_only || has_writable_submounts;
        mount.read_only = true;
        if was_writable {
            self.note("service", service, format!("mounts {} read-only", describe(&mount.source)));
        }
        // As a user of the original's record, the clone would take part in its moves and backups.
        if mount.is_node_local() {
            mount.disposable = true;
            mount.set_replicas(VolumeReplicas::Unspecified);
        }
    }
}
