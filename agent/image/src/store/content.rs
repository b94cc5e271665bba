//! The content store: tracks blobs and layers, their references and their garbage collection.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, File};
use std::io::{self, Read, Write};
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant, SystemTime};

use rustix::fs::{AtFlags, CWD, Timespec, Timestamps, UTIME_NOW, utimensat};
use serde::{Deserialize, Serialize};
use shoal_lock::{Mutex, MutexGuard};

use super::background_delete::BackgroundDeleter;
use super::index::{Index, Record};
use super::layout::{Layout, names};
use super::retained_layers;
use super::snapshot::{self, SnapshotRecord};
use super::staging::Staging;
use crate::concurrency::blocking::run_blocking;
use crate::error::ImageError;
use crate::layer::{Compression, Unpacked};
use crate::oci::digest::Digest;
use crate::oci::manifest::MAX_DOCUMENT;
use crate::store::blob_reader::OpenBlob;
use crate::store::inflight_blobs::InflightBlobs;

/// Minimum time between two writes of an image's last-use time.
const USE_RECORD_INTERVAL: Duration = Duration::from_secs(60);

/// The blobs, layers and snapshots on disk, with an in-memory inventory that only this type
/// modifies.
pub(crate) struct Content {
    layout: Layout,
    deleter: BackgroundDeleter,
    inflight: InflightBlobs,
    /// The next number for a layer or staging directory. Never reused within one run.
    next: AtomicU64,
    state: Mutex<State>,
}

#[derive(Debug, Default)]
pub(super) struct State {
    /// The layers by diff ID.
    pub(super) layers: BTreeMap<Digest, Layer>,
    pub(super) blobs: BTreeSet<Digest>,
    /// The number of leases on each blob or layer.
    pins: BTreeMap<Digest, usize>,
    /// The snapshots by ID.
    pub(super) snapshots: BTreeMap<String, SnapshotRecord>,
    /// Total bytes of layers collected since startup.
    collected: u64,
}

/// An unpacked layer and its blob. They are kept and removed together so that every layer can be
/// served.
#[derive(Debug, Clone)]
pub(super) struct Layer {
    pub(super) number: u64,
    pub(super) size: u64,
    pub(super) blob: LayerBlob,
    /// Whether the layer was built locally, so that its blob can be regenerated from its files (see
    /// `built_layers`).
    pub(super) is_built: bool,
    /// Whether verification has found damage since the store was opened (see `repair`).
    pub(super) is_damaged: bool,
    /// The time until which the layer is kept even if it is unreferenced (see `retained_layers`).
    pub(super) retain_until: Option<Instant>,
}

/// The stored archive of a layer.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct LayerBlob {
    pub(crate) digest: Digest,
    pub(crate) size: u64,
    pub(crate) compression: Compression,
}

impl From<&Unpacked> for LayerBlob {
    fn from(layer: &Unpacked) -> Self {
        Self { digest: layer.blob.clone(), size: layer.blob_size, compression: layer.compression }
    }
}

/// The contents of `layer.json`.
#[derive(Serialize, Deserialize)]
pub(super) struct Description {
    pub(super) diff_id: Digest,
    pub(super) size: u64,
    pub(super) blob: LayerBlob,
    pub(super) is_built: bool,
}

impl Content {
    /// Scans the store and discards the leftovers of interrupted operations. Unreadable data is
    /// never discarded, because it may be a container's only copy.
    ///
    /// # Errors
    ///
    /// Fails if a file cannot be read or a needed layer is damaged.
    pub(crate) fn load(
        layout: Layout,
        deleter: BackgroundDeleter,
        index: &Index,
    ) -> Result<Self, ImageError> {
        for name in names(&layout.tmp())? {
            deleter.discard(&layout.tmp().join(name))?;
        }

        let mut state = State::default();
        let links = snapshot::read_all(&layout, &deleter)?;
        let referenced: BTreeSet<u64> =
            links.values().flat_map(|snapshot| &snapshot.numbers).copied().collect();
        let LayerScan { diff_ids, damaged, next } =
            scan_layers(&layout, &deleter, &referenced, &mut state)?;

        // A layer that belongs to an image needs no retention deadline.
        for diff_id in index.images.values().flat_map(|image| &image.layers) {
            if let Some(layer) = state.layers.get_mut(diff_id) {
                layer.retain_until = None;
            }
        }

        let has_layers =
            |image: &Record| image.layers.iter().all(|layer| state.layers.contains_key(layer));
        let are_images_complete = index.images.values().all(has_layers);
        for number in damaged {
            let path = layout.layer(number);
            // A damaged layer has no known diff ID, so it could be the one that an image lacks.
            if referenced.contains(&number) || !are_images_complete {
                return Err(ImageError::Damaged { path });
            }
            // A power failure interrupted this layer before anything referred to it.
            deleter.discard(&path)?;
        }

        scan_blobs(&layout, &deleter, &mut state)?;

        let entry = |(id, links): (String, snapshot::Links)| {
            let entry = SnapshotRecord::from_links(links, &diff_ids);
            if !entry.is_complete {
                tracing::error!(
                    snapshot = id,
                    "a parent layer of the snapshot is missing; keeping its files"
                );
            }
            (id, entry)
        };
        state.snapshots = links.into_iter().map(entry).collect();

        let inflight = InflightBlobs::default();
        let next = AtomicU64::new(next);
        Ok(Self { layout, deleter, inflight, next, state: Mutex::new(state) })
    }

    pub(crate) fn layout(&self) -> &Layout {
        &self.layout
    }

    pub(crate) fn deleter(&self) -> &BackgroundDeleter {
        &self.deleter
    }

    pub(crate) fn inflight(&self) -> &InflightBlobs {
        &self.inflight
    }

    pub(super) fn state(&self) -> MutexGuard<'_, State> {
        // The lock holder may be blocked on a busy disk, so do not stall the async runtime.
        self.state.try_lock().unwrap_or_else(|| run_blocking(|| self.state.lock()))
    }

    /// Allocates a new number for a layer or staging directory.
    pub(super) fn number(&self) -> u64 {
        self.next.fetch_add(1, Ordering::Relaxed)
    }

    /// Returns the parent of Git's working directories.
    pub(crate) fn git_workdirs(&self) -> PathBuf {
        self.layout.git_workdirs()
    }

    /// Creates a staging directory.
    pub(crate) fn staging(&self) -> Result<Staging, ImageError> {
        let path = self.layout.tmp().join(format!("{:x}", self.number()));
        fs::DirBuilder::new()
            .mode(0o700)
            .create(&path)
            .map_err(|error| ImageError::io("create", &path, error))?;
        Ok(Staging::new(path, self.deleter.clone()))
    }

    /// Protects `digests` from garbage collection until a matching [`Self::unpin`].
    pub(crate) fn pin(&self, digests: &[Digest]) {
        let mut state = self.state();
        for digest in digests {
            *state.pins.entry(digest.clone()).or_default() += 1;
        }
    }

    pub(crate) fn unpin(&self, digests: &[Digest]) {
        let mut state = self.state();
        for digest in digests {
            if let Some(count) = state.pins.get_mut(digest) {
                *count -= 1;
                if *count == 0 {
                    state.pins.remove(digest);
                }
            }
        }
    }

    /// Returns the number of leases on `digest`.
    pub(super) fn pins(&self, digest: &Digest) -> usize {
        self.state().pins.get(digest).copied().unwrap_or(0)
    }

    /// Returns the layers that images and snapshots refer to.
    pub(super) fn needed(&self, index: &Index) -> BTreeSet<Digest> {
        let images = index.images.values().flat_map(|record| record.layers.iter().cloned());
        images.chain(self.used_layers()).collect()
    }

    /// Returns a layer's total file size in bytes, or `None` if it is not stored.
    pub(crate) fn layer_size(&self, diff_id: &Digest) -> Option<u64> {
        self.state().layers.get(diff_id).map(|layer| layer.size)
    }

    /// Records that an image was used. Writes at most once a minute, because a write can block on
    /// the disk while a stat does not.
    pub(crate) fn mark_used(&self, image: &Digest) {
        let is_stale =
            |used: SystemTime| !used.elapsed().is_ok_and(|age| age < USE_RECORD_INTERVAL);
        if self.last_used(image).is_some_and(is_stale) {
            // The image may have been removed.
            let _ = use_now(&self.layout.blob(image));
        }
    }

    /// Returns when an image was last used, which is the mtime of its config, or `None` if it does
    /// not exist.
    pub(crate) fn last_used(&self, image: &Digest) -> Option<SystemTime> {
        fs::metadata(self.layout.blob(image)).and_then(|found| found.modified()).ok()
    }

    /// Returns a layer's directory, or `None` if it is not stored.
    pub(crate) fn layer_files(&self, diff_id: &Digest) -> Option<PathBuf> {
        self.state().layers.get(diff_id).map(|layer| self.layout.layer_files(layer.number))
    }

    /// Returns the parent layers of all snapshots.
    pub(crate) fn used_layers(&self) -> BTreeSet<Digest> {
        let state = self.state();
        state.snapshots.values().flat_map(|snapshot| &snapshot.parents.layers).cloned().collect()
    }

    /// Returns a layer's blob, or `None` if the layer or blob is missing. The blob of a locally
    /// built layer may have to be packed first with
    /// [`Inner::open_layer`](super::Inner::open_layer).
    pub(crate) fn layer_blob(&self, diff_id: &Digest) -> Option<LayerBlob> {
        let state = self.state();
        let layer = state.layers.get(diff_id)?;
        let is_available = layer.is_built || state.blobs.contains(&layer.blob.digest);
        is_available.then(|| layer.blob.clone())
    }

    /// Returns a layer's disk usage in bytes, including its blob.
    pub(crate) fn layer_disk_usage(&self, diff_id: &Digest) -> u64 {
        let state = self.state();
        state.layers.get(diff_id).map_or(0, |layer| layer.disk_usage(&state.blobs))
    }

    /// Returns whether everything needed to run the image is stored. Layer blobs are not required.
    pub(crate) fn has_all(&self, id: &Digest, record: &Record) -> bool {
        let state = self.state();
        state.blobs.contains(id)
            && record.documents.iter().all(|document| state.blobs.contains(document))
            && record.layers.iter().all(|layer| state.layers.contains_key(layer))
    }

    /// Reads a metadata blob. The size is limited because a manifest could pass off a layer as its
    /// config.
    pub(crate) fn read_blob(&self, digest: &Digest) -> Result<Vec<u8>, ImageError> {
        let path = self.layout.blob(digest);
        let read = File::open(&path).and_then(|file| {
            let mut bytes = Vec::new();
            match file.take(MAX_DOCUMENT + 1).read_to_end(&mut bytes)? as u64 {
                0..=MAX_DOCUMENT => Ok(bytes),
                _ => {
                    let message = format!("the file is larger than {} MiB", MAX_DOCUMENT >> 20);
                    Err(io::Error::new(io::ErrorKind::FileTooLarge, message))
                }
            }
        });
        read.map_err(|error| ImageError::io("read", &path, error))
    }

    /// Opens a blob, or returns `None` if it is not stored.
    pub(crate) fn open_blob(&self, digest: &Digest) -> Result<Option<OpenBlob>, ImageError> {
        let path = self.layout.blob(digest);
        if !self.has_blob(digest) {
            return Ok(None);
        }
        let opened = File::open(&path).and_then(|file| {
            let size = file.metadata()?.len();
            Ok(OpenBlob::new(file.into(), size))
        });
        match opened {
            // The blob was removed concurrently.
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
            opened => opened.map(Some).map_err(|error| ImageError::io("open", &path, error)),
        }
    }

    pub(crate) fn has_blob(&self, digest: &Digest) -> bool {
        self.state().blobs.contains(digest)
    }

    /// Stores a small blob. The caller must have verified and leased its digest.
    pub(crate) fn write_blob(&self, digest: &Digest, bytes: &[u8]) -> Result<(), ImageError> {
        let staging = self.staging()?;
        let path = staging.path().join("blob");
        File::create_new(&path)
            .and_then(|mut file| file.write_all(bytes))
            .map_err(|error| ImageError::io("write", &path, error))?;
        self.commit_blob(digest, &path)
    }

    /// Moves a verified blob file into the store.
    pub(crate) fn commit_blob(&self, digest: &Digest, file: &Path) -> Result<(), ImageError> {
        let path = self.layout.blob(digest);
        // If the built-in registry has the blob, hard-link it to save space.
        let shared = file.with_extension("shared");
        let is_shared = fs::hard_link(self.layout.registry_blob(digest), &shared).is_ok();
        let file = if is_shared { &shared } else { file };
        let mut state = self.state();
        fs::rename(file, &path).map_err(|error| ImageError::io("create", &path, error))?;
        state.blobs.insert(digest.clone());
        Ok(())
    }

    /// Moves a verified layer into the store. Its blob must already be stored, and `staging` must
    /// contain only `fs`.
    pub(crate) fn commit_layer(
        &self,
        unpacked: &Unpacked,
        staging: &Staging,
    ) -> Result<(), ImageError> {
        let diff_id = unpacked.diff_id.clone();
        let size = unpacked.content;
        let blob = LayerBlob::from(unpacked);
        let path = staging.path().join("layer.json");
        let description =
            Description { diff_id: diff_id.clone(), size, blob: blob.clone(), is_built: false };
        let bytes = serde_json::to_vec(&description).unwrap_or_default();
        fs::write(&path, bytes).map_err(|error| ImageError::io("write", &path, error))?;

        let mut state = self.state();
        let State { layers, blobs, .. } = &mut *state;
        if let Some(known) = layers.get_mut(&diff_id) {
            // Keep the existing files, which may be mounted, and only attach the missing blob.
            if !blobs.contains(&known.blob.digest) {
                let target = self.layout.layer(known.number).join("layer.json");
                fs::rename(&path, &target).map_err(|e| ImageError::io("replace", &target, e))?;
                known.blob = blob;
                known.is_built = false;
            }
            return Ok(());
        }

        let number = self.number();
        let target = self.layout.layer(number);
        fs::rename(staging.path(), &target).map_err(|e| ImageError::io("create", &target, e))?;
        layers.insert(
            diff_id,
            Layer { number, size, blob, is_built: false, is_damaged: false, retain_until: None },
        );
        Ok(())
    }

    /// Syncs the store's filesystem so that the index may refer to its content. This can block for
    /// a long time.
    pub(crate) fn sync(&self) -> Result<(), ImageError> {
        let root = self.layout.root();
        File::open(root)
            .and_then(|root| Ok(rustix::fs::syncfs(root)?))
            .map_err(|error| ImageError::io("sync", root, error))
    }

    /// Returns the total bytes of layers collected since startup.
    pub(crate) fn collected(&self) -> u64 {
        self.state().collected
    }

    /// Removes the blobs and layers that no image, snapshot or lease refers to.
    pub(crate) fn collect(&self, index: &Index) {
        let mut state = self.state();
        let state = &mut *state;
        let mut needed: BTreeSet<&Digest> = state.pins.keys().collect();
        for (id, record) in &index.images {
            needed.insert(id);
            needed.extend(&record.documents);
            needed.extend(&record.layers);
            needed.extend(record.signatures.values());
        }
        needed.extend(state.snapshots.values().flat_map(|snapshot| &snapshot.parents.layers));
        let spared = retained_layers::select_retained(&mut state.layers, &state.blobs, &needed);
        needed.extend(&spared);

        // Returns whether the path was removed.
        let discard = |path: &Path| match self.deleter.discard(path) {
            Ok(()) => true,
            Err(error) => {
                tracing::warn!(%error, "cannot remove unreferenced content");
                false
            }
        };

        let State { layers, blobs, collected, .. } = state;
        // A locally built layer temporarily has two digests for one directory.
        let is_needed = |(diff_id, _): &(&Digest, &Layer)| needed.contains(diff_id);
        let mut handled_dirs: BTreeSet<u64> =
            layers.iter().filter(is_needed).map(|(_, layer)| layer.number).collect();
        layers.retain(|diff_id, layer| {
            if needed.contains(diff_id) {
                return true;
            }
            if !handled_dirs.insert(layer.number) {
                // The directory is kept or removed under its other digest.
                return false;
            }

            let is_removed = discard(&self.layout.layer(layer.number));
            if is_removed {
                *collected += layer.disk_usage(blobs);
            }
            !is_removed
        });

        needed.extend(layers.values().map(|layer| &layer.blob.digest));
        blobs.retain(|digest| needed.contains(digest) || !discard(&self.layout.blob(digest)));
    }
}

impl Layer {
    /// Returns whether this is a locally built layer that has not been hashed yet.
    fn is_unhashed(&self) -> bool {
        self.is_built && self.blob.size == 0
    }

    pub(super) fn disk_usage(&self, blobs: &BTreeSet<Digest>) -> u64 {
        self.size + if blobs.contains(&self.blob.digest) { self.blob.size } else { 0 }
    }
}

/// Sets a file's timestamps to the current time.
pub(crate) fn use_now(path: &Path) -> io::Result<()> {
    let now = Timespec { tv_sec: 0, tv_nsec: UTIME_NOW };
    let times = Timestamps { last_access: now, last_modification: now };
    Ok(utimensat(CWD, path, &times, AtFlags::empty())?)
}

/// Loads a layer's metadata. Returns `None` if the layer is incomplete or corrupt.
fn load_layer(layout: &Layout, number: u64) -> Result<Option<(Digest, Layer)>, ImageError> {
    let path = layout.layer(number).join("layer.json");
    let files = layout.layer_files(number);
    let loaded = fs::read(&path).and_then(|bytes| Ok((bytes, fs::symlink_metadata(&files)?)));
    let (bytes, files) = match loaded {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
        found => found.map_err(|error| ImageError::io("read", &path, error))?,
    };
    let described: Option<Description> = serde_json::from_slice(&bytes).ok();
    let described = described.filter(|_| files.is_dir());
    Ok(described.map(|Description { diff_id, size, blob, is_built }| {
        let retain_until = retained_layers::load_deadline(&layout.layer(number));
        (diff_id, Layer { number, size, blob, is_built, is_damaged: false, retain_until })
    }))
}

/// The result of [`scan_layers`].
struct LayerScan {
    /// The diff IDs of the readable layers, by number.
    diff_ids: BTreeMap<u64, Digest>,
    /// The numbers of the damaged layers.
    damaged: Vec<u64>,
    /// The next unused number.
    next: u64,
}

/// Adds the layers on disk to `state`. Discards stray files, and duplicate or unhashed layers whose
/// numbers are not `referenced` by a snapshot.
fn scan_layers(
    layout: &Layout,
    deleter: &BackgroundDeleter,
    referenced: &BTreeSet<u64>,
    state: &mut State,
) -> Result<LayerScan, ImageError> {
    // Never reuse a layer number that a snapshot still refers to.
    let mut next = referenced.last().map_or(1, |last| last.saturating_add(1));
    let mut diff_ids = BTreeMap::new();
    let mut damaged = Vec::new();

    for name in names(&layout.layers())? {
        let path = layout.layers().join(&name);
        let number = u64::from_str_radix(&name, 16).ok();
        let Some(number) = number.filter(|number| layout.layer(*number) == path) else {
            deleter.discard(&path)?;
            continue;
        };
        next = next.max(number.saturating_add(1));

        let Some((diff_id, layer)) = load_layer(layout, number)? else {
            damaged.push(number);
            continue;
        };
        let is_redundant = state.layers.contains_key(&diff_id) || layer.is_unhashed();
        if is_redundant && !referenced.contains(&number) {
            deleter.discard(&path)?;
        } else {
            diff_ids.insert(number, diff_id.clone());
            state.layers.entry(diff_id).or_insert(layer);
        }
    }
    Ok(LayerScan { diff_ids, damaged, next })
}

/// Adds the blobs on disk to `state`, which must already contain the layers.
fn scan_blobs(
    layout: &Layout,
    deleter: &BackgroundDeleter,
    state: &mut State,
) -> Result<(), ImageError> {
    for algorithm in ["sha256", "sha512"] {
        let dir = layout.blobs().join(algorithm);
        for name in names(&dir)? {
            match format!("{algorithm}:{name}").parse() {
                Ok(digest) => {
                    state.blobs.insert(digest);
                }
                Err(_) => deleter.discard(&dir.join(name))?,
            }
        }
    }

    // Discard the blobs packed for peers (see `built_layers`), which a power failure may have
    // truncated.
    for (diff_id, _) in state.layers.iter().filter(|(_, layer)| layer.is_built) {
        if state.blobs.remove(diff_id) {
            deleter.discard(&layout.blob(diff_id))?;
        }
    }
    Ok(())
}
