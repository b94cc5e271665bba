//! Support for volume operations: staging directories for new copies, and the hold that keeps
//! containers off a volume.

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;
use std::{fs, io};

use shoal_files::remove_tree;
use shoal_proto::NodeId;
use shoal_proto::v1::VolumePhase;
use shoal_proto::volume::file_name;

use super::{DATA_DIR, LABELS, VolumeError, Volumes, entries, is_valid_name};

/// Name prefix of an operation's directory, which has one subdirectory per volume.
pub(super) const STAGING_PREFIX: &str = ".staging-";
/// File with the ID that the node had when it staged the copies.
pub(super) const OWNER: &str = ".node";

impl Volumes {
    pub(super) fn operation_dir(&self, operation: &str) -> PathBuf {
        self.dir.join(format!("{STAGING_PREFIX}{operation}"))
    }

    /// Returns the directory that becomes the volume's directory after the commit.
    pub(crate) fn staging_dir(&self, operation: &str, name: &str) -> PathBuf {
        self.operation_dir(operation).join(file_name(name))
    }

    /// Returns the path of a staged copy's data.
    pub(crate) fn staged_data(&self, operation: &str, name: &str) -> PathBuf {
        self.content_of(self.staging_dir(operation, name)).join(DATA_DIR)
    }

    /// Returns the file that holds the snapshot's ID once a restore has staged all of its data.
    pub(crate) fn restored_marker(&self, operation: &str) -> PathBuf {
        self.operation_dir(operation).join(".restored")
    }

    /// Creates an empty staged copy with the labels of the local volume that it will replace, if
    /// any. Returns the path of its data, which is on the mounted `device` if that is set.
    pub(crate) fn create_staging(
        &self,
        node: NodeId,
        operation: &str,
        name: &str,
        device: Option<&str>,
    ) -> io::Result<PathBuf> {
        if !is_valid_name(name) {
            return Err(io::Error::other(VolumeError::Name(name.to_owned())));
        }
        let existing = self.volume(name.to_owned());
        if !existing.options.is_empty() {
            return Err(io::Error::other(VolumeError::HasOptions(existing.name)));
        }
        if let Some(id) = device {
            self.check_device(name, id).map_err(io::Error::other)?;
            super::mirrored::link(&self.staging_dir(operation, name), id)?;
        }
        let data = self.staged_data(operation, name);
        self.discard_external(&self.staging_dir(operation, name))?;
        if data.exists() {
            remove_tree(&data)?;
        }
        fs::create_dir_all(&data)?;
        fs::write(self.operation_dir(operation).join(OWNER), node.to_string())?;
        self.set_staged_labels(operation, name, &existing.labels)?;
        // A restore must not wait for the suspended mirror that it replaces.
        if !self.is_suspended(name) {
            self.set_staged_delivered_files(operation, name, &self.delivered_files(name))?;
        }
        Ok(data)
    }

    /// Sets the labels of a staged copy, without syncing them.
    pub(crate) fn set_staged_labels(
        &self,
        operation: &str,
        name: &str,
        labels: &BTreeMap<String, String>,
    ) -> io::Result<()> {
        let dir = self.content_of(self.staging_dir(operation, name));
        fs::write(dir.join(LABELS), serde_json::to_vec(labels)?)
    }

    /// Deletes the staged copies of the operations that have ended. Copies from before the host
    /// rejoined under a new ID are kept, because they may have been committed.
    pub(crate) fn remove_staging(
        &self,
        node: NodeId,
        has_ended: impl Fn(&str) -> bool,
    ) -> io::Result<()> {
        let entries = entries(&self.dir)?;
        for operation in entries.iter().filter_map(|entry| entry.strip_prefix(STAGING_PREFIX)) {
            let dir = self.operation_dir(operation);
            let owner = fs::read_to_string(dir.join(OWNER)).unwrap_or_default().parse().ok();
            if owner.is_none_or(|owner: NodeId| owner == node) && has_ended(operation) {
                self.release_external(operation)?;
                remove_tree(&dir)?;
                self.devices.changed.notify_one();
            }
        }
        Ok(())
    }

    /// Returns the containers and copies that have the volume mounted. While an operation holds the
    /// volume, the set can only shrink.
    pub(crate) fn holders(&self, name: &str) -> BTreeSet<String> {
        let _changing = self.changing();
        self.dir_holders.get(name)
    }

    /// Fails if an operation holds the volume. A committed copy is usable once it is in place,
    /// because a client can learn that the operation has ended before this node does.
    pub(super) fn check_not_held(&self, name: &str) -> Result<(), VolumeError> {
        for record in self.records.borrow().values().filter(|record| record.name == name) {
            let Some(operation) = &record.operation else { continue };
            let is_installed = operation.phase() == VolumePhase::Committed
                && self.identity(name).copy_id == record.copy_id;
            if operation.holds_volume() && !is_installed {
                return Err(VolumeError::Held { name: name.to_owned(), kind: operation.kind() });
            }
        }
        Ok(())
    }
}
