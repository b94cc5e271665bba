//! Local volume store. Each volume is a directory, and named volumes outlive their containers.
//! Labels and driver options ([`options`], [`external_mount`]) are stored next to the data.
//!
//! Creation and removal are serialized, so a request for a volume that is being removed creates a
//! new one.

mod anonymous;
mod external_data;
mod external_mount;
mod host_copy;
mod identity;
pub(crate) mod local_copies;
mod location;
pub(crate) mod mirrored;
mod mount_args;
mod options;
mod preflight;
mod project_files;
mod records;
mod references;
mod staging;
mod takeover;
pub(crate) mod write_watch;
mod written;

use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, DirBuilder};
use std::io::{self, Write};
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::SystemTime;

use serde::Serialize;
use shoal_files::fsync::sync_entry;
use shoal_files::{atomic, remove_tree};
use shoal_lock::{Mutex, MutexGuard};
use shoal_proto::spec::volume::{Kind, Source, VolumeOptionError, is_valid_name};
use shoal_proto::v1::{Mount, VolumeCopy};
use tokio::sync::watch;

pub(crate) use anonymous::is_by_name;
use anonymous::{TARGET, is_anonymous};
pub use external_mount::unmount_volumes;
use external_mount::{Mounts, detach};
pub(crate) use host_copy::HostCopy;
use options::requested_options;
pub(crate) use project_files::{FileImage, MAX_RECORD_BYTES};
use records::{CopyError, Records};
use references::VolumeRefs;

const LABELS: &str = "labels.json";
/// A symlink whose target is the volume's stack label. It needs no block on a full disk.
const STACK_LINK: &str = "stack";
/// Name prefix of a removed volume's directory while its files are being deleted, and of an
/// unfinished [`HostCopy`].
const TRASH_PREFIX: &str = ".gone-";
/// Subdirectory that holds a volume's data or serves as its mount point.
const DATA_DIR: &str = "_data";

pub struct Volumes {
    dir: PathBuf,
    /// The named volumes and written host paths, as reported to the managers.
    inventory: watch::Sender<BTreeMap<String, VolumeCopy>>,
    /// Held while an entry of the inventory is read from the disk and updated.
    reporting: Mutex<()>,
    records: watch::Sender<Records>,
    /// Held while a volume is created or removed.
    changing: Mutex<()>,
    /// Held while restored files are moved into a host directory, because such directories may nest.
    swapping: Mutex<()>,
    trash_counter: AtomicU64,
    mounts: Mounts,
    /// Current users of plain directory volumes, whose data would be hidden if mount options were
    /// added.
    dir_holders: VolumeRefs,
    pub(crate) devices: mirrored::Devices,
    /// The identity of each copy that [`write_watch`] knows to hold no data, by name.
    unwritten: Mutex<BTreeMap<String, String>>,
    /// The volumes that an image has filled since [`write_watch`] last looked.
    populated: watch::Sender<BTreeSet<String>>,
}

/// A volume's metadata.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Volume {
    pub(crate) name: String,
    pub(crate) labels: BTreeMap<String, String>,
    pub(crate) options: BTreeMap<String, String>,
    pub(crate) created: Option<SystemTime>,
    /// Whether this is an anonymous volume.
    pub(crate) is_anonymous: bool,
    /// Identity of this copy. Empty if no task has used the volume.
    pub(crate) copy_id: String,
    /// Whether another copy has superseded this copy.
    pub(crate) is_stale: bool,
    /// Services that need this copy.
    pub(crate) services: Vec<String>,
}

/// An error from using, creating or removing a volume.
#[derive(Debug, thiserror::Error)]
pub enum VolumeError {
    #[error(
        "invalid volume name {0:?}: expected a letter or digit followed by letters, digits, \
         \"_\", \".\" or \"-\", and not the format reserved for anonymous volumes"
    )]
    Name(String),
    #[error("no such volume: {0}")]
    Missing(String),
    #[error("volume {0} already exists; delete it and its data with \"ctl volume rm {0}\"")]
    Exists(String),
    #[error("{0}")]
    HostCopy(io::Error),
    #[error("volume {name} is in use by {}; remove those containers first", users.join(", "))]
    InUse { name: String, users: Vec<String> },
    #[error("{}: {source}", path.display())]
    Files { path: PathBuf, source: io::Error },
    #[error("external volume {0} not found on this node")]
    External(String),
    #[error("volume {name}: {error}")]
    Options { name: String, error: VolumeOptionError },
    #[error(
        "volume {0} was created manually with different options; declare it as external, or \
         remove it with \"ctl volume rm\""
    )]
    OptionsDiffer(String),
    #[error(
        "volume {name} contains local data on this node, which {mount} would hide; use another \
         volume name, or delete the volume and its data with \"ctl volume rm {name}\""
    )]
    HasFiles { name: String, mount: String },
    #[error(
        "volume {name} is in use as a local directory, and {mount} would hide the data written \
         to it; stop the containers that use it, or use another volume name"
    )]
    DirInUse { name: String, mount: String },
    #[error(
        "the options of volume {0} have changed since the container used it; use \"ctl export\" \
         to get the container's own files"
    )]
    Changed(String),
    #[error("volume {name}: {error}")]
    Mount { name: String, error: io::Error },
    #[error(transparent)]
    Copy(#[from] CopyError),
    #[error("the {kind} of volume {name} is in progress; try again when it has finished")]
    Held { name: String, kind: shoal_proto::v1::VolumeOperationKind },
    #[error("volume {0} has driver options, so its data is not stored by Shoal")]
    HasOptions(String),
    #[error("volume {name} is mirrored, and can be used or removed only on its primary, {node}")]
    Standby { name: String, node: String },
    #[error("the mirror of volume {name} is not mounted: {reason}")]
    Unmounted { name: String, reason: String },
    #[error(
        "volume {0} is a copy of a mirror that is not running; read it with \"ctl volume export\", \
         or make it the current copy with \"ctl volume adopt\""
    )]
    Retired(String),
    #[error("volume {0} is paused because it has lost its standby; see \"ctl volume inspect {0}\"")]
    Suspended(String),
}

impl Volumes {
    pub(crate) fn open(dir: PathBuf) -> io::Result<Self> {
        DirBuilder::new().recursive(true).mode(0o700).create(&dir)?;
        let volumes = Self {
            mounts: Mounts::open(&dir)?,
            dir_holders: VolumeRefs::open(&dir, "dir-holders")?,
            dir,
            inventory: watch::Sender::default(),
            reporting: Mutex::default(),
            records: watch::Sender::default(),
            changing: Mutex::default(),
            swapping: Mutex::default(),
            trash_counter: AtomicU64::default(),
            devices: mirrored::Devices::default(),
            unwritten: Mutex::default(),
            populated: watch::Sender::default(),
        };

        volumes.finish_removals()?;
        volumes.rescan()?;
        for name in entries(&volumes.dir)?.iter().filter(|name| !is_hidden(name)) {
            volumes.remember_location(name);
        }
        Ok(volumes)
    }

    /// Finishes the removals that a previous run left incomplete. They run in the background,
    /// because a large volume would delay the node's first heartbeat.
    fn finish_removals(&self) -> io::Result<()> {
        let names = entries(&self.dir)?.into_iter().filter(|name| name.starts_with(TRASH_PREFIX));
        let trash: Vec<PathBuf> = names.map(|name| self.dir.join(name)).collect();
        if trash.is_empty() {
            return Ok(());
        }

        let delete = move || {
            for path in trash {
                if let Err(error) = detach(&path.join(DATA_DIR)).and_then(|()| remove_tree(&path)) {
                    tracing::warn!(path = %path.display(), %error, "cannot delete the removed volume's files");
                }
            }
        };
        std::thread::Builder::new().name("volume-trash".to_owned()).spawn(delete).map(drop)
    }

    /// Takes the lock that serializes the creation and removal of volumes.
    fn changing(&self) -> MutexGuard<'_, ()> {
        self.changing.lock()
    }

    /// Returns the path of a volume's data, creating and mounting the volume if needed. It stays
    /// mounted until `holder`, a container or a copy, releases it. May block on a file server.
    ///
    /// # Errors
    ///
    /// Returns an error if the volume cannot be created or mounted, or its options conflict.
    pub(crate) fn acquire(
        &self,
        name: &str,
        mount: &Mount,
        holder: &str,
    ) -> Result<PathBuf, VolumeError> {
        let (source, has_source_changed) = self.ensure_exists(name, mount, holder)?;
        self.check_location(name)?;
        let files = self.path(name);
        if self.device(name).is_some() {
            // Ignore errors, so that a container can still start on a full volume to free space.
            let _ = self.replicate_labels(name);
        }

        let failed = |error| VolumeError::Mount { name: name.to_owned(), error };
        if has_source_changed {
            self.mounts.detach_for_remount(&files, name).map_err(failed)?;
        }
        self.mounts.acquire(&files, (name, holder), &source).map_err(failed)?;

        if source.kind != Kind::Bind {
            return Ok(files);
        }
        match Path::new(&source.device).exists() {
            true => Ok(source.device.into()),
            false => {
                let error = format!("{} does not exist on this node", source.device);
                Err(failed(io::Error::other(error)))
            }
        }
    }

    /// Creates the volume if it is missing. Returns its backing source and whether that has
    /// changed.
    fn ensure_exists(
        &self,
        name: &str,
        mount: &Mount,
        holder: &str,
    ) -> Result<(Source, bool), VolumeError> {
        // The name may come from a template, so it has not been validated yet.
        if !is_valid_name(name) {
            return Err(VolumeError::Name(name.to_owned()));
        }
        let _changing = self.changing();
        self.check_not_held(name)?;
        self.check_not_standby(name)?;
        let exists = self.dir(name).exists();

        if mount.external && !exists {
            return Err(VolumeError::External(name.to_owned()));
        }
        self.create_dir(name)?;
        if is_anonymous(name) && !self.dir(name).join(TARGET).exists() {
            self.write(name, TARGET, &mount.target)?;
        }
        let labeled = mount.volume.as_ref().filter(|wanted| !wanted.labels.is_empty());
        if let Some(wanted) = labeled.filter(|wanted| wanted.labels != self.labels(name)) {
            let written = self.write(name, LABELS, &wanted.labels);
            // A mirror has its own disk space, and must be usable while the host's disk is full.
            if self.device(name).is_none() {
                written?;
            }
        }

        let (source, has_source_changed) = match requested_options(mount) {
            Some(wanted) => self.declare(name, &wanted.options, holder)?,
            None => (self.source(name)?, false),
        };
        if source.kind == Kind::Dir {
            // Ignore errors, so that a container can still start on a full disk to free space.
            let _ = self.dir_holders.add(name, holder);
        }
        self.report(name);
        Ok((source, has_source_changed))
    }

    fn labels(&self, name: &str) -> BTreeMap<String, String> {
        let text = fs::read(self.dir(name).join(LABELS)).unwrap_or_default();
        let mut labels: BTreeMap<_, _> = serde_json::from_slice(&text).unwrap_or_default();
        if let Ok(stack) = fs::read_link(self.dir(name).join(STACK_LINK)) {
            let label = shoal_proto::spec::label::STACK_LABEL.to_owned();
            labels.insert(label, stack.display().to_string());
        }
        labels
    }

    /// Releases a holder's volumes and unmounts those that are no longer used.
    pub(crate) fn release(&self, holder: &str) {
        self.dir_holders.remove(holder);
        self.mounts.release(|name| self.path(name), holder);
    }

    /// Releases the holders from a previous run that are not in `running`.
    pub(crate) fn release_others(&self, running: &BTreeSet<String>) {
        let holders = &self.mounts.holders() | &self.dir_holders.all();
        holders
            .iter()
            .filter(|holder| !running.contains(*holder))
            .for_each(|holder| self.release(holder));
    }

    /// Atomically replaces one of the volume's metadata files with `value` as JSON.
    fn write(&self, name: &str, file: &str, value: &impl Serialize) -> Result<(), VolumeError> {
        let write = |text: Vec<u8>| {
            atomic::replace(&self.dir(name).join(file), |file| file.write_all(&text))
        };
        let text = serde_json::to_vec(value).map_err(io::Error::from);
        text.and_then(write).map_err(self.failed(name))
    }

    /// Returns a function that adds the volume's path to an I/O error.
    fn failed(&self, name: &str) -> impl FnOnce(io::Error) -> VolumeError + use<> {
        let path = self.dir(name);
        move |source| VolumeError::Files { path, source }
    }

    /// Creates the volume's data directory, unless it is on a device, and updates the inventory.
    fn create_dir(&self, name: &str) -> Result<(), VolumeError> {
        if self.device(name).is_none() {
            fs::create_dir_all(self.path(name)).map_err(self.failed(name))?;
        }
        self.report(name);
        Ok(())
    }

    /// Creates a named volume. An existing volume with the same options is left unchanged.
    ///
    /// # Errors
    ///
    /// Returns an error if the name or options are invalid, the volume exists with different
    /// options, or its directory cannot be created.
    pub(crate) fn create(
        &self,
        name: &str,
        labels: &BTreeMap<String, String>,
        options: &BTreeMap<String, String>,
    ) -> Result<Volume, VolumeError> {
        if !is_valid_name(name) || is_anonymous(name) {
            return Err(VolumeError::Name(name.to_owned()));
        }
        options::parse(name, options)?;
        let _changing = self.changing();
        self.check_not_standby(name)?;

        if !self.dir(name).exists() {
            self.create_dir(name)?;
            if !labels.is_empty() {
                self.write(name, LABELS, labels)?;
            }
            if !options.is_empty() {
                let is_declared_by_mount = false;
                self.store_options(name, options, is_declared_by_mount)?;
                self.report(name);
            }
        } else if !options.is_empty() && self.recorded(name)?.options != *options {
            return Err(VolumeError::OptionsDiffer(name.to_owned()));
        }
        Ok(self.volume(name.to_owned()))
    }

    /// Returns all volumes, including anonymous ones, sorted by name.
    ///
    /// # Errors
    ///
    /// Returns an error if the volumes directory cannot be read.
    pub(crate) fn all(&self) -> Result<Vec<Volume>, VolumeError> {
        Ok(self.dirs()?.into_iter().map(|name| self.volume(name)).collect())
    }

    /// Returns the names of all volume directories.
    fn dirs(&self) -> Result<BTreeSet<String>, VolumeError> {
        Ok(self.entries()?.into_iter().filter(|entry| !is_hidden(entry)).collect())
    }

    fn entries(&self) -> Result<BTreeSet<String>, VolumeError> {
        entries(&self.dir).map_err(|source| VolumeError::Files { path: self.dir.clone(), source })
    }

    /// Looks up a volume by name.
    ///
    /// # Errors
    ///
    /// Returns an error if it does not exist.
    pub(crate) fn find(&self, name: &str) -> Result<Volume, VolumeError> {
        match self.dirs()?.contains(name) {
            true => Ok(self.volume(name.to_owned())),
            false => Err(VolumeError::Missing(name.to_owned())),
        }
    }

    /// Reads a volume's metadata. Whatever is unreadable gets its default value.
    fn volume(&self, name: String) -> Volume {
        let dir = self.dir.join(&name);
        let metadata = fs::metadata(&dir).ok();
        let identity = self.identity(&name);
        // A replaced standby has the identity of the current copy.
        let record = self.record_of(&identity.copy_id).filter(|_| !identity.stale);
        let users = record.into_iter().flat_map(|record| record.users);

        Volume {
            services: users.filter(|user| !user.former).map(|user| user.service).collect(),
            copy_id: identity.copy_id,
            is_stale: identity.stale,
            labels: self.labels(&name),
            options: self.recorded(&name).unwrap_or_default().options,
            // Not every filesystem records the creation time.
            created: metadata
                .and_then(|metadata| metadata.created().or_else(|_| metadata.modified()).ok()),
            is_anonymous: is_anonymous(&name),
            name,
        }
    }

    /// Removes a volume and its data. `users` lists its users and is called under the lock, so that
    /// none can be added.
    ///
    /// # Errors
    ///
    /// Returns an error if the volume does not exist, is in use, or cannot be deleted.
    pub(crate) fn remove(
        &self,
        name: &str,
        users: impl FnOnce() -> Result<Vec<String>, VolumeError>,
    ) -> Result<(), VolumeError> {
        let trash = self.unused_trash_dir();
        let (identity, tombstone_written) = {
            let _changing = self.changing();
            self.check_not_standby(name)?;
            self.find(name)?;
            self.check_not_held(name)?;
            let users = users()?;
            if !users.is_empty() {
                return Err(VolumeError::InUse { name: name.to_owned(), users });
            }

            let path = self.dir.join(name);
            let identity = self.identity(name);
            if let Some(id) = self.device(name) {
                self.disown(&id).map_err(self.failed(name))?;
            }
            // Unmount first, so that data on the mounted filesystem is not deleted.
            let moved = detach(&path.join(DATA_DIR)).and_then(|()| fs::rename(&path, &trash));
            if let Err(source) = moved {
                return Err(VolumeError::Files { path, source });
            }
            let tombstone_written =
                self.add_tombstone(&identity).or_else(|_| self.move_tombstone(&identity, &trash));
            (identity, tombstone_written)
        };

        self.devices.changed.notify_one();
        remove_tree(&trash).map_err(|source| VolumeError::Files { path: trash, source })?;
        // On a full disk, the tombstone fits only now.
        tombstone_written.or_else(|_| self.add_tombstone(&identity)).map_err(self.failed(name))
    }

    /// Returns a path for a directory that the next start of the agent deletes.
    fn unused_trash_dir(&self) -> PathBuf {
        // Skip names left by earlier removals that failed.
        loop {
            let number = self.trash_counter.fetch_add(1, Ordering::Relaxed);
            let trash = self.dir.join(format!("{TRASH_PREFIX}{number}"));
            if fs::symlink_metadata(&trash).is_err() {
                return trash;
            }
        }
    }

    /// Syncs the creation or removal of a volume to disk.
    pub(crate) fn sync(&self, name: &str) -> Result<(), VolumeError> {
        sync_entry(&self.dir(name)).map_err(self.failed(name))
    }

    /// Returns the directory with a volume's metadata and data subdirectory. Containers cannot see
    /// it.
    pub(crate) fn dir(&self, name: &str) -> PathBuf {
        self.dir.join(name)
    }

    /// Returns the path of a volume's data, whether or not it exists.
    pub(crate) fn path(&self, name: &str) -> PathBuf {
        self.content_dir(name).join(DATA_DIR)
    }
}

fn entries(dir: &Path) -> io::Result<BTreeSet<String>> {
    let names = fs::read_dir(dir)?.map(|entry| Ok(entry?.file_name().into_string().ok()));
    names.filter_map(Result::transpose).collect()
}

/// Returns whether a directory entry is internal bookkeeping rather than a volume.
fn is_hidden(entry: &str) -> bool {
    entry.starts_with('.')
}

#[cfg(test)]
mod tests {
    use super::*;

    fn shown(names: &BTreeMap<String, VolumeCopy>) -> Vec<String> {
        names.keys().cloned().collect()
    }

    fn ensure(volumes: &Volumes, name: &str) -> Result<PathBuf, VolumeError> {
        volumes.acquire(name, &Mount::default(), "container")
    }

    #[test]
    fn notifies_only_about_named_volumes() {
        let dir = tempfile::tempdir().unwrap();
        let open = || Volumes::open(dir.path().join("volumes")).unwrap();
        let volumes = open();
        let mut names = volumes.inventory();
        assert!(names.borrow_and_update().is_empty());
        let task = shoal_proto::TaskId::from_bits(7).to_string();
        ensure(&volumes, &Volumes::anonymous(&task, "/data")).unwrap();
        assert!(!names.has_changed().unwrap(), "anonymous volumes are not reported");
        ensure(&volumes, "web-2").unwrap();
        assert!(ensure(&volumes, "../data").is_err());
        ensure(&volumes, "data").unwrap();
        assert!(names.has_changed().unwrap());
        assert_eq!(shown(&names.borrow_and_update()), ["data", "web-2"]);
        ensure(&volumes, "data").unwrap();
        assert!(!names.has_changed().unwrap(), "the volume already existed");
        volumes.remove_user(&task, true).unwrap();

        // Restart the agent, then delete a volume manually.
        let reopened = open();
        assert_eq!(shown(&reopened.inventory().borrow()), ["data", "web-2"]);
        fs::remove_dir_all(dir.path().join("volumes/data")).unwrap();
        assert_eq!(shown(&reopened.inventory().borrow()), ["web-2"]);
    }

    #[test]
    fn creates_with_labels_and_removes_when_unused() {
        let dir = tempfile::tempdir().unwrap();
        let open = || Volumes::open(dir.path().join("volumes")).unwrap();
        let volumes = open();
        let labels = BTreeMap::from([("team".to_owned(), "a".to_owned())]);
        let none = BTreeMap::new();
        assert_eq!(volumes.create("data", &labels, &none).unwrap().labels, labels);
        fs::write(volumes.path("data").join("file"), "kept").unwrap();
        // Creating it again keeps its labels and data.
        assert_eq!(volumes.create("data", &none, &none).unwrap().labels, labels);
        assert!(volumes.path("data").join("file").exists());
        let task = shoal_proto::TaskId::from_bits(7).to_string();
        let anonymous = Volumes::anonymous(&task, "/data");
        ensure(&volumes, &anonymous).unwrap();
        for wrong in ["", "../x", "a/b", ".hidden", "-x", anonymous.as_str()] {
            let refused = volumes.create(wrong, &labels, &none);
            assert!(matches!(refused, Err(VolumeError::Name(_))), "{wrong}: {refused:?}");
        }
        let all = open().all().unwrap();
        let all: Vec<_> =
            all.iter().map(|volume| (volume.name.as_str(), volume.is_anonymous)).collect();
        assert_eq!(all, [(anonymous.as_str(), true), ("data", false)]);

        let used = volumes.remove("data", || Ok(vec!["web".to_owned(), "app_db.1".to_owned()]));
        let message = "volume data is in use by web, app_db.1; remove those containers first";
        assert_eq!(used.unwrap_err().to_string(), message);
        let names = volumes.inventory();
        volumes.remove("data", || Ok(Vec::new())).unwrap();
        assert!(!volumes.path("data").exists() && names.borrow().is_empty());
        for missing in ["data", "..", ".", ""] {
            let missing = volumes.remove(missing, || Ok(Vec::new()));
            assert!(matches!(missing, Err(VolumeError::Missing(_))), "{missing:?}");
        }
        // Leftovers of failed removals.
        let left = [0, 1, 2, 3, 4, 5].map(|n| dir.path().join(format!("volumes/.gone-{n}")));
        left.iter().for_each(|left| fs::create_dir_all(left.join("files")).unwrap());
        volumes.remove(&anonymous, || Ok(Vec::new())).unwrap();
        left.iter().for_each(|left| fs::remove_dir_all(left).unwrap());
        assert_eq!(fs::read_dir(dir.path().join("volumes")).unwrap().count(), 0);

        // A removal interrupted by a crash is finished at startup.
        fs::create_dir_all(dir.path().join("volumes/.gone-0/_data")).unwrap();
        assert!(open().all().unwrap().is_empty());
        let deadline = std::time::Instant::now() + std::time::Duration::from_secs(60);
        while let Some(left) = fs::read_dir(dir.path().join("volumes")).unwrap().next() {
            assert!(std::time::Instant::now() < deadline, "{left:?} remains");
            std::thread::sleep(std::time::Duration::from_millis(1));
        }
    }
}
