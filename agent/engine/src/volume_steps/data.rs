//! Gives the steps the same access to plain volumes, host paths and volumes with driver options.

use std::collections::BTreeSet;
use std::io;
use std::path::{Path, PathBuf};

use shoal_files::shared_dirs::is_system_dir;
use shoal_files::symlink_safe_path::TracedPath;
use shoal_files::writable_dirs::WritableDirs;
use shoal_proto::spec::pinning::is_system_path;
use shoal_proto::v1::{ContainerSpec, Mount, MountType, Task, VolumeOperationKind as Kind};

use super::{Job, StepError};
use crate::volume::VolumeError;
use crate::{container, task};

impl Job {
    /// Returns the data directory of one of the volumes, after verifying that it is the current
    /// copy. May block on a file server.
    pub(crate) fn current_dir(&self, name: &str) -> Result<PathBuf, StepError> {
        let copy_id = self.step.volumes.get(name).ok_or(StepError::NotAssigned)?;
        let volumes = &self.node().volumes;
        let id = &self.operation.id;
        match volumes.locate_current(id, name, copy_id)? {
            None => Ok(volumes.path(name)),
            Some(_) if matches!(self.operation.kind(), Kind::Move | Kind::Convert) => {
                Err(VolumeError::HasOptions(name.to_owned()).into())
            }
            Some(path) => Ok(volumes.view(id, name, &self.resolve(&path)?.resolved)?),
        }
    }

    /// Mounts the mirrors that the operation reads on this node, if DRBD cannot run them.
    pub(super) async fn mount_offline_copies(&self) -> Result<(), StepError> {
        let volumes = &self.node().volumes;
        let operation = &self.operation;
        let is_source = operation.source_node_id == self.node().id.to_string();
        let names: Vec<&String> = match operation.kind() {
            Kind::Copy => operation.originals.values().map(|original| &original.name).collect(),
            Kind::Backup | Kind::OfflineBackup | Kind::Convert | Kind::Move if is_source => {
                self.step.volumes.keys().collect()
            }
            _ => Vec::new(),
        };

        for name in names {
            if volumes.is_offline(name)
                && let Some(guard) = volumes.read_device(name).await?
            {
                self.state.offline_copies.lock().insert(name.clone(), guard);
            }
        }
        Ok(())
    }

    /// Creates the data directory of a volume's new copy, discarding that of an earlier attempt. The
    /// directory may be a mount point.
    pub(crate) async fn empty_staging_dir(&self, name: &str) -> Result<PathBuf, StepError> {
        let device = self.operation.mirrors.get(name).map(|mirror| mirror.id.clone());
        if let Some(id) = &device {
            self.node().volumes.await_device(name, id).await?;
        }

        let name = name.to_owned();
        self.blocking(move |job| {
            let node = job.node();
            let id = &job.operation.id;
            if job.operation.kind() == Kind::Restore
                && let Some(path) = node.volumes.locate_target(id, &name)?
            {
                let target = job.resolve_target(&path)?;
                return Ok(node.volumes.create_external_staging(node.id, id, &name, &target)?);
            }
            Ok(node.volumes.create_staging(node.id, id, &name, device.as_deref())?)
        })
        .await
    }

    fn resolve(&self, path: &Path) -> io::Result<TracedPath> {
        container::trusted_path(self.node(), path).map_err(io::Error::other)
    }

    /// Resolves a path to be replaced, and records it as container-writable. Containers created the
    /// symlinks in a snapshot, even if none has run on this node.
    fn resolve_target(&self, path: &Path) -> io::Result<PathBuf> {
        let target = self.resolve(path)?.resolved;
        if !is_system_dir(&target) {
            let written = WritableDirs { dirs: [target.clone()].into(), ..WritableDirs::default() };
            self.node().writable_dirs.add(&written)?;
        }
        Ok(target)
    }

    /// Returns the IDs of the containers on this node that may write to a volume or host path.
    pub(crate) fn writers(&self, name: &str) -> BTreeSet<String> {
        let node = self.node();
        let is_path = name.starts_with('/');
        if !is_path && node.volumes.source(name).is_ok_and(|source| source.is_private()) {
            return node.volumes.holders(name);
        }

        let path = if is_path { Some(name.into()) } else { node.volumes.bind_source(name) };
        let reaches = |mount: &Mount| match (mount.r#type(), &path) {
            (MountType::Volume, _) => mount.source == name,
            (MountType::Bind, Some(path))
                if !is_system_path(&mount.source) || Path::new(&mount.source) == path =>
            {
                Path::new(&mount.source).starts_with(path) || Path::starts_with(path, &mount.source)
            }
            _ => false,
        };
        let writes = |spec: &ContainerSpec| {
            spec.mounts.iter().any(|mount| !mount.read_only && reaches(mount))
        };

        // Expand the templates of the unfinished tasks, because mount sources can contain them.
        let mut tasks = task::all(node);
        tasks.retain_mut(|task| {
            node.statuses.status(&task.id).is_some_and(|status| !status.state().is_terminal())
                && task::expand_templates(node, task).is_ok()
        });

        let mounts_directly = |task: &Task| {
            task.spec.iter().flat_map(|spec| &spec.container).any(writes)
                || task.volume_claims.iter().any(|claim| !is_path && claim.name == name)
        };
        let inherits = |task: &Task| {
            let mut providers = task.spec.iter().flat_map(|spec| &spec.volumes_from);
            providers.any(|from| {
                tasks.iter().any(|provider| {
                    provider.service_name == from.service && mounts_directly(provider)
                })
            })
        };

        let standalone = self.standalone.all().into_iter().filter(|container| {
            container.may_run()
                && container
                    .record()
                    .config
                    .and_then(|config| config.spec)
                    .as_ref()
                    .is_some_and(writes)
        });
        let writing = tasks.iter().filter(|task| mounts_directly(task) || inherits(task));
        writing
            .map(|task| task.id.clone())
            .chain(standalone.map(|container| container.id.clone()))
            .collect()
    }
}
