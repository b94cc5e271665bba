//! Backups and restores of data outside the volume store: host paths, and volumes with driver
//! options (docs/internals/backups.md#data-outside-the-volume-store).
//!
//! Containers and local users may rename parts of a host path at any time. The path is therefore
//! opened without following symlinks, and mounted in the operation's directory, where the steps use
//! it like the data of a plain volume.

mod restore;
mod swap;
mod view;

use std::io;
use std::path::{Path, PathBuf};

use shoal_proto::spec::volume::Kind;
use shoal_proto::v1::ClusterVolume;
use shoal_proto::volume::file_name;

use super::identity::is_path;
use super::{CopyError, DATA_DIR, VolumeError, Volumes, entries, is_valid_name};

/// Name prefix of the directory in which an operation reads a volume.
const SOURCE_PREFIX: &str = ".source-";

fn is_backup_only(record: &ClusterVolume) -> bool {
    record.storage.as_ref().is_some_and(|storage| storage.backup_only)
}

/// Returns the name under which an operation keeps volumes mounted.
fn holder(operation: &str) -> String {
    format!("operation-{operation}")
}

/// Returns a function that adds a path to an I/O error.
fn at(path: &Path) -> impl FnOnce(io::Error) -> VolumeError {
    move |source| VolumeError::Files { path: path.to_owned(), source }
}

impl Volumes {
    /// Verifies that this node has the copy `copy_id`. Returns the unresolved host path of its data,
    /// or `None` for a plain volume. The data stays mounted until the operation ends.
    pub(crate) fn locate_current(
        &self,
        operation: &str,
        name: &str,
        copy_id: &str,
    ) -> Result<Option<PathBuf>, VolumeError> {
        match self.record_of(copy_id) {
            Some(record) if is_backup_only(&record) => return self.locate(operation, &record),
            Some(record) if is_path(name) => self.provide(&record)?,
            _ => self.verify(name, copy_id).and_then(|()| self.check_readable(name))?,
        }
        self.attach(operation, name)
    }

    /// Like [`Self::locate_current`], but changes and mounts nothing. A volume with driver options is
    /// therefore empty while no container uses it.
    pub(crate) fn locate_in_use(
        &self,
        name: &str,
        copy_id: &str,
    ) -> Result<Option<PathBuf>, VolumeError> {
        // A committed restore has changed the record before it replaces the data.
        self.record_of(copy_id).ok_or_else(|| VolumeError::Missing(name.to_owned()))?;
        if is_path(name) {
            return Ok(Some(name.into()));
        }
        self.verify(name, copy_id).and_then(|()| self.check_readable(name))?;
        Ok(self.bind_source(name))
    }

    /// Like [`Self::locate_current`], for the data that a restore replaces. It need not exist.
    pub(crate) fn locate_target(
        &self,
        operation: &str,
        name: &str,
    ) -> Result<Option<PathBuf>, VolumeError> {
        let is_target = |record: &&ClusterVolume| {
            record.name == name && record.operation.as_ref().is_some_and(|own| own.id == operation)
        };
        let record = self.records.borrow().values().find(is_target).cloned();
        self.locate(operation, &record.ok_or_else(|| VolumeError::Missing(name.to_owned()))?)
    }

    /// Gives the volume the record's driver options, as the first task on this node would.
    fn locate(
        &self,
        operation: &str,
        record: &ClusterVolume,
    ) -> Result<Option<PathBuf>, VolumeError> {
        let (name, options) = (&record.name, record.storage.clone().unwrap_or_default().options);
        if !options.is_empty() && is_valid_name(name) {
            let changing = self.changing();
            self.create_dir(name)?;
            let (_, is_renewed) = self.declare(name, &options, &holder(operation))?;
            self.report(name);
            drop(changing);
            if is_renewed {
                self.mounts
                    .detach_for_remount(&self.path(name), name)
                    .map_err(self.failed(name))?;
            }
        }
        match self.attach(operation, name)? {
            None if is_backup_only(record) => Err(VolumeError::External(name.clone())),
            Some(path) if is_backup_only(record) => {
                self.check_still_mounted(name, &path).map_err(at(&path))?;
                Ok(Some(path))
            }
            path => Ok(path),
        }
    }

    /// Mounts a volume if it needs that, and returns the path of its data unless it is plain.
    fn attach(&self, operation: &str, name: &str) -> Result<Option<PathBuf>, VolumeError> {
        if is_path(name) {
            return Ok(Some(name.into()));
        }
        if !is_valid_name(name) {
            return Err(CopyError::Missing(name.to_owned()).into());
        }
        let source = self.source(name)?;
        match source.kind {
            Kind::Dir => Ok(None),
            Kind::Memory => Err(VolumeError::HasOptions(name.to_owned())),
            Kind::Bind => Ok(Some(source.device.into())),
            Kind::Shared | Kind::Device => {
                // The removal of this directory releases the mount.
                let (dir, path) = (self.operation_dir(operation), self.path(name));
                std::fs::create_dir_all(&dir).map_err(at(&dir))?;
                let mounted = self.mounts.acquire(&path, (name, &holder(operation)), &source);
                mounted.map_err(|error| VolumeError::Mount { name: name.to_owned(), error })?;
                Ok(Some(path))
            }
        }
    }

    /// Returns a directory that shows the resolved `path`, read-only, until the operation ends.
    pub(crate) fn view(
        &self,
        operation: &str,
        name: &str,
        path: &Path,
    ) -> Result<PathBuf, VolumeError> {
        let dir = format!("{SOURCE_PREFIX}{}", file_name(name));
        let dir = self.operation_dir(operation).join(dir).join(DATA_DIR);
        let submounts = match is_path(name) || !self.source(name)?.is_non_recursive_bind() {
            true => view::submounts(path).map_err(at(path))?,
            false => Vec::new(),
        };
        self.check_not_store(path)
            .and_then(|()| view::mount_source(path, &submounts, &dir))
            .map_err(at(path))?;
        Ok(dir)
    }

    /// Refuses a path whose backup would copy itself, and whose restore would replace all volumes.
    fn check_not_store(&self, path: &Path) -> io::Result<()> {
        match self.dir.canonicalize()?.starts_with(path) {
            true => Err(io::Error::other(
                "the path contains the agent's data directory; mount a subdirectory, or set \
                 x-shoal-backup: false",
            )),
            false => Ok(()),
        }
    }

    /// Undoes everything that an operation has done outside its own directory.
    pub(super) fn release_external(&self, operation: &str) -> io::Result<()> {
        let dir = self.operation_dir(operation);
        for entry in entries(&dir)? {
            self.discard_external(&dir.join(entry))?;
        }
        self.release(&holder(operation));
        Ok(())
    }
}
