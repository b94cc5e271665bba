//! Layers built on this node.
//!
//! The next build step needs a layer immediately, but its digest only at the end. The files are
//! therefore stored under a temporary ID ([`Inner::adopt_layer`]) and hashed in the background
//! ([`Inner::hash_layer`]). A commit needs the digest at once ([`Inner::store_files`]).
//!
//! No blob is stored at first. Packing is deterministic, so the archive is regenerated and verified
//! on demand ([`Inner::open_layer`]). A push stores the compressed blob
//! ([`Inner::compress_layer`]). Uncompressed blobs requested by peers are cached
//! ([`Inner::store_uncompressed`]) until disk space is low ([`Content::evict_packed_blobs`]).

use std::cell::Cell;
use std::fs::{self, File};
use std::io::{self, BufWriter, Seek, Write};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{SystemTime, UNIX_EPOCH};

use flate2::write::GzEncoder;
use shoal_files::{atomic, kind};

use super::content::{Content, Description, Layer, LayerBlob, State};
use super::ingest::{IngestError, receive_file};
use super::{Inner, Lease};
use crate::error::{ImageError, is_full};
use crate::layer::{Compression, Expected, FreeSpaceGuard, PackError, PackLimit, pack_trusted};
use crate::oci::digest::{Algorithm, Digest, Hasher};
use crate::progress::Counter;

/// Buffer size in bytes for hashing and writing an archive.
const BUFFER_SIZE: usize = 256 << 10;

impl Inner {
    /// Moves the directory `files` into the store as a layer and returns its temporary ID and a
    /// lease. It must be on the store's filesystem, and no process may still be able to write to
    /// it, even through an open descriptor.
    pub(crate) fn adopt_layer(
        self: &Arc<Self>,
        files: &Path,
    ) -> Result<(Digest, Lease), ImageError> {
        let number = self.content.number();
        let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
        let temporary_id = Digest::of(format!("layer {number:x} of {}", now.as_nanos()).as_bytes());
        let lease = Lease::new(self, vec![temporary_id.clone()]);
        let unhashed = built_layer(number, &temporary_id, 0, 0);
        self.content.adopt_files(&temporary_id, unhashed, files)?;
        Ok((temporary_id, lease))
    }

    /// Computes a layer's diff ID and registers the layer under it, unless an identical layer
    /// exists.
    ///
    /// # Errors
    ///
    /// Fails on I/O errors, if `should_continue` returns false, or if a file is larger than the
    /// disk.
    pub(crate) fn hash_layer(
        self: &Arc<Self>,
        temporary_id: &Digest,
        should_continue: impl Fn() -> bool,
    ) -> Result<(Digest, Lease), ImageError> {
        let root = self.content.layer_files(temporary_id);
        let root =
            root.ok_or_else(|| ImageError::ContentMissing { content: temporary_id.clone() })?;
        let HashedFiles { diff_id, size, length } = hash_files(&root, should_continue)?;
        let lease = Lease::new(self, vec![diff_id.clone()]);
        self.content.name_layer(temporary_id, &diff_id, size, length)?;
        Ok((diff_id, lease))
    }

    /// Hashes the directory `files` and moves it into the store, unless an identical layer exists.
    /// Returns the diff ID and a lease. The requirements of [`Self::adopt_layer`] and the errors of
    /// [`Self::hash_layer`] apply.
    pub(crate) fn store_files(
        self: &Arc<Self>,
        files: &Path,
        should_continue: impl Fn() -> bool,
    ) -> Result<(Digest, Lease), ImageError> {
        let HashedFiles { diff_id, size, length } = hash_files(files, should_continue)?;
        let lease = Lease::new(self, vec![diff_id.clone()]);

        if self.content.layer_files(&diff_id).is_none() {
            let layer = built_layer(self.content.number(), &diff_id, size, length);
            self.content.adopt_files(&diff_id, layer, files)?;
        } else if self.content.needs_layer(&diff_id) {
            self.repair_from(files)?;
        }
        Ok((diff_id, lease))
    }

    /// Repairs a leased layer from an intact copy of its files, as loading its archive would.
    fn repair_from(&self, files: &Path) -> Result<(), ImageError> {
        let staging = self.content.staging()?;
        let path = staging.path().join("archive");
        let output = GuardedFile::new(&path).map_err(|e| ImageError::io("write", &path, e))?;
        pack_trusted(files, BufWriter::with_capacity(BUFFER_SIZE, output), |_| ())?;

        match receive_file(&self.content, &path, Expected::default()) {
            Ok(staged) => staged.commit(&self.content).map(drop),
            Err(IngestError::Content(source)) => Err(ImageError::Commit { source }),
            Err(IngestError::Other(error)) => Err(error),
        }
    }

    /// Opens the layer's archive described by `blob`, packing it if necessary.
    pub(crate) fn open_layer(
        &self,
        diff_id: &Digest,
        blob: &LayerBlob,
    ) -> Result<File, ImageError> {
        if self.content.has_blob(&blob.digest) {
            let path = self.content.layout().blob(&blob.digest);
            match File::open(&path) {
                // The cached blob was just evicted (see `evict_packed_blobs`).
                Err(error)
                    if error.kind() == io::ErrorKind::NotFound && blob.digest == *diff_id => {}
                opened => return opened.map_err(|error| ImageError::io("read", &path, error)),
            }
        }
        let staging = self.content.staging()?;
        let path = staging.path().join("archive");
        let output = GuardedFile::new(&path).map_err(|e| ImageError::io("write", &path, e))?;
        // The file stays readable after the staging directory is removed.
        self.pack_plain(diff_id, output, &path)
    }

    /// Stores the uncompressed blob of a locally built layer. Returns false if there is no such
    /// layer.
    pub(crate) fn store_uncompressed(&self, diff_id: &Digest) -> Result<bool, ImageError> {
        if !self.content.is_built_locally(diff_id) {
            return Ok(false);
        }
        let staging = self.content.staging()?;
        let path = staging.path().join("archive");
        let output = GuardedFile::new(&path).map_err(|e| ImageError::io("write", &path, e))?;

        let _inflight = self.content.inflight().begin(diff_id);
        self.content.inflight().set_file(diff_id, &output.file);
        self.pack_plain(diff_id, output, &path)?;
        self.content.commit_blob(diff_id, &path)?;
        Ok(true)
    }

    /// Packs a locally built layer into `output`, a new file at `path`. Verifies its digest and
    /// rewinds it.
    fn pack_plain(
        &self,
        diff_id: &Digest,
        output: GuardedFile,
        path: &Path,
    ) -> Result<File, ImageError> {
        let io = |error| ImageError::io("write", path, error);
        let (packed, root) = self.pack_built(diff_id, output)?;
        let (actual, _, GuardedFile { mut file, .. }) = finish(packed).map_err(io)?;
        if actual != *diff_id {
            tracing::error!(path = %root.display(), "layer files no longer match their digest");
            return Err(ImageError::ContentMissing { content: diff_id.clone() });
        }
        file.rewind().map_err(io)?;
        Ok(file)
    }

    /// Returns the uncompressed size of a layer that must be compressed before it is pushed, or
    /// `None` if it is ready.
    pub(crate) fn uncompressed(&self, diff_id: &Digest) -> Option<u64> {
        let blob =
            self.content.layer_blob(diff_id).filter(|_| self.content.is_built_locally(diff_id))?;
        match blob.compression {
            Compression::None => Some(blob.size),
            _ if self.content.has_blob(&blob.digest) => None,
            // The compressed blob is missing.
            _ => self.content.layer_size(diff_id),
        }
    }

    /// Compresses a locally built layer and stores the blob, if not done already. Reports progress
    /// to `packed`.
    pub(crate) fn compress_layer(
        &self,
        diff_id: &Digest,
        packed: &Counter,
    ) -> Result<(), ImageError> {
        if self.uncompressed(diff_id).is_none() {
            return Ok(());
        }
        let staging = self.content.staging()?;
        let path = staging.path().join("archive");
        let (blob, file) = self.write_compressed(diff_id, &path, packed)?;
        // The blob must be durable before `layer.json` refers to it.
        file.sync_data().map_err(|error| ImageError::io("write", &path, error))?;
        self.content.commit_archive(diff_id, blob, &path)
    }

    /// Writes a layer that was built locally or is stored uncompressed to a new gzip file.
    pub(crate) fn write_compressed(
        &self,
        diff_id: &Digest,
        path: &Path,
        packed: &Counter,
    ) -> Result<(LayerBlob, File), ImageError> {
        let io = |error| ImageError::io("write", path, error);
        let missing = || ImageError::ContentMissing { content: diff_id.clone() };
        let file = hashing_writer(GuardedFile::new(path).map_err(io)?);
        let encoder = GzEncoder::new(file, flate2::Compression::default());
        let output = Counted { output: encoder, counter: packed };
        let written = if self.content.is_built_locally(diff_id) {
            self.pack_built(diff_id, output)?.0
        } else {
            let blob = self.content.layer_blob(diff_id).ok_or_else(missing)?;
            let mut output = hashing_writer(output);
            io::copy(&mut self.open_layer(diff_id, &blob)?, &mut output).map_err(io)?;
            output
        };
        let (actual, _, Counted { output: encoder, .. }) = finish(written).map_err(io)?;
        let (digest, size, GuardedFile { file, .. }) =
            encoder.finish().and_then(finish).map_err(io)?;
        // Only SHA-256 is computed here, so a diff ID of another algorithm cannot be compared.
        if actual.algorithm() == diff_id.algorithm() && actual != *diff_id {
            return Err(missing());
        }
        Ok((LayerBlob { digest, size, compression: Compression::Gzip }, file))
    }

    /// Packs a locally built layer into `output`. Also returns the layer's directory.
    fn pack_built<W: Write>(
        &self,
        diff_id: &Digest,
        output: W,
    ) -> Result<(BufWriter<HashingWriter<W>>, PathBuf), ImageError> {
        let root = self.content.layer_files(diff_id);
        let root = root.ok_or_else(|| ImageError::ContentMissing { content: diff_id.clone() })?;
        match pack_trusted(&root, hashing_writer(output), |_| ()) {
            Ok(packed) => Ok((packed, root)),
            Err(PackError::Io { source, .. }) if is_full(&source) => {
                Err(ImageError::DiskFull { path: self.content.layout().root().to_owned() })
            }
            Err(error) => Err(error.into()),
        }
    }
}

impl Content {
    /// Returns whether the layer was built locally, so that its archive can be regenerated from its
    /// files.
    pub(crate) fn is_built_locally(&self, diff_id: &Digest) -> bool {
        self.state().layers.get(diff_id).is_some_and(|layer| layer.is_built)
    }

    /// Removes the regenerable blobs that were packed for peers. Returns the bytes freed.
    pub(crate) fn evict_packed_blobs(&self) -> u64 {
        let mut state = self.state();
        let State { layers, blobs, .. } = &mut *state;
        let mut freed = 0;
        for (diff_id, _) in layers.iter().filter(|(_, layer)| layer.is_built) {
            if !blobs.contains(diff_id) {
                continue;
            }
            let path = self.layout().blob(diff_id);
            let size = fs::metadata(&path).map_or(0, |found| found.len());
            match self.deleter().discard(&path) {
                Ok(()) => {
                    blobs.remove(diff_id);
                    freed += size;
                }
                Err(error) => tracing::warn!(%error, "cannot remove cached layer blob"),
            }
        }
        freed
    }

    /// Moves `files` into the store as `layer`, unless a layer is already registered as `name`.
    fn adopt_files(&self, name: &Digest, layer: Layer, files: &Path) -> Result<(), ImageError> {
        let staging = self.staging()?;
        let moved = fs::rename(files, staging.path().join("fs"));
        moved.map_err(|error| ImageError::io("move", files, error))?;
        write_description(staging.path(), name, &layer)?;
        let target = self.layout().layer(layer.number);
        let mut state = self.state();
        if state.layers.contains_key(name) {
            return Ok(());
        }
        fs::rename(staging.path(), &target).map_err(|e| ImageError::io("create", &target, e))?;
        state.layers.insert(name.clone(), layer);
        Ok(())
    }

    /// Registers the layer `name` under its diff ID. `length` is the archive size in bytes.
    fn name_layer(
        &self,
        name: &Digest,
        diff_id: &Digest,
        size: u64,
        length: u64,
    ) -> Result<(), ImageError> {
        let mut state = self.state();
        let number = state.layers.get(name).map(|layer| layer.number);
        let number = number.ok_or_else(|| ImageError::ContentMissing { content: name.clone() })?;
        if state.layers.contains_key(diff_id) {
            return Ok(());
        }
        let layer = built_layer(number, diff_id, size, length);
        write_description(&self.layout().layer(layer.number), diff_id, &layer)?;
        state.layers.insert(diff_id.clone(), layer);
        Ok(())
    }

    /// Makes the already synced archive `file` the layer's blob.
    fn commit_archive(
        &self,
        diff_id: &Digest,
        blob: LayerBlob,
        file: &Path,
    ) -> Result<(), ImageError> {
        let missing = || ImageError::ContentMissing { content: diff_id.clone() };
        let layer = self.state().layers.get(diff_id).cloned().ok_or_else(missing)?;
        let layer = Layer { blob: blob.clone(), ..layer };
        // Sync before renaming: images depend on this file, and some filesystems persist a rename
        // before the data.
        let new = file.with_extension("json");
        let written = File::create(&new).and_then(|mut output| {
            output.write_all(&description(diff_id, &layer))?;
            output.sync_data()
        });
        written.map_err(|error| ImageError::io("write", &new, error))?;
        let mut state = self.state();
        let State { layers, blobs, .. } = &mut *state;
        let layer = layers.get_mut(diff_id).ok_or_else(missing)?;
        let target = self.layout().blob(&blob.digest);
        fs::rename(file, &target).map_err(|error| ImageError::io("create", &target, error))?;
        blobs.insert(blob.digest.clone());
        let target = self.layout().layer(layer.number).join("layer.json");
        fs::rename(&new, &target).map_err(|error| ImageError::io("replace", &target, error))?;
        layer.blob = blob;
        Ok(())
    }
}

/// The digest and sizes of a directory that is packed as a layer.
pub(super) struct HashedFiles {
    pub(super) diff_id: Digest,
    /// The total file size in bytes.
    size: u64,
    /// The archive size in bytes.
    length: u64,
}

/// Hashes the archive of a directory that no other process can modify, without writing it.
pub(super) fn hash_files(
    root: &Path,
    should_continue: impl Fn() -> bool,
) -> Result<HashedFiles, ImageError> {
    let limit = PackLimit::new(root, should_continue).map_err(PackError::at(Path::new("/")))?;
    let size = Cell::new(0);
    let visit_file = |found: &mut rustix::fs::Stat| {
        limit.check_file(found);
        if kind(found) == rustix::fs::FileType::RegularFile {
            size.set(size.get() + u64::try_from(found.st_size).unwrap_or(0));
        }
    };
    let packed = pack_trusted(root, hashing_writer(limit.wrap(io::sink())), visit_file)?;
    let (diff_id, length, _) = finish(packed).map_err(|e| ImageError::io("read", root, e))?;
    Ok(HashedFiles { diff_id, size: size.get(), length })
}

/// Describes a layer that has no blob. `length` is the archive size in bytes.
fn built_layer(number: u64, diff_id: &Digest, size: u64, length: u64) -> Layer {
    let blob = LayerBlob { digest: diff_id.clone(), size: length, compression: Compression::None };
    Layer { number, size, blob, is_built: true, is_damaged: false, retain_until: None }
}

/// Serializes a layer's `layer.json`.
fn description(diff_id: &Digest, layer: &Layer) -> Vec<u8> {
    let Layer { size, blob, is_built, .. } = layer.clone();
    let description = Description { diff_id: diff_id.clone(), size, blob, is_built };
    serde_json::to_vec(&description).unwrap_or_default()
}

/// Writes `layer.json` without syncing. Only for layers that no image refers to yet.
fn write_description(dir: &Path, diff_id: &Digest, layer: &Layer) -> Result<(), ImageError> {
    let target = dir.join("layer.json");
    let written = atomic::replace_unsynced(&target, description(diff_id, layer));
    written.map_err(|error| ImageError::io("write", &target, error))
}

/// A writer that hashes and counts the bytes written.
struct HashingWriter<W> {
    hasher: Hasher,
    count: u64,
    output: W,
}

fn hashing_writer<W: Write>(output: W) -> BufWriter<HashingWriter<W>> {
    let sum = HashingWriter { hasher: Hasher::new(Algorithm::Sha256), count: 0, output };
    BufWriter::with_capacity(BUFFER_SIZE, sum)
}

/// Flushes the writer and returns the digest, the length and the inner writer.
fn finish<W: Write>(summed: BufWriter<HashingWriter<W>>) -> io::Result<(Digest, u64, W)> {
    let HashingWriter { hasher, count, output } =
        summed.into_inner().map_err(|error| error.into_error())?;
    Ok((hasher.finish(), count, output))
}

impl<W: Write> Write for HashingWriter<W> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let length = self.output.write(bytes)?;
        self.hasher.update(&bytes[..length]);
        self.count += length as u64;
        Ok(length)
    }

    fn flush(&mut self) -> io::Result<()> {
        self.output.flush()
    }
}

/// A writer that reports its progress to a counter.
struct Counted<'a, W> {
    output: W,
    counter: &'a Counter,
}

impl<W: Write> Write for Counted<'_, W> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let length = self.output.write(bytes)?;
        self.counter.add(length as u64);
        Ok(length)
    }

    fn flush(&mut self) -> io::Result<()> {
        self.output.flush()
    }
}

/// A new file whose writes respect the free space reserve.
struct GuardedFile {
    file: File,
    space: FreeSpaceGuard,
}

impl GuardedFile {
    fn new(path: &Path) -> io::Result<Self> {
        let mut options = File::options();
        let file = options.read(true).write(true).create_new(true).open(path)?;
        Ok(Self { file, space: FreeSpaceGuard::new() })
    }
}

impl Write for GuardedFile {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.space.charge(&self.file, bytes.len() as u64)?;
        self.file.write(bytes)
    }

    fn flush(&mut self) -> io::Result<()> {
        self.file.flush()
    }
}
