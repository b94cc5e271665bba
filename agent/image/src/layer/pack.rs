//! Turns a layer's directory, in the form that overlayfs writes, into an archive: the inverse of
//! [`super::extract`]. The same directory gives the same bytes.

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
use shoal_files::{Entry, Folder, Packer, Source, Walk, kind};

use super::dir_handles::{OPAQUE, is_whiteout};
use super::path::{self, Name};
use shoal_files::truncate::excerpt_of;

/// A directory that was renamed, and whose content lies elsewhere in the layers below.
const REDIRECT: &str = "trusted.overlay.redirect";
/// A file of which only the attributes have changed, and whose content lies in a layer below.
const METACOPY: &str = "trusted.overlay.metacopy";

/// Files that are opened and handed over at once: by itself, each would wake a thread.
const AT_ONCE: usize = 16;
/// So many times that may wait.
const AHEAD: usize = 2;

/// Why a directory can't be packed as a layer.
#[derive(Debug, Clone, thiserror::Error)]
#[allow(missing_docs)]
pub enum PackError {
    #[error("{path:?} can't be packed: {source}")]
    Io { path: String, source: Arc<io::Error> },
    #[error(
        "{path:?} can't be in a layer, where names that begin with .wh. say what is removed; rename it"
    )]
    Name { path: String },
    #[error(
        "the content of {path:?} is in the layers below; copy it to a new place, and remove it"
    )]
    Redirected { path: String },
}

impl PackError {
    pub(crate) fn at(path: &Path) -> impl Fn(io::Error) -> Self {
        move |source| Self::Io {
            path: excerpt_of(path.as_os_str().as_bytes()),
            source: source.into(),
        }
    }
}

/// Packs all that is in `root` without the times of directories: an archive need not name them all, and then they have
/// that of their unpacking. For comparing what was unpacked.
pub(crate) fn pack_timeless<W: Write>(root: &Path, output: W) -> Result<W, PackError> {
    pack_as(root, &[], output, |found| {
        if kind(found) == FileType::Directory {
            found.st_mtime = 0;
        }
    })
}

/// Packs all that is in `root`, and its own attributes, but for the paths in `left_out`. `change` is told of each file
/// that is packed, and may have it be told as something else than it is.
pub(crate) fn pack_as<W: Write>(
    root: &Path,
    left_out: &[&str],
    output: W,
    change: impl Fn(&mut Stat),
) -> Result<W, PackError> {
    // A container that runs on may put a device in a file's place.
    pack_by(Source::of_host, root, left_out, output, change)
}

/// The same for files that nobody else can change, which are opened with less ado.
pub(crate) fn pack_own<W: Write>(
    root: &Path,
    output: W,
    change: impl Fn(&mut Stat),
) -> Result<W, PackError> {
    pack_by(Source::of, root, &[], output, change)
}

fn pack_by<W: Write>(
    open: fn(&Entry) -> io::Result<Source>,
    root: &Path,
    left_out: &[&str],
    output: W,
    change: impl Fn(&mut Stat),
) -> Result<W, PackError> {
    let io = PackError::at(Path::new("/"));
    let top = &Folder::at(root).map_err(&io)?;
    let mut packer = Packer::new(output);
    let mut found = top.stat().map_err(&io)?;
    change(&mut found);
    let own = Folder::at(root).map(Source::Folder).map_err(&io)?;
    packer.add(Path::new(""), &found, own).map_err(&io)?;
    // To open a small file takes as long as to read it, so that each has a thread.
    let (sender, opened) = mpsc::sync_channel(AHEAD);
    thread::scope(|scope| {
        scope.spawn(move || open_all(top, left_out, open, &sender));
        opened.into_iter().flatten().try_for_each(|file| add(&mut packer, file?, &change))
    })?;
    packer.finish().map_err(io)
}

/// What a walk has met, as far as it has to be known to pack it.
struct Met {
    path: PathBuf,
    /// None: it is no more than a mark.
    file: Option<(Stat, Source)>,
    is_opaque: bool,
}

/// Opens all that is in a folder, up to the first error, or until nobody wants it any more.
fn open_all(
    top: &Folder,
    left_out: &[&str],
    open: fn(&Entry) -> io::Result<Source>,
    opened: &SyncSender<Vec<Result<Met, PackError>>>,
) {
    let io = PackError::at(Path::new("/"));
    let mut walk = Walk::new(top);
    let mut files = Vec::with_capacity(AT_ONCE);
    while let Some(entry) = walk.next().map_err(&io).transpose() {
        let met = match entry {
            Ok(entry) if left_out.iter().any(|path| entry.path == Path::new(path)) => continue,
            Ok(entry) => look(&entry, open),
            Err(error) => Err(error),
        };
        let is_last = met.is_err();
        files.push(met);
        if is_last {
            break;
        }
        if files.len() == AT_ONCE {
            let next = Vec::with_capacity(AT_ONCE);
            if opened.send(std::mem::replace(&mut files, next)).is_err() {
                return;
            }
        }
    }
    // Nobody may want the last ones.
    let _ = opened.send(files);
}

fn look(entry: &Entry, open: fn(&Entry) -> io::Result<Source>) -> Result<Met, PackError> {
    let io = PackError::at(&entry.path);
    let told = || excerpt_of(entry.path.as_os_str().as_bytes());
    if path::meaning(entry.name.as_bytes()) != Name::Plain {
        return Err(PackError::Name { path: told() });
    }
    if is_whiteout(&entry.found) {
        let name = [path::WHITEOUT, entry.name.as_bytes()].concat();
        return Ok(Met { path: beside(&entry.path, name), file: None, is_opaque: false });
    }
    let source = open(entry).map_err(&io)?;
    let found = source.look(&entry.found).map_err(&io)?;
    let (elsewhere, opaque) = match &source {
        Source::File(file) => (attribute(file, METACOPY).map_err(&io)?, None),
        Source::Folder(folder) => {
            (attribute(folder, REDIRECT).map_err(&io)?, attribute(folder, OPAQUE).map_err(&io)?)
        }
        _ => (None, None),
    };
    if elsewhere.is_some() {
        return Err(PackError::Redirected { path: told() });
    }
    let (path, file) = (entry.path.clone(), Some((found, source)));
    Ok(Met { path, file, is_opaque: opaque == Some(b'y') })
}

fn add<W: Write>(
    packer: &mut Packer<W>,
    met: Met,
    change: impl Fn(&mut Stat),
) -> Result<(), PackError> {
    let Met { path, file, is_opaque } = met;
    let io = PackError::at(&path);
    let Some((mut found, source)) = file else { return packer.add_mark(&path).map_err(io) };
    change(&mut found);
    packer.add(&path, &found, source).map_err(&io)?;
    if is_opaque {
        let mark = path.join(OsString::from_vec(path::OPAQUE.to_vec()));
        packer.add_mark(&mark).map_err(io)?;
    }
    Ok(())
}

fn beside(path: &Path, name: Vec<u8>) -> PathBuf {
    path.with_file_name(OsString::from_vec(name))
}

/// The first byte of an attribute that is set.
pub(crate) fn attribute(file: impl AsFd, name: &str) -> io::Result<Option<u8>> {
    let mut value = [0; 4096];
    match rustix::fs::fgetxattr(file, name, &mut value[..]) {
        Ok(_) => Ok(Some(value[0])),
        Err(Errno::NODATA | Errno::OPNOTSUPP) => Ok(None),
        Err(error) => Err(error.into()),
    }
}

#[cfg(test)]
mod tests;
