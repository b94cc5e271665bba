//! Layers that are made here, by the steps of builds.
//!
//! The next step stands on a layer at once, and its digest is needed only at the end. So its files are moved in and
//! have a name that says nothing of them ([`Inner::take_layer`]); they are packed in the background, to nowhere, for
//! the digest ([`Inner::settle_layer`]).
//!
//! That the archive of whatever is here can be had holds all the same, without a second copy on the disk: the same files
//! give the same bytes, so that they are packed once more for who wants them ([`Inner::open_layer`]), and checked
//! against the digest. Registries get them compressed, and then the blob is kept ([`Inner::compress_layer`]). What other
//! nodes ask for by its digest is kept as well ([`Inner::keep_plain`]), until there is no room ([`Content::drop_copies`]).

use std::cell::Cell;
use std::fs::{self, File};
use std::io::{self, BufWriter, Seek, Write};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{SystemTime, UNIX_EPOCH};

use flate2::write::GzEncoder;
use shoal_files::{atomic, kind};

use super::content::{Content, Description, Layer, LayerBlob, State};
use super::{Inner, Lease};
use crate::error::{ImageError, is_full};
use crate::layer::{Bound, Compression, PackError, Room, pack_own};
use crate::oci::digest::{Algorithm, Digest, Hasher};
use crate::progress::Counter;

/// Bytes of an archive that are hashed and written at once.
const PIECE: usize = 256 << 10;

impl Inner {
    /// Makes files a layer, which the lease keeps. The folder is moved away: it must be on the store's disk, and
    /// nobody may be able to write to it any more, also not by what he has open.
    pub(crate) fn take_layer(
        self: &Arc<Self>,
        files: &Path,
    ) -> Result<(Digest, Lease), ImageError> {
        let number = self.content.number();
        let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
        let name = Digest::of(format!("layer {number:x} of {}", now.as_nanos()).as_bytes());
        let lease = Lease::new(self, vec![name.clone()]);
        self.content.take_files(number, &name, files)?;
        Ok((name, lease))
    }

    /// Finds a layer's digest. From then on it is known by that as well, unless an equal one was here.
    ///
    /// # Errors
    /// Also when `is_wanted` says that nobody waits for it any more, or when a file is larger than the disk.
    pub(crate) fn settle_layer(
        self: &Arc<Self>,
        name: &Digest,
        is_wanted: impl Fn() -> bool,
    ) -> Result<(Digest, Lease), ImageError> {
        let root = self.content.layer_files(name);
        let root = root.ok_or_else(|| ImageError::ContentGone { content: name.clone() })?;
        let bound = Bound::of(&root, is_wanted);
        let bound = bound.map_err(|error| ImageError::io("read", &root, error))?;
        let size = Cell::new(0);
        let add = |found: &mut rustix::fs::Stat| {
            bound.see(found);
            if kind(found) == rustix::fs::FileType::RegularFile {
                size.set(size.get() + u64::try_from(found.st_size).unwrap_or(0));
            }
        };
        let packed = pack_own(&root, summed(bound.around(io::sink())), add)?;
        let (diff_id, length, _) = finish(packed).map_err(|e| ImageError::io("read", &root, e))?;
        let lease = Lease::new(self, vec![diff_id.clone()]);
        self.content.name_layer(name, &diff_id, size.get(), length)?;
        Ok((diff_id, lease))
    }

    /// A layer's archive as `blob` says it is, to be read from its beginning.
    pub(crate) fn open_layer(
        &self,
        diff_id: &Digest,
        blob: &LayerBlob,
    ) -> Result<File, ImageError> {
        if self.content.has_blob(&blob.digest) {
            let path = self.content.layout().blob(&blob.digest);
            match File::open(&path) {
                // A copy that has gone in this moment (see `drop_copies`).
                Err(error)
                    if error.kind() == io::ErrorKind::NotFound && blob.digest == *diff_id => {}
                opened => return opened.map_err(|error| ImageError::io("read", &path, error)),
            }
        }
        let staging = self.content.staging()?;
        // It has no name any more once the staging has gone, and lasts as long as it is open.
        self.pack_plain(diff_id, &staging.path().join("archive"))
    }

    /// Keeps the archive of a layer that was made here as it is; says whether there is such a layer.
    pub(crate) fn keep_plain(&self, diff_id: &Digest) -> Result<bool, ImageError> {
        if !self.content.is_made(diff_id) {
            return Ok(false);
        }
        let staging = self.content.staging()?;
        let path = staging.path().join("archive");
        self.pack_plain(diff_id, &path)?;
        self.content.keep_blob(diff_id, &path)?;
        Ok(true)
    }

    fn pack_plain(&self, diff_id: &Digest, path: &Path) -> Result<File, ImageError> {
        let io = |error| ImageError::io("write", path, error);
        let (packed, root) = self.pack_made(diff_id, Roomy::new(path).map_err(io)?)?;
        let (own, _, Roomy { mut file, .. }) = finish(packed).map_err(io)?;
        if own != *diff_id {
            tracing::error!(path = %root.display(), "a layer's files have been changed");
            return Err(ImageError::ContentGone { content: diff_id.clone() });
        }
        file.rewind().map_err(io)?;
        Ok(file)
    }

    /// The length of a layer's archive, if that has to be compressed before a registry gets it. Other nodes may have
    /// been given it as it is.
    pub(crate) fn uncompressed(&self, diff_id: &Digest) -> Option<u64> {
        let blob = self.content.layer_blob(diff_id).filter(|_| self.content.is_made(diff_id))?;
        match blob.compression {
            Compression::None => Some(blob.size),
            _ if self.content.has_blob(&blob.digest) => None,
            // It was lost.
            _ => self.content.layer_size(diff_id),
        }
    }

    /// Keeps the archive of a layer that was made here compressed, unless it is so already. `packed` is told how much of
    /// it is done.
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
        let io = |error| ImageError::io("write", &path, error);
        let file = summed(Roomy::new(&path).map_err(io)?);
        let encoder = GzEncoder::new(file, flate2::Compression::default());
        let (packed, _) = self.pack_made(diff_id, Counted { output: encoder, counter: packed })?;
        let (own, _, Counted { output: encoder, .. }) = finish(packed).map_err(io)?;
        let (digest, size, Roomy { file, .. }) = encoder.finish().and_then(finish).map_err(io)?;
        if own != *diff_id {
            return Err(ImageError::ContentGone { content: diff_id.clone() });
        }
        // What says that it is there outlives a power cut, and so must it.
        file.sync_data().map_err(io)?;
        let blob = LayerBlob { digest, size, compression: Compression::Gzip };
        self.content.keep_archive(diff_id, blob, &path)
    }

    /// Packs a layer that was made here; returns where its files are as well.
    fn pack_made<W: Write>(
        &self,
        diff_id: &Digest,
        output: W,
    ) -> Result<(BufWriter<Sum<W>>, PathBuf), ImageError> {
        let root = self.content.layer_files(diff_id);
        let root = root.ok_or_else(|| ImageError::ContentGone { content: diff_id.clone() })?;
        match pack_own(&root, summed(output), |_| ()) {
            Ok(packed) => Ok((packed, root)),
            Err(PackError::Io { source, .. }) if is_full(&source) => {
                Err(ImageError::DiskFull { path: self.content.layout().root().to_owned() })
            }
            Err(error) => Err(error.into()),
        }
    }
}

impl Content {
    /// Whether a layer's files, packed, are its archive.
    pub(crate) fn is_made(&self, diff_id: &Digest) -> bool {
        self.state().layers.get(diff_id).is_some_and(|layer| layer.is_made)
    }

    /// Removes the archives of layers that were made here, which other nodes have been given: they can be packed again.
    /// Returns the bytes that the disk gets back.
    pub(crate) fn drop_copies(&self) -> u64 {
        let mut state = self.state();
        let State { layers, blobs, .. } = &mut *state;
        let mut freed = 0;
        for (diff_id, _) in layers.iter().filter(|(_, layer)| layer.is_made) {
            if !blobs.contains(diff_id) {
                continue;
            }
            let path = self.layout().blob(diff_id);
            let size = fs::metadata(&path).map_or(0, |found| found.len());
            match self.janitor().discard(&path) {
                Ok(()) => {
                    blobs.remove(diff_id);
                    freed += size;
                }
                Err(error) => tracing::warn!(%error, "unneeded content stays"),
            }
        }
        freed
    }

    fn take_files(&self, number: u64, name: &Digest, files: &Path) -> Result<(), ImageError> {
        let staging = self.staging()?;
        let moved = fs::rename(files, staging.path().join("fs"));
        moved.map_err(|error| ImageError::io("take in", files, error))?;
        let blob = LayerBlob { digest: name.clone(), size: 0, compression: Compression::None };
        let layer = Layer { number, size: 0, blob, is_made: true, waits: None };
        describe(staging.path(), name, &layer)?;
        let place = self.layout().layer(number);
        let mut state = self.state();
        fs::rename(staging.path(), &place).map_err(|e| ImageError::io("create", &place, e))?;
        state.layers.insert(name.clone(), layer);
        Ok(())
    }

    /// `length`: of the archive.
    fn name_layer(
        &self,
        name: &Digest,
        diff_id: &Digest,
        size: u64,
        length: u64,
    ) -> Result<(), ImageError> {
        let mut state = self.state();
        let number = state.layers.get(name).map(|layer| layer.number);
        let number = number.ok_or_else(|| ImageError::ContentGone { content: name.clone() })?;
        if state.layers.contains_key(diff_id) {
            return Ok(());
        }
        let blob =
            LayerBlob { digest: diff_id.clone(), size: length, compression: Compression::None };
        let layer = Layer { number, size, blob, is_made: true, waits: None };
        describe(&self.layout().layer(layer.number), diff_id, &layer)?;
        state.layers.insert(diff_id.clone(), layer);
        Ok(())
    }

    /// `file`: the archive, which the disk has.
    fn keep_archive(
        &self,
        diff_id: &Digest,
        blob: LayerBlob,
        file: &Path,
    ) -> Result<(), ImageError> {
        let gone = || ImageError::ContentGone { content: diff_id.clone() };
        let layer = self.state().layers.get(diff_id).cloned().ok_or_else(gone)?;
        let layer = Layer { blob: blob.clone(), ..layer };
        // Images need the layer, and some file systems have a file's new name on the disk before what is in it.
        let new = file.with_extension("json");
        let written = File::create(&new).and_then(|mut output| {
            output.write_all(&description(diff_id, &layer))?;
            output.sync_data()
        });
        written.map_err(|error| ImageError::io("write", &new, error))?;
        let mut state = self.state();
        let State { layers, blobs, .. } = &mut *state;
        let layer = layers.get_mut(diff_id).ok_or_else(gone)?;
        let place = self.layout().blob(&blob.digest);
        fs::rename(file, &place).map_err(|error| ImageError::io("create", &place, error))?;
        blobs.insert(blob.digest.clone());
        let place = self.layout().layer(layer.number).join("layer.json");
        fs::rename(&new, &place).map_err(|error| ImageError::io("replace", &place, error))?;
        layer.blob = blob;
        Ok(())
    }
}

/// What a layer's folder says of it.
fn description(diff_id: &Digest, layer: &Layer) -> Vec<u8> {
    let Layer { size, blob, is_made, .. } = layer.clone();
    let description = Description { diff_id: diff_id.clone(), size, blob, is_made };
    serde_json::to_vec(&description).unwrap_or_default()
}

/// Writes that down for a layer that no image has yet.
fn describe(folder: &Path, diff_id: &Digest, layer: &Layer) -> Result<(), ImageError> {
    let place = folder.join("layer.json");
    let written = atomic::replace_unsynced(&place, description(diff_id, layer));
    written.map_err(|error| ImageError::io("write", &place, error))
}

/// Hashes and counts what is written.
struct Sum<W> {
    hasher: Hasher,
    count: u64,
    output: W,
}

fn summed<W: Write>(output: W) -> BufWriter<Sum<W>> {
    let sum = Sum { hasher: Hasher::new(Algorithm::Sha256), count: 0, output };
    BufWriter::with_capacity(PIECE, sum)
}

/// The digest and the length of all that was written, and where it went.
fn finish<W: Write>(summed: BufWriter<Sum<W>>) -> io::Result<(Digest, u64, W)> {
    let Sum { hasher, count, output } = summed.into_inner().map_err(|error| error.into_error())?;
    Ok((hasher.finish(), count, output))
}

impl<W: Write> Write for Sum<W> {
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

/// Tells how much was written.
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

/// A new file that leaves the last of the disk to others.
struct Roomy {
    file: File,
    room: Room,
}

impl Roomy {
    fn new(path: &Path) -> io::Result<Self> {
        let mut options = File::options();
        let file = options.read(true).write(true).create_new(true).open(path)?;
        Ok(Self { file, room: Room::new() })
    }
}

impl Write for Roomy {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.room.take(&self.file, bytes.len() as u64)?;
        self.file.write(bytes)
    }

    fn flush(&mut self) -> io::Result<()> {
        self.file.flush()
    }
}
