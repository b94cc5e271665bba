//! Packs an overlayfs layer directory into a deterministic tar archive. This is the inverse of
//! [`super::extract`].

use std::ffi::OsString;
use std::io::{self, Write};
use std::os::fd::AsFd;
use std::os::unix::ffi::{OsStrExt, OsStringExt};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::mpsc::{self, SyncSender};
use std::thread;

use rustix::fs::{FileType, Stat};
use rustix::io::Errno;
use shoal_files::{Entry, Packer, SafeDir, Source, Walk, kind};

use super::dir_handles::{OPAQUE, is_whiteout};
use super::path::{self, Name};
use shoal_files::truncate_text::excerpt_bytes;

/// The xattr that marks a renamed directory whose contents are in a lower layer.
pub(super) const REDIRECT: &str = "trusted.overlay.redirect";
/// The xattr that marks a metadata-only copy whose contents are in a lower layer.
pub(super) const METACOPY: &str = "trusted.overlay.metacopy";

/// Number of opened files per batch. Batching avoids a thread wakeup per file.
const BATCH_SIZE: usize = 16;
/// Maximum number of queued batches.
const MAX_QUEUED_BATCHES: usize = 2;

/// An error while packing a directory as a layer.
#[derive(Debug, Clone, thiserror::Error)]
#[allow(missing_docs)]
pub enum PackError {
    #[error("cannot pack {path:?}: {source}")]
    Io { path: String, source: Arc<io::Error> },
    #[error(
        "cannot store {path:?} in a layer: names that begin with .wh. are reserved for \
         whiteouts; rename it"
    )]
    Name { path: String },
    #[error(
        "cannot pack {path:?}: overlayfs redirects its content to a lower layer; copy it to a \
         new path and remove the original"
    )]
    Redirected { path: String },
}

impl PackError {
    pub(crate) fn at(path: &Path) -> impl Fn(io::Error) -> Self {
        move |source| Self::Io {
            path: excerpt_bytes(path.as_os_str().as_bytes()),
            source: source.into(),
        }
    }
}

/// Packs `root` with directory mtimes set to zero, for comparing extracted layers. Directories that
/// an archive omits otherwise carry the extraction time.
pub(crate) fn pack_without_dir_times<W: Write>(root: &Path, output: W) -> Result<W, PackError> {
    pack_untrusted(root, &[], output, |stat| {
        if kind(stat) == FileType::Directory {
            stat.st_mtime = 0;
        }
    })
}

/// Packs `root` and its contents, except the paths in `excluded`. `change` is called for each file
/// and may modify its metadata.
pub(crate) fn pack_untrusted<W: Write>(
    root: &Path,
    excluded: &[&str],
    output: W,
    change: impl Fn(&mut Stat),
) -> Result<W, PackError> {
    // A running container could swap a file for a device.
    pack_by(Source::from_entry_checked, root, excluded, output, change)
}

/// Packs a directory that no other process can modify, which allows a faster way to open files.
pub(crate) fn pack_trusted<W: Write>(
    root: &Path,
    output: W,
    change: impl Fn(&mut Stat),
) -> Result<W, PackError> {
    pack_by(Source::from_entry, root, &[], output, change)
}

fn pack_by<W: Write>(
    open: fn(&Entry) -> io::Result<Source>,
    root: &Path,
    excluded: &[&str],
    output: W,
    change: impl Fn(&mut Stat),
) -> Result<W, PackError> {
    let io = PackError::at(Path::new("/"));
    let top = &SafeDir::from_path(root).map_err(&io)?;
    let mut packer = Packer::new(output);
    let mut stat = top.stat().map_err(&io)?;
    change(&mut stat);
    let root_source = SafeDir::from_path(root).map(Source::Dir).map_err(&io)?;
    packer.add(Path::new(""), &stat, root_source).map_err(&io)?;
    // Opening a small file takes as long as reading it, so use one thread for each job.
    let (sender, opened) = mpsc::sync_channel(MAX_QUEUED_BATCHES);
    thread::scope(|scope| {
        scope.spawn(move || open_all(top, excluded, open, &sender));
        opened.into_iter().flatten().try_for_each(|file| add(&mut packer, file?, &change))
    })?;
    packer.finish().map_err(io)
}

/// An entry that is ready to be packed.
struct OpenedEntry {
    path: PathBuf,
    /// The metadata and contents, or `None` for a whiteout.
    file: Option<(Stat, Source)>,
    is_opaque: bool,
}

/// Walks `top` and sends batches of opened entries. Stops at the first error or when the receiver
/// is dropped.
fn open_all(
    top: &SafeDir,
    excluded: &[&str],
    open: fn(&Entry) -> io::Result<Source>,
    opened: &SyncSender<Vec<Result<OpenedEntry, PackError>>>,
) {
    let io = PackError::at(Path::new("/"));
    let mut walk = Walk::new(top);
    let mut files = Vec::with_capacity(BATCH_SIZE);

    while let Some(entry) = walk.next().map_err(&io).transpose() {
        let item = match entry {
            Ok(entry) if excluded.iter().any(|path| entry.path == Path::new(path)) => continue,
            Ok(entry) => open_entry(&entry, open),
            Err(error) => Err(error),
        };

        let is_last = item.is_err();
        files.push(item);
        if is_last {
            break;
        }
        if files.len() == BATCH_SIZE {
            let next = Vec::with_capacity(BATCH_SIZE);
            if opened.send(std::mem::replace(&mut files, next)).is_err() {
                return;
            }
        }
    }
    // The receiver may already be gone.
    let _ = opened.send(files);
}

fn open_entry(
    entry: &Entry,
    open: fn(&Entry) -> io::Result<Source>,
) -> Result<OpenedEntry, PackError> {
    let io = PackError::at(&entry.path);
    let display_path = || excerpt_bytes(entry.path.as_os_str().as_bytes());
    if path::classify(entry.name.as_bytes()) != Name::Plain {
        return Err(PackError::Name { path: display_path() });
    }
    if is_whiteout(&entry.stat) {
        let name = [path::WHITEOUT, entry.name.as_bytes()].concat();
        return Ok(OpenedEntry { path: sibling(&entry.path, name), file: None, is_opaque: false });
    }

    let source = open(entry).map_err(&io)?;
    let stat = source.stat(&entry.stat).map_err(&io)?;
    let (redirect, opaque) = match &source {
        Source::File(file) => (xattr_first_byte(file, METACOPY).map_err(&io)?, None),
        Source::Dir(dir) => (
            xattr_first_byte(dir, REDIRECT).map_err(&io)?,
            xattr_first_byte(dir, OPAQUE).map_err(&io)?,
        ),
        _ => (None, None),
    };

    if redirect.is_some() {
        return Err(PackError::Redirected { path: display_path() });
    }
    let path = entry.path.clone();
    let file = Some((stat, source));
    Ok(OpenedEntry { path, file, is_opaque: opaque == Some(b'y') })
}

fn add<W: Write>(
    packer: &mut Packer<W>,
    item: OpenedEntry,
    change: impl Fn(&mut Stat),
) -> Result<(), PackError> {
    let OpenedEntry { path, file, is_opaque } = item;
    let io = PackError::at(&path);
    let Some((mut stat, source)) = file else { return packer.add_marker(&path).map_err(io) };
    change(&mut stat);
    packer.add(&path, &stat, source).map_err(&io)?;
    if is_opaque {
        let mark = path.join(OsString::from_vec(path::OPAQUE.to_vec()));
        packer.add_marker(&mark).map_err(io)?;
    }
    Ok(())
}

fn sibling(path: &Path, name: Vec<u8>) -> PathBuf {
    path.with_file_name(OsString::from_vec(name))
}

/// Returns the first byte of the xattr `name`, or `None` if it is not set.
pub(crate) fn xattr_first_byte(file: impl AsFd, name: &str) -> io::Result<Option<u8>> {
    let mut value = [0; 4096];
    match rustix::fs::fgetxattr(file, name, &mut value[..]) {
        Ok(_) => Ok(Some(value[0])),
        Err(Errno::NODATA | Errno::OPNOTSUPP) => Ok(None),
        Err(error) => Err(error.into()),
    }
}

#[cfg(test)]
mod tests;
