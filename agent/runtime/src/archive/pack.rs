//! Packs container files into an archive.

use std::ffi::OsStr;
use std::io::{self, Write};
use std::os::fd::OwnedFd;
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};

use rustix::fs::{FileType, OFlags, fstat, readlinkat};
use shoal_files::{Packer, Source, Walk, kind, regular};

use super::{ArchiveError, PathResolver};

/// Returns the name of `path` in its archive. Docker clients replace exactly this prefix of each
/// entry when they copy to a new name.
pub(super) fn entry_name(path: &Path) -> &Path {
    if path.as_os_str().as_bytes().ends_with(b"/.") {
        return Path::new(".");
    }
    match path.file_name() {
        Some(name) => Path::new(name),
        None if path == Path::new("/") => Path::new("/"),
        None => Path::new("."),
    }
}

/// Writes an archive that contains `path` as `name`, or only its contents if `name` is empty.
pub(super) fn pack(
    root: &PathResolver,
    path: &Path,
    name: &Path,
    follow: bool,
    output: impl Write,
) -> Result<(), ArchiveError> {
    let failed = ArchiveError::file(path);
    let contents = path.as_os_str().as_bytes().ends_with(b"/.");
    let how = if follow || contents { OFlags::empty() } else { OFlags::NOFOLLOW };
    let top = root.open(path, OFlags::PATH | how).map_err(|error| match error.kind() {
        io::ErrorKind::NotFound => ArchiveError::Missing(path.display().to_string()),
        _ => failed(error),
    })?;

    let stat = fstat(&top).map_err(|error| failed(error.into()))?;
    let is_dir = kind(&stat) == FileType::Directory;
    if contents && !is_dir {
        return Err(ArchiveError::NotADir(path.display().to_string()));
    }

    let mut packer = Packer::new(io::BufWriter::with_capacity(256 << 10, output));
    if !name.as_os_str().is_empty() {
        let source = match kind(&stat) {
            FileType::RegularFile => {
                let file =
                    root.open(path, OFlags::RDONLY | OFlags::NONBLOCK | OFlags::NOCTTY | how);
                file.and_then(regular).map(Source::file)
            }
            FileType::Directory => root.dir(path).map(Source::Dir),
            FileType::Symlink => link(&top).map(Source::Symlink),
            _ => Ok(Source::Special),
        };
        let source = source.map_err(&failed)?;
        let stat = source.stat(&stat).map_err(&failed)?;
        packer.add(name, &stat, source).map_err(&failed)?;
    }

    if is_dir {
        pack_contents(root, path, name, &mut packer)?;
    }
    packer.finish().map(drop).map_err(ArchiveError::archive)
}

/// Adds everything below the directory `path` to the archive, under `name`.
fn pack_contents(
    root: &PathResolver,
    path: &Path,
    name: &Path,
    packer: &mut Packer<impl Write>,
) -> Result<(), ArchiveError> {
    let failed = ArchiveError::file(path);
    let (dir, bound) = root.open_walk_root(path).map_err(&failed)?;
    let mut walk = Walk::new(&dir);

    while let Some(entry) = walk.next().map_err(&failed)? {
        // A direct open is safe because the mounts are `nodev`. Reopening through /proc would
        // use the container's /proc.
        let added = Source::from_entry(&entry).and_then(|source| {
            let stat = source.stat(&entry.stat)?;
            match (&bound, &source) {
                (Some(bound), Source::Dir(dir)) => bound.check(dir)?,
                (Some(bound), Source::File(file)) => bound.check(file)?,
                _ => {}
            }
            packer.add(&name.join(&entry.path), &stat, source)
        });
        added.map_err(ArchiveError::file(&path.join(&entry.path)))?;
    }
    Ok(())
}

fn link(link: &OwnedFd) -> io::Result<PathBuf> {
    let target = readlinkat(link, "", Vec::new())?;
    Ok(PathBuf::from(OsStr::from_bytes(target.as_bytes())))
}
