//! Replaces the content of a host path by renames, in steps that can each be repeated.
//!
//! A directory keeps its inode, because it may be a mount point or a shell's working directory. No
//! step follows a symlink or deletes replaced data.

use std::ffi::{OsStr, OsString};
use std::io::{self, ErrorKind};
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};

use rustix::fs::{AtFlags, CWD, FileType, Mode, mkdirat, renameat, syncfs, unlinkat};
use rustix::io::Errno;
use serde::{Deserialize, Serialize};
use shoal_files::platform::fd_path;
use shoal_files::symlink_safe_path::{TracedPath, open_no_symlinks};
use shoal_files::{Metadata, SafeDir, XattrPolicy, XattrReader, kind, remove_at, split};
use shoal_proto::volume::{RESTORE_DIR_PREFIX, SINGLE_FILE};

const NEW: &str = "new";
const DISCARDED: &str = "discarded";
const REPLACED: &str = "replaced";

/// A replacement of one path. Both paths are resolved.
#[derive(Debug, Serialize, Deserialize)]
pub(super) struct Swap {
    pub(super) target: PathBuf,
    /// The private directory with the new and the replaced data.
    work: PathBuf,
}

impl Swap {
    /// Creates the work directory `name` next to `target` or, if files cannot be renamed from there,
    /// inside it.
    pub(super) fn create(target: &Path, name: &str) -> io::Result<Self> {
        let (parent_path, target_name) = split(target);
        TracedPath { resolved: parent_path.to_owned(), links: Vec::new(), is_magic: false }
            .create_dirs()?;
        let parent = open(parent_path)?;
        let mut work = parent_path.join(name);

        if file_type(&parent, target_name)? == Some(FileType::Directory) {
            // Create it inside the target and try to move it out, which tests the renames.
            let dir = open(target)?;
            subdir(&dir, name.as_ref())?;
            if renameat(&dir, name, &parent, name).is_err() {
                work = target.join(name);
            }
        } else {
            mkdirat(&parent, name, Mode::RWXU)?;
        }
        mkdirat(open(&work)?, NEW, Mode::from_raw_mode(0o755))?;
        Ok(Self { target: target.to_owned(), work })
    }

    /// Replaces the new data with an empty directory.
    pub(super) fn start_over(&self) -> io::Result<()> {
        let work = open(&self.work)?;
        renameat(&work, NEW, &work, DISCARDED)?;
        // NFS cannot delete a dump that is still open.
        let _ = remove_at(&work, DISCARDED.as_ref());
        Ok(mkdirat(&work, NEW, Mode::from_raw_mode(0o755))?)
    }

    /// Opens the directory for the new data.
    pub(super) fn new_data(&self) -> io::Result<SafeDir> {
        open(&self.work.join(NEW)).map_err(|error| {
            let work = self.work.display();
            io::Error::new(
                error.kind(),
                format!("cannot open the restored data in {work}: {error}"),
            )
        })
    }

    /// Deletes a relative path from the new data, if it is there.
    pub(super) fn omit(&self, path: &Path) -> io::Result<()> {
        let (dir, name) = split(path);
        self.new_data()?.open_dir_nofollow(dir).map_or(Ok(()), |dir| remove_at(dir, name))
    }

    /// Moves the present data away, except for the `nested` paths.
    pub(super) fn vacate(&self, nested: &[PathBuf]) -> io::Result<()> {
        // Move nothing unless the new data is still there.
        self.new_data()?;

        let (parent, name) = split(&self.target);
        let parent = open(parent)?;
        let replaced = subdir(&open(&self.work)?, REPLACED.as_ref())?;
        match file_type(&parent, name)? {
            Some(FileType::Directory) => move_out(&open(&self.target)?, &replaced, nested)?,
            Some(_) => renameat(&parent, name, &replaced, SINGLE_FILE)?,
            None => {}
        }
        Ok(syncfs(&replaced)?)
    }

    /// Moves the new data in, except for the `nested` paths that exist.
    pub(super) fn fill(&self, nested: &[PathBuf]) -> io::Result<()> {
        let (parent, name) = split(&self.target);
        let parent = open(parent)?;
        let new = self.new_data()?;
        match (file_type(&parent, name)?, file_type(&new, SINGLE_FILE.as_ref())?) {
            // The new data is a single file, which becomes the target.
            (None | Some(FileType::RegularFile), Some(FileType::RegularFile))
                if names(&new)?.len() == 1 =>
            {
                renameat(&new, SINGLE_FILE, &parent, name)?;
            }
            // An earlier attempt has already moved that file.
            (Some(FileType::RegularFile), None) if names(&new)?.is_empty() => {}
            _ => move_in(&new, &subdir(&parent, name)?, nested)?,
        }
        Ok(syncfs(&new)?)
    }

    /// Renames the replaced data, if there is any, to `to`. Returns its path if it must stay.
    pub(super) fn move_replaced(&self, to: &Path) -> io::Result<Option<PathBuf>> {
        let work = open(&self.work)?;
        // Removing the directory succeeds only if it is empty.
        if matches!(unlinkat(&work, REPLACED, AtFlags::REMOVEDIR), Ok(()) | Err(Errno::NOENT)) {
            return Ok(None);
        }
        Ok(renameat(&work, REPLACED, CWD, to).err().map(|_| self.work.join(REPLACED)))
    }

    /// Deletes what is left of the new data, and the work directory unless it has replaced data.
    pub(super) fn discard(&self) -> io::Result<()> {
        let Ok(work) = open(&self.work) else { return Ok(()) };
        remove_at(&work, NEW.as_ref())?;
        remove_at(&work, DISCARDED.as_ref())?;
        let (parent, name) = split(&self.work);
        let _ = unlinkat(open(parent)?, name, AtFlags::REMOVEDIR);
        Ok(())
    }
}

/// Moves the entries of `from` to `to`, except for the `nested` paths and the directories above
/// them.
fn move_out(from: &SafeDir, to: &SafeDir, nested: &[PathBuf]) -> io::Result<()> {
    for name in names(from)? {
        let inner = below(nested, &name);
        if inner.is_empty() {
            renameat(from, &name, to, &name)?;
        } else if let Some(dir) = enclosing_dir(from, &name, &inner)? {
            move_out(&dir, &subdir(to, &name)?, &inner)?;
        }
    }
    copy_metadata(from, to)
}

/// Moves the entries of `from` to `to`, except for the `nested` paths that `to` already has.
fn move_in(from: &SafeDir, to: &SafeDir, nested: &[PathBuf]) -> io::Result<()> {
    for name in names(from)? {
        let inner = below(nested, &name);
        if inner.is_empty() || file_type(to, &name)?.is_none() {
            renameat(from, &name, to, &name)?;
        } else if let Some((from, to)) =
            enclosing_dir(from, &name, &inner)?.zip(enclosing_dir(to, &name, &inner)?)
        {
            move_in(&from, &to, &inner)?;
        }
    }
    copy_metadata(from, to)
}

/// Returns the paths that begin with `name`, without it.
fn below(paths: &[PathBuf], name: &OsStr) -> Vec<PathBuf> {
    paths.iter().filter_map(|path| Some(path.strip_prefix(name).ok()?.to_owned())).collect()
}

/// Opens `name` if it is a directory that contains the `nested` paths and is not itself among them.
fn enclosing_dir(dir: &SafeDir, name: &OsStr, nested: &[PathBuf]) -> io::Result<Option<SafeDir>> {
    let encloses =
        !nested.contains(&PathBuf::new()) && file_type(dir, name)? == Some(FileType::Directory);
    encloses.then(|| dir.open_dir_nofollow(name.as_ref())).transpose()
}

fn copy_metadata(from: &SafeDir, to: &SafeDir) -> io::Result<()> {
    let (policy, stat) = (XattrPolicy::VolumeData, from.stat()?);
    let copied = XattrReader::with_policy(policy).read(from).and_then(|xattrs| {
        Metadata { xattrs: Some((&xattrs, policy)), ..Metadata::from_stat(&stat) }.apply(to)
    });
    // A file server may not let clients change the root of its share.
    if let Err(error) = copied {
        tracing::warn!(%error, "cannot restore the owner and mode of a directory");
    }
    Ok(())
}

/// Lists a directory, except for the work directories of restores.
fn names(dir: &SafeDir) -> io::Result<Vec<OsString>> {
    let entries = std::fs::read_dir(fd_path(dir)?)?;
    let mut names = entries.map(|entry| Ok(entry?.file_name())).collect::<io::Result<Vec<_>>>()?;
    names.retain(|name| !name.as_bytes().starts_with(RESTORE_DIR_PREFIX.as_bytes()));
    Ok(names)
}

fn open(path: &Path) -> io::Result<SafeDir> {
    let found = open_no_symlinks(path)?;
    SafeDir::from_path(&fd_path(&found)?)
}

/// Opens a subdirectory, which it creates if necessary.
fn subdir(dir: &SafeDir, name: &OsStr) -> io::Result<SafeDir> {
    match mkdirat(dir, name, Mode::RWXU) {
        Ok(()) | Err(Errno::EXIST) => dir.open_dir_nofollow(name.as_ref()),
        Err(error) => Err(error.into()),
    }
}

fn file_type(dir: &SafeDir, name: &OsStr) -> io::Result<Option<FileType>> {
    match dir.lstat(name) {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
        found => Ok(Some(kind(&found?))),
    }
}

#[cfg(test)]
mod tests;
