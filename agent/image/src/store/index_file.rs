//! Keeps the image index in memory and persists it.
//!
//! Content must be durable before an index that refers to it, but syncfs can be slow on a busy
//! disk. Additions ([`Catalog::add`]) therefore do not wait. They are visible immediately and are
//! written to a file that is valid until the next reboot, so they survive an agent crash. A
//! background flush ([`Inner::flush`](super::Inner::flush)) makes them durable, and a power
//! failure before then loses only those additions. Removals ([`Catalog::update`]) are synchronous,
//! because the content is deleted next.

use std::fs::{self, File};
use std::io::{self, Write};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use rustix::fs::syncfs;
use shoal_files::atomic;
use shoal_lock::Mutex;
use tokio::sync::watch;

use super::index::Index;
use super::layout::Layout;
use super::retained_layers::boot_id;
use super::spare_index;
use crate::error::ImageError;
use crate::oci::digest::Digest;

/// The image index, with concurrent readers and serialized writers.
pub(crate) struct Catalog {
    path: PathBuf,
    /// The path of the unsynced index file, which starts with the boot ID.
    recent: PathBuf,
    writer: Mutex<()>,
    current: watch::Sender<Arc<Index>>,
    /// The most recent index that is durable together with its content.
    durable: Mutex<Arc<Index>>,
    /// Serializes writes of the durable index. Acquired after `writer`. Additions never take it.
    disk: Mutex<()>,
}

/// Index changes that are not durable yet.
pub(crate) struct PendingSync {
    index: Arc<Index>,
    durable: Arc<Index>,
}

impl PendingSync {
    /// Returns whether the changes involve image content and not just tags.
    pub(crate) fn has_content(&self) -> bool {
        self.index.images != self.durable.images
    }
}

impl Catalog {
    pub(crate) fn load(layout: &Layout) -> Result<Self, ImageError> {
        let path = layout.index();
        let recent = layout.recent();
        let durable = match fs::read(&path) {
            Ok(bytes) => Index::read(&bytes)
                .map_err(|reason| ImageError::Index { path: path.clone(), reason })?,
            Err(error) if error.kind() == io::ErrorKind::NotFound => Index::default(),
            Err(error) => return Err(ImageError::io("read", &path, error)),
        };
        spare_index::reserve(&path);

        let durable = Arc::new(durable);
        let current =
            load_unsynced(&recent, &durable).map_or_else(|| Arc::clone(&durable), Arc::new);
        let current = watch::Sender::new(current);
        let durable = Mutex::new(durable);
        let writer = Mutex::default();
        let disk = Mutex::default();
        Ok(Self { path, recent, writer, current, durable, disk })
    }

    /// Returns the current index.
    pub(crate) fn current(&self) -> Arc<Index> {
        Arc::clone(&self.current.borrow())
    }

    /// Subscribes to index changes.
    pub(crate) fn watch(&self) -> watch::Receiver<Arc<Index>> {
        self.current.subscribe()
    }

    fn durable(&self) -> Arc<Index> {
        Arc::clone(&self.durable.lock())
    }

    /// Returns whether the current index is durable.
    pub(crate) fn is_durable(&self) -> bool {
        Arc::ptr_eq(&self.current(), &self.durable())
    }

    /// Applies a change durably and then publishes it. The index is unchanged on error. Blocks the
    /// thread.
    pub(crate) fn update<T>(
        &self,
        change: impl FnOnce(&mut Index) -> Result<T, ImageError>,
    ) -> Result<T, ImageError> {
        self.change(change, |index| {
            let _disk = self.disk.lock();
            let pending = PendingSync { index: self.current(), durable: self.durable() };
            if pending.has_content() {
                syncfs(File::open(self.path.with_file_name("."))?)?;
            }
            self.write(index)
        })
    }

    /// Applies an additive change without waiting for it to become durable.
    pub(crate) fn add<T>(
        &self,
        change: impl FnOnce(&mut Index) -> Result<T, ImageError>,
    ) -> Result<T, ImageError> {
        self.change(change, |index| {
            let mut bytes = boot_id().into_bytes();
            serde_json::to_writer(&mut bytes, &**index)?;
            atomic::replace_unsynced(&self.recent, bytes)
        })
    }

    /// Applies `change` to a copy of the index. If the copy differs, calls `write` and publishes
    /// it.
    fn change<T>(
        &self,
        change: impl FnOnce(&mut Index) -> Result<T, ImageError>,
        write: impl FnOnce(&Arc<Index>) -> io::Result<()>,
    ) -> Result<T, ImageError> {
        let _writer = self.writer.lock();
        let old = self.current();
        let mut index = Index::clone(&old);
        let result = change(&mut index)?;
        if index != *old {
            index.bump_revision();
            let index = Arc::new(index);
            // A failed write leaves the previous file intact.
            write(&index).map_err(|error| ImageError::io("write", &self.path, error))?;
            self.current.send_replace(index);
        }
        Ok(result)
    }

    /// Writes the durable index. Its content must already be synced.
    fn write(&self, index: &Arc<Index>) -> io::Result<()> {
        let bytes = serde_json::to_vec(&**index)?;
        match atomic::replace(&self.path, |file| file.write_all(&bytes)) {
            Ok(()) => spare_index::reserve(&self.path),
            // Images can only be deleted after the index has been written.
            Err(error) if error.kind() == io::ErrorKind::StorageFull => {
                spare_index::replace(&self.path, bytes).map_err(|_| error)?;
            }
            Err(error) => return Err(error),
        }
        *self.durable.lock() = Arc::clone(index);
        Ok(())
    }

    /// Returns whether `image` exists but is not durable yet.
    pub(crate) fn is_pending(&self, image: &Digest) -> bool {
        !self.durable().images.contains_key(image) && self.current().images.contains_key(image)
    }

    /// Returns the changes that are not durable yet, if any.
    pub(crate) fn pending_sync(&self) -> Option<PendingSync> {
        let _writer = self.writer.lock();
        let pending = PendingSync { index: self.current(), durable: self.durable() };
        (pending.index != pending.durable).then_some(pending)
    }

    /// Persists the pending index. The caller must have synced its content.
    pub(crate) fn persist(&self, pending: &PendingSync) -> Result<(), ImageError> {
        let _disk = self.disk.lock();
        // A concurrent removal may already have persisted a newer index.
        if !Arc::ptr_eq(&self.durable(), &pending.durable) {
            return Ok(());
        }
        let written = self.write(&pending.index);
        written.map_err(|error| ImageError::io("write", &self.path, error))
    }

    /// Calls `inspect` with the index while blocking writers.
    pub(crate) fn with_locked<T>(&self, inspect: impl FnOnce(&Index) -> T) -> T {
        let _writer = self.writer.lock();
        inspect(&self.current())
    }
}

/// Loads the unsynced index of a previous agent, if it is from this boot and newer than `durable`.
fn load_unsynced(recent: &Path, durable: &Index) -> Option<Index> {
    let bytes = fs::read(recent).ok()?;
    let boot = boot_id();
    let index = bytes.strip_prefix(boot.as_bytes()).filter(|_| !boot.is_empty())?;
    Index::read(index).ok().filter(|index| index.is_after(durable))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn names(catalog: &Catalog) -> Vec<String> {
        let images = catalog.current().summaries().into_iter();
        let names: std::collections::BTreeSet<_> = images.flat_map(|image| image.tags).collect();
        names.into_iter().collect()
    }

    #[test]
    fn additions_survive_restart_and_power_cut_after_flush() {
        let dir = tempfile::tempdir().unwrap();
        let layout = Layout::new(dir.path());
        let load = || Catalog::load(&layout).unwrap();
        let add = |catalog: &Catalog, name: &str| {
            let (id, name) = (Digest::of(name.as_bytes()), name.parse().unwrap());
            let record = super::super::Record {
                manifest: id.clone(),
                documents: [id.clone()].into(),
                layers: Vec::new(),
                size: 0,
                signatures: std::collections::BTreeMap::new(),
                created: None,
                retention: crate::store::retention::Retention::default(),
                owners: None,
                platform: "linux/amd64".parse().unwrap(),
            };
            let added = catalog.add(|index| {
                index.insert(id.clone(), record, &[name], &id);
                Ok(())
            });
            added.unwrap();
            id
        };
        let cut_power = || {
            let text = fs::read_to_string(layout.recent()).unwrap();
            fs::write(layout.recent(), text.replacen(&boot_id(), "another boot\n", 1)).unwrap();
        };
        let catalog = load();
        let first = add(&catalog, "a:1");
        assert!(catalog.is_pending(&first));
        assert_eq!(names(&load()), ["a:1"], "the agent was killed");

        let pending = catalog.pending_sync().unwrap();
        add(&catalog, "b:1");
        catalog.persist(&pending).unwrap();
        assert!(!catalog.is_pending(&first) && catalog.pending_sync().unwrap().has_content());
        assert_eq!(names(&load()), ["a:1", "b:1"]);
        cut_power();
        assert_eq!(names(&load()), ["a:1"], "the unflushed image should be dropped");

        // A late flush of older additions must not undo a removal.
        add(&catalog, "c:1");
        let pending = catalog.pending_sync().unwrap();
        let removed = catalog.update(|index| index.remove("a:1", false, |_| Vec::new()));
        assert_eq!(removed.unwrap().deleted, [first]);
        catalog.persist(&pending).unwrap();
        assert!(catalog.pending_sync().is_none());
        assert_eq!(names(&load()), ["b:1", "c:1"]);
    }
}
