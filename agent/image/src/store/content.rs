//! Blobs and layers: what is on the disk, who needs it, and its removal.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, File};
use std::io::{self, Read, Write};
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant, SystemTime};

use rustix::fs::{AtFlags, CWD, Timespec, Timestamps, UTIME_NOW, utimensat};
use serde::{Deserialize, Serialize};

use super::background_delete::Janitor;
use super::index::{Index, Record};
use super::layout::{Layout, names};
use super::retained_layers;
use super::snapshot::{self, Holding};
use super::staging::Staging;
use crate::error::ImageError;
use crate::layer::{Compression, Unpacked};
use crate::oci::digest::Digest;
use crate::oci::manifest::MAX_DOCUMENT;
use crate::store::blob_reader::OpenBlob;
use crate::store::inflight_blobs::Arrivals;
use crate::task::blocking::aside;

const MINUTE: Duration = Duration::from_secs(60);

/// The store's files, and a picture of them in memory that only its own methods change.
pub(crate) struct Content {
    layout: Layout,
    janitor: Janitor,
    arrivals: Arrivals,
    /// The next number of a layer or of a folder in `tmp`; never used twice in a run.
    next: AtomicU64,
    state: Mutex<State>,
}

#[derive(Debug, Default)]
pub(super) struct State {
    /// By diff id.
    pub(super) layers: BTreeMap<Digest, Layer>,
    pub(super) blobs: BTreeSet<Digest>,
    /// How many pieces of work need a blob or a layer.
    pins: BTreeMap<Digest, usize>,
    /// By id.
    pub(super) snapshots: BTreeMap<String, Holding>,
    /// Bytes of all layers that have been collected since the start.
    collected: u64,
}

/// An unpacked layer, and the blob that holds its archive: they stay and go together, so that whatever
/// is here can also be passed on.
#[derive(Debug, Clone)]
pub(super) struct Layer {
    pub(super) number: u64,
    pub(super) size: u64,
    pub(super) blob: LayerBlob,
    /// Its files, packed, are its archive: there need be no blob of it (see `made`).
    pub(super) is_made: bool,
    /// Until then it stays though nothing needs it (see `waiting`).
    pub(super) waits: Option<Instant>,
}

/// A layer's archive as it is stored.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct LayerBlob {
    pub(crate) digest: Digest,
    pub(crate) size: u64,
    pub(crate) compression: Compression,
}

/// What `layer.json` says.
#[derive(Serialize, Deserialize)]
pub(super) struct Description {
    pub(super) diff_id: Digest,
    pub(super) size: u64,
    pub(super) blob: LayerBlob,
    pub(super) is_made: bool,
}

impl Content {
    /// Looks through the folders. What interrupted work has left goes to the trash, and nothing else: what can't be
    /// read may be all that a container has written.
    ///
    /// # Errors
    /// Something can't be read, or is damaged and needed.
    pub(crate) fn load(
        layout: Layout,
        janitor: Janitor,
        index: &Index,
    ) -> Result<Self, ImageError> {
        for name in names(&layout.tmp())? {
            janitor.discard(&layout.tmp().join(name))?;
        }
        let mut state = State::default();
        let links = snapshot::read_all(&layout, &janitor)?;
        let held: BTreeSet<u64> = links.values().flat_map(|one| &one.numbers).copied().collect();
        // A number is never another layer's while a snapshot names it.
        let mut next = held.last().map_or(1, |last| last.saturating_add(1));
        let (mut diff_ids, mut damaged) = (BTreeMap::new(), Vec::new());
        for name in names(&layout.layers())? {
            let path = layout.layers().join(&name);
            let number = u64::from_str_radix(&name, 16).ok();
            let Some(number) = number.filter(|number| layout.layer(*number) == path) else {
                janitor.discard(&path)?;
                continue;
            };
            next = next.max(number.saturating_add(1));
            match describe(&layout, number)? {
                None => damaged.push(number),
                Some((diff_id, layer))
                    if (state.layers.contains_key(&diff_id) || layer.is_unsettled())
                        && !held.contains(&number) =>
                {
                    janitor.discard(&path)?;
                }
                Some((diff_id, layer)) => {
                    diff_ids.insert(number, diff_id.clone());
                    state.layers.entry(diff_id).or_insert(layer);
                }
            }
        }
        for diff_id in index.images.values().flat_map(|image| &image.layers) {
            if let Some(layer) = state.layers.get_mut(diff_id) {
                layer.waits = None;
            }
        }
        let has_layers =
            |image: &Record| image.layers.iter().all(|one| state.layers.contains_key(one));
        let is_whole = index.images.values().all(has_layers);
        for number in damaged {
            let path = layout.layer(number);
            if held.contains(&number) || !is_whole {
                return Err(ImageError::Damaged { path });
            }
            // A power cut came before anything named it.
            janitor.discard(&path)?;
        }
        for algorithm in ["sha256", "sha512"] {
            let folder = layout.blobs().join(algorithm);
            for name in names(&folder)? {
                match format!("{algorithm}:{name}").parse() {
                    Ok(digest) => {
                        state.blobs.insert(digest);
                    }
                    Err(_) => janitor.discard(&folder.join(name))?,
                }
            }
        }
        // Copies for other nodes (see `made`), of which a power cut may have left a part.
        for (diff_id, _) in state.layers.iter().filter(|(_, layer)| layer.is_made) {
            if state.blobs.remove(diff_id) {
                janitor.discard(&layout.blob(diff_id))?;
            }
        }
        let holding = |(id, links): (String, snapshot::Links)| {
            let holding = Holding::of(links, &diff_ids);
            if !holding.is_whole {
                tracing::error!(snapshot = id, "a layer that it stands on is gone; its files stay");
            }
            (id, holding)
        };
        state.snapshots = links.into_iter().map(holding).collect();
        let (arrivals, next) = (Arrivals::default(), AtomicU64::new(next));
        Ok(Self { layout, janitor, arrivals, next, state: Mutex::new(state) })
    }

    pub(crate) fn layout(&self) -> &Layout {
        &self.layout
    }

    pub(crate) fn janitor(&self) -> &Janitor {
        &self.janitor
    }

    pub(crate) fn arrivals(&self) -> &Arrivals {
        &self.arrivals
    }

    pub(super) fn state(&self) -> MutexGuard<'_, State> {
        // Who has it may wait for the disk, as long as a container keeps that busy.
        let state = self.state.try_lock().ok().map_or_else(|| aside(|| self.state.lock()), Ok);
        state.unwrap_or_else(PoisonError::into_inner)
    }

    pub(super) fn number(&self) -> u64 {
        self.next.fetch_add(1, Ordering::Relaxed)
    }

    /// See [`Layout::workshops`].
    pub(crate) fn workshops(&self) -> PathBuf {
        self.layout.workshops()
    }

    /// A new folder for work under way.
    pub(crate) fn staging(&self) -> Result<Staging, ImageError> {
        let path = self.layout.tmp().join(format!("{:x}", self.number()));
        fs::DirBuilder::new()
            .mode(0o700)
            .create(&path)
            .map_err(|error| ImageError::io("create", &path, error))?;
        Ok(Staging::new(path, self.janitor.clone()))
    }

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

    /// How many pieces of work need it.
    pub(super) fn pins(&self, digest: &Digest) -> usize {
        self.state().pins.get(digest).copied().unwrap_or(0)
    }

    /// The layers that images and snapshots need.
    pub(super) fn needed(&self, index: &Index) -> BTreeSet<Digest> {
        let images = index.images.values().flat_map(|record| record.layers.iter().cloned());
        images.chain(self.used_layers()).collect()
    }

    /// The bytes that a layer's files hold; nothing when it is not here.
    pub(crate) fn layer_size(&self, diff_id: &Digest) -> Option<u64> {
        self.state().layers.get(diff_id).map(|layer| layer.size)
    }

    /// Remembers that an image is used now, to the minute: a write may wait for the disk, and a look does not.
    pub(crate) fn use_now(&self, image: &Digest) {
        let is_news = |used: SystemTime| !used.elapsed().is_ok_and(|age| age < MINUTE);
        if self.used(image).is_some_and(is_news) {
            // One that is gone needs no time any more.
            let _ = use_now(&self.layout.blob(image));
        }
    }

    /// When an image was used last; nothing when it is gone.
    pub(crate) fn used(&self, image: &Digest) -> Option<SystemTime> {
        fs::metadata(self.layout.blob(image)).and_then(|found| found.modified()).ok()
    }

    /// Where a layer's files are; nothing when it is not here.
    pub(crate) fn layer_files(&self, diff_id: &Digest) -> Option<PathBuf> {
        self.state().layers.get(diff_id).map(|layer| self.layout.layer_files(layer.number))
    }

    /// The layers that snapshots stand on.
    pub(crate) fn used_layers(&self) -> BTreeSet<Digest> {
        let state = self.state();
        state.snapshots.values().flat_map(|one| &one.parents.layers).cloned().collect()
    }

    /// The blob that holds a layer; nothing when one of both is not here. That of a layer which was made here may
    /// have to be made first: [`Inner::open_layer`](super::Inner::open_layer).
    pub(crate) fn layer_blob(&self, diff_id: &Digest) -> Option<LayerBlob> {
        let state = self.state();
        let layer = state.layers.get(diff_id)?;
        let is_here = layer.is_made || state.blobs.contains(&layer.blob.digest);
        is_here.then(|| layer.blob.clone())
    }

    /// Bytes that a layer takes of the disk, with its blob.
    pub(crate) fn layer_room(&self, diff_id: &Digest) -> u64 {
        let state = self.state();
        state.layers.get(diff_id).map_or(0, |layer| layer.room(&state.blobs))
    }

    /// Is everything here that containers of an image need? Compressed layers aren't.
    pub(crate) fn has_all(&self, id: &Digest, record: &Record) -> bool {
        let state = self.state();
        state.blobs.contains(id)
            && record.documents.iter().all(|document| state.blobs.contains(document))
            && record.layers.iter().all(|layer| state.layers.contains_key(layer))
    }

    /// Reads a document. What a manifest names as one may be a layer of another image.
    pub(crate) fn read_blob(&self, digest: &Digest) -> Result<Vec<u8>, ImageError> {
        let path = self.layout.blob(digest);
        let read = File::open(&path).and_then(|file| {
            let mut bytes = Vec::new();
            match file.take(MAX_DOCUMENT + 1).read_to_end(&mut bytes)? as u64 {
                0..=MAX_DOCUMENT => Ok(bytes),
                _ => Err(io::ErrorKind::FileTooLarge.into()),
            }
        });
        read.map_err(|error| ImageError::io("read", &path, error))
    }

    /// Nothing when it is not here.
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
            // It has gone in this moment.
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
            opened => opened.map(Some).map_err(|error| ImageError::io("open", &path, error)),
        }
    }

    pub(crate) fn has_blob(&self, digest: &Digest) -> bool {
        self.state().blobs.contains(digest)
    }

    /// Keeps a small blob whose digest the caller has checked, and pinned.
    pub(crate) fn write_blob(&self, digest: &Digest, bytes: &[u8]) -> Result<(), ImageError> {
        let staging = self.staging()?;
        let path = staging.path().join("blob");
        File::create_new(&path)
            .and_then(|mut file| file.write_all(bytes))
            .map_err(|error| ImageError::io("write", &path, error))?;
        self.keep_blob(digest, &path)
    }

    /// Takes in a checked blob's file.
    pub(crate) fn keep_blob(&self, digest: &Digest, file: &Path) -> Result<(), ImageError> {
        let path = self.layout.blob(digest);
        // What the cluster's registry has here as well takes its room once.
        let shared = file.with_extension("shared");
        let is_shared = fs::hard_link(self.layout.shelved(digest), &shared).is_ok();
        let file = if is_shared { &shared } else { file };
        let mut state = self.state();
        fs::rename(file, &path).map_err(|error| ImageError::io("create", &path, error))?;
        state.blobs.insert(digest.clone());
        Ok(())
    }

    /// Takes in a checked layer, whose blob is here: a staging folder that holds nothing but `fs`.
    pub(crate) fn keep_layer(
        &self,
        unpacked: &Unpacked,
        staging: &Staging,
    ) -> Result<(), ImageError> {
        let (diff_id, size) = (unpacked.diff_id.clone(), unpacked.content);
        let blob = LayerBlob {
            digest: unpacked.blob.clone(),
            size: unpacked.blob_size,
            compression: unpacked.compression,
        };
        let path = staging.path().join("layer.json");
        let description =
            Description { diff_id: diff_id.clone(), size, blob: blob.clone(), is_made: false };
        let bytes = serde_json::to_vec(&description).unwrap_or_default();
        fs::write(&path, bytes).map_err(|error| ImageError::io("write", &path, error))?;
        let mut state = self.state();
        let State { layers, blobs, .. } = &mut *state;
        if let Some(known) = layers.get_mut(&diff_id) {
            // Whoever has it mounted goes on with the same files; only its archive was lost, or never kept.
            if !blobs.contains(&known.blob.digest) {
                let place = self.layout.layer(known.number).join("layer.json");
                fs::rename(&path, &place).map_err(|e| ImageError::io("replace", &place, e))?;
                (known.blob, known.is_made) = (blob, false);
            }
            return Ok(());
        }
        let number = self.number();
        let place = self.layout.layer(number);
        fs::rename(staging.path(), &place).map_err(|e| ImageError::io("create", &place, e))?;
        layers.insert(diff_id, Layer { number, size, blob, is_made: false, waits: None });
        Ok(())
    }

    /// Writes everything to the disk, so that an index may name it. Blocks for as long as it takes.
    pub(crate) fn sync(&self) -> Result<(), ImageError> {
        let root = self.layout.root();
        File::open(root)
            .and_then(|root| Ok(rustix::fs::syncfs(root)?))
            .map_err(|error| ImageError::io("sync", root, error))
    }

    /// Bytes of all layers that have been collected since the start.
    pub(crate) fn collected(&self) -> u64 {
        self.state().collected
    }

    /// Removes the blobs and layers that the index, the snapshots and the pins don't need.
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
        needed.extend(state.snapshots.values().flat_map(|one| &one.parents.layers));
        let spared = retained_layers::spared(&mut state.layers, &state.blobs, &needed);
        needed.extend(&spared);
        let discard = |path: &Path| match self.janitor.discard(path) {
            Ok(()) => false,
            Err(error) => {
                tracing::warn!(%error, "unneeded content stays");
                true
            }
        };
        let State { layers, blobs, collected, .. } = state;
        // One that was made here goes by two names for a while.
        let is_needed = |(diff_id, _): &(&Digest, &Layer)| needed.contains(diff_id);
        let mut done: BTreeSet<u64> =
            layers.iter().filter(is_needed).map(|(_, layer)| layer.number).collect();
        layers.retain(|diff_id, layer| {
            if needed.contains(diff_id) || !done.insert(layer.number) {
                return needed.contains(diff_id);
            }
            let stays = discard(&self.layout.layer(layer.number));
            *collected += if stays { 0 } else { layer.room(blobs) };
            stays
        });
        needed.extend(layers.values().map(|layer| &layer.blob.digest));
        blobs.retain(|digest| needed.contains(digest) || discard(&self.layout.blob(digest)));
    }
}

impl Layer {
    /// Its archive's length is not known yet: a build has not come to it.
    fn is_unsettled(&self) -> bool {
        self.is_made && self.blob.size == 0
    }

    pub(super) fn room(&self, blobs: &BTreeSet<Digest>) -> u64 {
        self.size + if blobs.contains(&self.blob.digest) { self.blob.size } else { 0 }
    }
}

/// Remembers that a file is used now, as its time.
pub(crate) fn use_now(path: &Path) -> io::Result<()> {
    let now = Timespec { tv_sec: 0, tv_nsec: UTIME_NOW };
    let times = Timestamps { last_access: now, last_modification: now };
    Ok(utimensat(CWD, path, &times, AtFlags::empty())?)
}

/// None for one that is not whole.
fn describe(layout: &Layout, number: u64) -> Result<Option<(Digest, Layer)>, ImageError> {
    let path = layout.layer(number).join("layer.json");
    let files = layout.layer_files(number);
    let look = fs::read(&path).and_then(|bytes| Ok((bytes, fs::symlink_metadata(&files)?)));
    let (bytes, files) = match look {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
        found => found.map_err(|error| ImageError::io("read", &path, error))?,
    };
    let described: Option<Description> = serde_json::from_slice(&bytes).ok();
    let described = described.filter(|_| files.is_dir());
    Ok(described.map(|Description { diff_id, size, blob, is_made }| {
        let waits = retained_layers::left_over(&layout.layer(number));
        (diff_id, Layer { number, size, blob, is_made, waits })
    }))
}
