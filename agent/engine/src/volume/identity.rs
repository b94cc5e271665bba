//! Stores which copy of a cluster volume this node has, and reports it to the managers.
//!
//! A volume's identity is a file next to its data directory, where containers cannot reach it and
//! where it disappears together with the data. The identities of host paths, and the tombstones of
//! deleted volumes, are in a hidden directory.

use std::collections::BTreeMap;
use std::fs;
use std::io::{self, ErrorKind, Write};
use std::path::{Path, PathBuf};

use serde::{Deserialize, Serialize};
use shoal_files::atomic;
use shoal_files::fsync::sync_entry;
use shoal_image::Digest;
use shoal_proto::spec::label::STACK_LABEL;
use shoal_proto::spec::volume::Kind;
use shoal_proto::v1::{ClusterVolume, VolumeCopy};
use shoal_proto::volume::file_name;
use shoal_spawn::sync::Modify as _;
use tokio::sync::watch;

use super::location::Inodes;
use super::{VolumeError, Volumes, detach, entries, is_anonymous, is_hidden, is_valid_name};

/// Length to which a volume's stack label is cut in reports, whose size is limited. It exceeds the
/// length of any stack's name.
const MAX_STACK_LABEL_CHARS: usize = 129;
const IDENTITY: &str = "identity.json";
/// Directory with the identities that have no volume directory.
const DETACHED: &str = ".identities";

/// The content of an identity file. Data without the file has the default value.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Identity {
    /// Volume name or host path.
    pub(super) name: String,
    pub(super) copy_id: String,
    pub(super) stale: bool,
    /// For a host path or a bind volume, the mount point of its filesystem.
    pub(super) mount_point: Option<PathBuf>,
    /// For a plain volume, its directories.
    pub(super) inodes: Option<Inodes>,
    /// Whether the data was not at its location at the last check.
    #[serde(default)]
    pub(super) displaced: bool,
}

impl Identity {
    pub(super) fn new(name: &str, copy_id: &str) -> Self {
        Self { name: name.to_owned(), copy_id: copy_id.to_owned(), ..Self::default() }
    }

    /// Reads an identity. An unreadable file counts as missing, and so matches no record.
    fn read(file: &Path) -> Option<Self> {
        serde_json::from_slice(&fs::read(file).ok()?).ok()
    }

    fn write(&self, file: &Path) -> io::Result<()> {
        let text = serde_json::to_vec(self)?;
        let dir = file.parent().unwrap_or(file);
        fs::create_dir_all(dir)?;
        atomic::replace(file, |file| file.write_all(&text))?;
        sync_entry(dir)
    }
}

/// Returns whether `name` is a host path rather than a volume name.
pub(super) fn is_path(name: &str) -> bool {
    name.starts_with('/')
}

impl Volumes {
    /// Rescans the copies on this node and subscribes to changes.
    pub fn inventory(&self) -> watch::Receiver<BTreeMap<String, VolumeCopy>> {
        // Rescan, because a volume may have been deleted manually.
        self.refresh_inventory();
        self.last_inventory()
    }

    /// Rescans the copies on this node, and logs a failure.
    pub(crate) fn refresh_inventory(&self) {
        if let Err(error) = self.rescan() {
            tracing::warn!(%error, "cannot list the volumes");
        }
    }

    /// Subscribes to the copies on this node without accessing the disk.
    pub fn last_inventory(&self) -> watch::Receiver<BTreeMap<String, VolumeCopy>> {
        self.inventory.subscribe()
    }

    /// Updates the inventory entry of every name that is on the disk or in the inventory.
    pub(super) fn rescan(&self) -> io::Result<()> {
        let mut names = entries(&self.dir)?;
        names.retain(|name| !is_hidden(name));
        let detached = fs::read_dir(self.dir.join(DETACHED)).into_iter().flatten().flatten();
        names.extend(detached.filter_map(|file| Some(Identity::read(&file.path())?.name)));
        names.extend(self.inventory.borrow().keys().cloned());
        names.iter().for_each(|name| self.report(name));
        Ok(())
    }

    /// Updates the inventory entry for `name`. Reads the disk under a lock, so that the last of
    /// several concurrent updates is correct. A stalled disk does not block the inventory's readers.
    pub(super) fn report(&self, name: &str) {
        // A service may mount an anonymous volume by name, which gives it an identity.
        if is_anonymous(name)
            && !self.identity_file(name).exists()
            && !self.inventory.borrow().contains_key(name)
        {
            return;
        }

        let _reporting = self.reporting.lock();
        let copy = self.read_copy(name);
        self.inventory.modify_if(|inventory| match copy {
            Some(copy) => inventory.insert(name.to_owned(), copy.clone()) != Some(copy),
            None => inventory.remove(name).is_some(),
        });
    }

    /// Describes a copy. Never accesses the data, which may be on an unresponsive file server.
    fn read_copy(&self, name: &str) -> Option<VolumeCopy> {
        if let Some(Identity { copy_id, stale, .. }) = Identity::read(&self.detached_file(name)) {
            return Some(VolumeCopy {
                copy_id,
                stale,
                // For a volume, as opposed to a host path, a detached file is a tombstone.
                removed: !is_path(name),
                ..VolumeCopy::default()
            });
        }
        self.volume_copy(name)
    }

    /// Describes the named volume, if it exists.
    pub(super) fn volume_copy(&self, name: &str) -> Option<VolumeCopy> {
        let Identity { copy_id, stale, displaced, .. } =
            self.has_volume(name).then(|| self.identity(name))?;
        let kind = self.source(name).map(|source| source.kind);
        let stack = self.labels(name).remove(STACK_LABEL).unwrap_or_default();
        let device = self.device(name);
        let is_plain = device.is_none() && matches!(kind, Ok(Kind::Dir));
        let empty = is_plain && self.unwritten.lock().get(name) == Some(&copy_id);
        Some(VolumeCopy {
            copy_id,
            stale,
            displaced,
            inconsistent: stale && device.as_ref().is_some_and(|id| !self.is_consistent(id)),
            mirror: device.map(|id| self.describe_device(id, stale)),
            removed: false,
            portable: self.is_portable(name),
            stack: stack.chars().take(MAX_STACK_LABEL_CHARS).collect(),
            external_storage: !matches!(kind, Ok(Kind::Dir | Kind::Memory)),
            empty,
            anonymous_target: is_anonymous(name)
                .then(|| self.anonymous_target(name))
                .flatten()
                .unwrap_or_default(),
        })
    }

    /// Returns whether a volume and its data directory exist.
    pub(super) fn has_volume(&self, name: &str) -> bool {
        is_valid_name(name)
            && entries(&self.dir(name)).is_ok_and(|all| all.contains(super::DATA_DIR))
    }

    fn detached_file(&self, name: &str) -> PathBuf {
        self.dir.join(DETACHED).join(Digest::of(name.as_bytes()).hex())
    }

    fn identity_file(&self, name: &str) -> PathBuf {
        if is_path(name) { self.detached_file(name) } else { self.dir(name).join(IDENTITY) }
    }

    pub(super) fn identity(&self, name: &str) -> Identity {
        let stored = Identity::read(&self.identity_file(name)).unwrap_or_default();
        Identity { name: name.to_owned(), ..stored }
    }

    /// Stores an identity durably, and then reports it.
    pub(super) fn set_identity(&self, identity: &Identity) -> Result<(), VolumeError> {
        let path = self.identity_file(&identity.name);
        identity.write(&path).map_err(|source| VolumeError::Files { path, source })?;
        self.report(&identity.name);
        Ok(())
    }

    /// Records that an operator has deleted a copy, so that the managers do not consider it lost.
    pub(super) fn add_tombstone(&self, identity: &Identity) -> io::Result<()> {
        let is_replaced_standby =
            |record: &ClusterVolume| identity.stale && record.mirror.is_some();
        let written = match self.record_of(&identity.copy_id) {
            Some(record) if record.name == identity.name && !is_replaced_standby(&record) => {
                identity.write(&self.detached_file(&record.name))
            }
            _ => Ok(()),
        };
        self.report(&identity.name);
        written
    }

    /// Makes the identity file in the directory `removed` the tombstone that did not fit on the disk.
    pub(super) fn move_tombstone(&self, identity: &Identity, removed: &Path) -> io::Result<()> {
        let tombstone = self.detached_file(&identity.name);
        fs::create_dir_all(self.dir.join(DETACHED))?;
        fs::rename(removed.join(IDENTITY), &tombstone)?;
        self.report(&identity.name);
        sync_entry(&tombstone)
    }

    pub(super) fn remove_tombstone(&self, name: &str) -> io::Result<()> {
        match fs::remove_file(self.detached_file(name)) {
            Err(error) if error.kind() == ErrorKind::NotFound => {}
            removed => removed?,
        }
        // Fails if other identities remain.
        let _ = fs::remove_dir(self.dir.join(DETACHED));
        self.report(name);
        Ok(())
    }

    /// Renames an existing volume to `NAME.stale-N`, where it stays until it is pruned. The caller
    /// must hold the lock.
    pub(super) fn set_aside(&self, name: &str) -> Result<(), VolumeError> {
        if !self.dir(name).exists() {
            return Ok(());
        }
        self.set_identity(&Identity { stale: true, ..self.identity(name) })?;
        let stale_name = self.stale_name(name);
        let renamed = detach(&self.dir(name).join(super::DATA_DIR))
            .and_then(|()| fs::rename(self.dir(name), self.dir(&stale_name)));
        renamed.map_err(self.failed(name))?;
        self.report(&stale_name);
        Ok(())
    }

    /// Returns the first name of the form `NAME.stale-N` that no volume has.
    pub(super) fn stale_name(&self, name: &str) -> String {
        let mut names = (1..u32::MAX).map(|number| format!("{}.stale-{number}", file_name(name)));
        names.find(|stale_name| !self.dir(stale_name).exists()).unwrap_or_default()
    }

    /// Turns the volume directory `dir` into a stale copy of `name`. Returns the copy's name.
    pub(super) fn add_stale(&self, name: &str, dir: &Path) -> io::Result<String> {
        let _changing = self.changing();
        let stale_name = self.stale_name(name);
        Identity { stale: true, ..self.identity(name) }.write(&dir.join(IDENTITY))?;
        fs::rename(dir, self.dir(&stale_name))?;
        sync_entry(&self.dir(&stale_name))?;
        self.report(&stale_name);
        Ok(stale_name)
    }

    /// Makes the volume directory `staged` the copy `copy_id` of a volume, unless it already is.
    /// Existing data of that name is kept as a stale volume. Call this only after the managers have
    /// committed `copy_id`.
    ///
    /// # Errors
    ///
    /// Returns an error if the name is invalid or the directories cannot be renamed.
    pub(crate) fn install(
        &self,
        name: &str,
        staged: &Path,
        copy_id: &str,
    ) -> Result<(), VolumeError> {
        if self.install_external(name, staged, copy_id)? {
            return Ok(());
        }
        if !is_valid_name(name) {
            return Err(VolumeError::Name(name.to_owned()));
        }
        let changing = self.changing();
        if self.identity(name).copy_id != copy_id {
            // With its location, the identity need not be written again after the rename.
            let is_plain = self.content_of(staged.to_owned()) == staged;
            let inodes = is_plain.then(|| Inodes::of(staged)).flatten();
            let identity = Identity { inodes, ..Identity::new(name, copy_id) };
            fs::symlink_metadata(staged.join(super::DATA_DIR))
                .and_then(|_| identity.write(&staged.join(IDENTITY)))
                .map_err(|source| VolumeError::Files { path: staged.to_owned(), source })?;
            self.set_aside(name)?;
            fs::rename(staged, self.dir(name)).map_err(self.failed(name))?;
        }
        drop(changing);
        self.remember_location(name);
        if self.device(name).is_some() {
            self.devices.changed.notify_one();
            // If the device is not mounted yet, its supervisor loads the labels.
            let _ = self.replicate_labels(name);
        }
        self.sync(name)?;
        self.report(name);
        Ok(())
    }
}
