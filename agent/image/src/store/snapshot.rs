//! Snapshots: writable overlay layers, usually on top of an image.
//!
//! A snapshot's parents are stored in two symlinks: `image` (an image ID or `build`) and `layers`
//! (layer numbers, topmost first). Symlink targets are metadata, so they are persisted together
//! with the directory.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, DirBuilder};
use std::io;
use std::os::unix::fs::{DirBuilderExt, MetadataExt, PermissionsExt, chown, symlink};
use std::path::{Path, PathBuf};

use super::background_delete::BackgroundDeleter;
use super::content::Content;
use super::layout::{Layout, names};
use crate::error::ImageError;
use crate::oci::digest::Digest;
use crate::oci::image::Image;

/// Maximum length of a snapshot ID. The path must fit in the overlay mount options.
const MAX_ID: usize = 128;

/// The `image` link target of build snapshots, which are discarded when the agent restarts.
const BUILD: &str = "build";

/// The marker file created by [`Snapshot::set_initialized`].
const INITIALIZED: &str = "initialized";

/// The directories of one overlay mount.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Snapshot {
    /// The lower directories, topmost first. Never empty.
    pub lower: Vec<PathBuf>,
    /// The upper directory, which receives the container's writes.
    pub upper: PathBuf,
    /// The overlayfs work directory, on the same filesystem as `upper`.
    pub work: PathBuf,
    /// Whether writes may be lost in a host crash. True for build steps, which are never resumed.
    pub is_volatile: bool,
}

impl Snapshot {
    /// Records that the container's one-time setup is complete. The marker survives agent restarts
    /// and renames.
    ///
    /// # Errors
    ///
    /// Fails if the marker file cannot be created.
    pub fn set_initialized(&self) -> Result<(), ImageError> {
        let mark = self.upper.with_file_name(INITIALIZED);
        fs::write(&mark, "").map_err(|error| ImageError::io("create", &mark, error))
    }

    /// Returns whether [`Self::set_initialized`] has been called.
    #[must_use]
    pub fn is_initialized(&self) -> bool {
        self.upper.with_file_name(INITIALIZED).exists()
    }
}

/// The image and layers that a snapshot is based on.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Parents {
    /// Diff ids, lowest first.
    pub layers: Vec<Digest>,
    /// The image that the layers belong to, which counts as in use. `None` for build steps.
    pub image: Option<Digest>,
}

impl From<&Image> for Parents {
    fn from(image: &Image) -> Self {
        Self { layers: image.layers.clone(), image: Some(image.id.clone()) }
    }
}

/// The in-memory record of a snapshot.
#[derive(Debug, Clone)]
pub(super) struct SnapshotRecord {
    /// The parents, excluding any missing layers.
    pub(super) parents: Parents,
    /// The layer numbers, topmost first.
    numbers: Vec<u64>,
    /// Whether all parent layers exist.
    pub(super) is_complete: bool,
}

/// The parsed targets of a snapshot's symlinks.
pub(super) struct Links {
    image: Option<Digest>,
    pub(super) numbers: Vec<u64>,
}

impl SnapshotRecord {
    /// Creates a record from a snapshot's symlinks. `diff_ids` maps layer numbers to diff IDs.
    pub(super) fn from_links(links: Links, diff_ids: &BTreeMap<u64, Digest>) -> Self {
        let Links { image, numbers } = links;
        let layers = numbers.iter().rev().filter_map(|number| diff_ids.get(number).cloned());
        let layers: Vec<Digest> = layers.collect();
        let is_complete = layers.len() == numbers.len();
        Self { parents: Parents { layers, image }, numbers, is_complete }
    }
}

impl Content {
    /// Creates the snapshot `id`, or returns it if it exists with the same parents. A snapshot with
    /// missing layers is linked to the current layers of its image.
    pub(crate) fn prepare_snapshot(
        &self,
        id: &str,
        parents: &Parents,
    ) -> Result<Snapshot, ImageError> {
        if !is_id(id) {
            return Err(ImageError::SnapshotName(id.to_owned()));
        }

        // Hold the lock throughout so that no layer is collected while its number is recorded.
        let mut state = self.state();
        let known = state.snapshots.get(id);
        if let Some(record) = known {
            let is_same = match record.is_complete {
                true => record.parents == *parents,
                // An incomplete record lacks layers, so only the image can be compared.
                false => parents.image.is_some() && record.parents.image == parents.image,
            };
            if !is_same {
                return Err(ImageError::SnapshotConflict { id: id.to_owned() });
            }
            if record.is_complete {
                return Ok(snapshot_dirs(self.layout(), id, record));
            }
        }

        let is_broken = known.is_some();
        let number = |diff_id| match state.layers.get(diff_id) {
            Some(layer) => Ok(layer.number),
            None => {
                let content = parents.image.as_ref().unwrap_or(diff_id).clone();
                Err(ImageError::ContentMissing { content })
            }
        };
        let numbers = parents.layers.iter().rev().map(number).collect::<Result<Vec<_>, _>>()?;
        let record = SnapshotRecord { parents: parents.clone(), numbers, is_complete: true };
        let snapshot = snapshot_dirs(self.layout(), id, &record);

        if is_broken {
            // The image was pulled again, so its layers have new numbers.
            let dir = self.layout().snapshot(id);
            let linked = relink(&dir, &record.numbers);
            linked.map_err(|error| ImageError::io("change", &dir, error))?;
            state.snapshots.insert(id.to_owned(), record);
            return Ok(snapshot);
        }

        let staging = self.staging()?;
        let image = parents.image.as_ref();
        let created = create(staging.path(), &snapshot.lower[0], image, &record.numbers);
        created.map_err(|error| ImageError::io("create a snapshot in", staging.path(), error))?;
        let destination = self.layout().snapshot(id);
        fs::rename(staging.path(), &destination)
            .map_err(|e| ImageError::io("create", &destination, e))?;
        state.snapshots.insert(id.to_owned(), record);
        Ok(snapshot)
    }

    /// Returns whether a parent layer of the snapshot is missing.
    pub(crate) fn is_broken(&self, id: &str) -> bool {
        self.state().snapshots.get(id).is_some_and(|record| !record.is_complete)
    }

    /// Returns a snapshot's directories and parents.
    pub(crate) fn snapshot(&self, id: &str) -> Option<(Snapshot, Parents)> {
        let state = self.state();
        let record = state.snapshots.get(id)?;
        Some((snapshot_dirs(self.layout(), id, record), record.parents.clone()))
    }

    /// Renames a snapshot if it is based on `image` and `to` is unused.
    pub(crate) fn rename_snapshot(
        &self,
        from: &str,
        to: &str,
        image: &Digest,
    ) -> Result<bool, ImageError> {
        if !is_id(to) {
            return Err(ImageError::SnapshotName(to.to_owned()));
        }
        let mut state = self.state();
        let is_of_image = |record: &SnapshotRecord| record.parents.image.as_ref() == Some(image);
        if state.snapshots.contains_key(to) || !state.snapshots.get(from).is_some_and(is_of_image) {
            return Ok(false);
        }
        let (old, new) = (self.layout().snapshot(from), self.layout().snapshot(to));
        fs::rename(&old, &new).map_err(|error| ImageError::io("rename", &old, error))?;
        if let Some(record) = state.snapshots.remove(from) {
            state.snapshots.insert(to.to_owned(), record);
        }
        Ok(true)
    }

    pub(crate) fn remove_snapshot(&self, id: &str) -> Result<(), ImageError> {
        let mut state = self.state();
        if state.snapshots.contains_key(id) {
            self.deleter().discard(&self.layout().snapshot(id))?;
            state.snapshots.remove(id);
        }
        Ok(())
    }

    pub(crate) fn snapshots(&self) -> Vec<String> {
        self.state().snapshots.keys().cloned().collect()
    }

    pub(crate) fn snapshots_with_prefix(&self, prefix: &str) -> Vec<String> {
        let state = self.state();
        let from = state.snapshots.range(prefix.to_owned()..);
        from.map(|(id, _)| id).take_while(|id| id.starts_with(prefix)).cloned().collect()
    }

    /// Returns the IDs of the snapshots that are based on `image`.
    pub(crate) fn users(&self, image: &Digest) -> Vec<String> {
        let state = self.state();
        let based_on_image = state
            .snapshots
            .iter()
            .filter(|(_, record)| record.parents.image.as_ref() == Some(image));
        based_on_image.map(|(id, _)| id.clone()).collect()
    }
}

/// Reads the parents of all snapshots. Discards build snapshots and invalid directories that hold
/// no container data.
pub(super) fn read_all(
    layout: &Layout,
    deleter: &BackgroundDeleter,
) -> Result<BTreeMap<String, Links>, ImageError> {
    let mut snapshots = BTreeMap::new();
    for id in names(&layout.snapshots())? {
        let dir = layout.snapshot(&id);
        if fs::read_link(dir.join("image")).is_ok_and(|image| image.as_os_str() == BUILD) {
            deleter.discard(&dir)?;
            continue;
        }

        match read(&dir)? {
            Some(links) if is_id(&id) => drop(snapshots.insert(id, links)),
            // An invalid snapshot is kept if it has an upper directory, which may hold a
            // container's data.
            _ => match fs::symlink_metadata(dir.join("upper")) {
                Err(error) if error.kind() == io::ErrorKind::NotFound => deleter.discard(&dir)?,
                _ => {
                    tracing::error!(path = %dir.display(), "cannot determine the snapshot's parent layers")
                }
            },
        }
    }
    Ok(snapshots)
}

/// Reads a snapshot's symlinks. Returns `None` if `layers` is missing or invalid.
fn read(dir: &Path) -> Result<Option<Links>, ImageError> {
    let target = |name: &str| {
        let path = dir.join(name);
        match fs::read_link(&path) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
            Err(error) => Err(ImageError::io("read", &path, error)),
            Ok(target) => Ok(target.into_os_string().into_string().ok()),
        }
    };
    let image = target("image")?.and_then(|image| image.parse().ok());
    let text = target("layers")?;
    let numbers = text.and_then(|text| {
        let numbers = text.split('.').filter(|part| !part.is_empty());
        numbers.map(|part| u64::from_str_radix(part, 16).ok()).collect::<Option<_>>()
    });
    Ok(numbers.map(|numbers| Links { image, numbers }))
}

fn snapshot_dirs(layout: &Layout, id: &str, record: &SnapshotRecord) -> Snapshot {
    let dir = layout.snapshot(id);
    // Overlayfs rejects duplicate directories. The topmost occurrence is sufficient.
    let mut seen = BTreeSet::new();
    let distinct = record.numbers.iter().filter(|number| seen.insert(**number));
    let mut lower: Vec<_> = distinct.map(|number| layout.layer_files(*number)).collect();
    if lower.is_empty() {
        lower.push(layout.empty());
    }
    let is_volatile = record.parents.image.is_none();
    Snapshot { lower, upper: dir.join("upper"), work: dir.join("work"), is_volatile }
}

/// Creates a snapshot directory. `upper` gets the owner and mode of the image's root, because the
/// overlay root takes them from it.
fn create(dir: &Path, top: &Path, image: Option<&Digest>, numbers: &[u64]) -> io::Result<()> {
    DirBuilder::new().mode(0o700).create(dir.join("work"))?;
    let upper = dir.join("upper");
    DirBuilder::new().mode(0o755).create(&upper)?;
    let image_root = fs::metadata(top)?;
    chown(&upper, Some(image_root.uid()), Some(image_root.gid()))?;
    fs::set_permissions(&upper, fs::Permissions::from_mode(image_root.mode() & 0o7777))?;
    symlink(image.map_or(BUILD, Digest::as_str), dir.join("image"))?;
    symlink(as_target(numbers), dir.join("layers"))
}

/// Encodes layer numbers as a symlink target. The leading dot keeps it non-empty.
fn as_target(numbers: &[u64]) -> String {
    let numbers: Vec<String> = numbers.iter().map(|number| format!("{number:x}")).collect();
    format!(".{}", numbers.join("."))
}

/// Atomically replaces a snapshot's `layers` symlink.
fn relink(dir: &Path, numbers: &[u64]) -> io::Result<()> {
    let new = dir.join("layers.new");
    match fs::remove_file(&new) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
        _ => symlink(as_target(numbers), &new)?,
    }
    fs::rename(new, dir.join("layers"))
}

/// Returns whether `id` is a safe directory name. In particular it has no leading dot and no colon,
/// which separates paths in overlay options.
fn is_id(id: &str) -> bool {
    id.len() <= MAX_ID
        && id.bytes().next().is_some_and(|b| b.is_ascii_alphanumeric())
        && id.bytes().all(|b| b.is_ascii_alphanumeric() || matches!(b, b'.' | b'-' | b'_'))
}
