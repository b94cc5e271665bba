//! The staging directory for populating a volume. It is inside the volume so that its files can be
//! renamed into place on any filesystem.
//!
//! Any process that can write to the volume can rename or replace the directory, so its name is not
//! trusted. The agent identifies it by an inode recorded outside the volume, and only root can
//! access it.

use std::ffi::{CStr, OsStr};
use std::fs;
use std::hash::{BuildHasher, Hasher, RandomState};
use std::io;
use std::os::fd::{AsFd, AsRawFd};
use std::path::Path;

use rustix::fs::{
    AtFlags, Dir, Gid, Mode, RenameFlags, Uid, fchmod, fchown, futimens, mkdirat, renameat,
    renameat_with, statat, unlinkat,
};
use rustix::io::Errno;
use rustix::process::{getegid, geteuid};
use serde::{Deserialize, Serialize};
use shoal_files::fsync::sync;
use shoal_files::{Folder, times};

use super::copy::become_like;
use super::{Remove, is_empty};

/// The state file in the volume's metadata directory.
const NOTE: &str = "filling.json";
/// The subdirectory of the staging directory that holds the copied files.
const FILES: &str = "files";
/// Maximum number of visits per entry while moving. Several passes are needed because readdir can
/// miss entries in a changing directory, and entries whose names are taken stay behind.
const MEETINGS: usize = 4;

#[derive(Debug, Serialize, Deserialize)]
struct Note {
    /// The staging directory's name in the volume.
    name: String,
    /// The staging directory's inode, or `None` until it has been created.
    inode: Option<u64>,
    /// The number of entries to move, set once the copy is complete.
    whole: Option<usize>,
}

/// An open staging directory.
#[derive(Debug)]
pub(super) struct Staging<'a> {
    notes: &'a Path,
    volume: &'a Folder,
    folder: Folder,
    note: Note,
}

/// Returns whether a state file records an unfinished population of the volume.
pub(super) fn is_begun(notes: &Path) -> bool {
    notes.join(NOTE).exists()
}

impl<'a> Staging<'a> {
    /// Opens the staging directory of an unfinished population. Returns `None` if there is none or
    /// it was removed or replaced.
    pub(super) fn find(notes: &'a Path, volume: &'a Folder) -> io::Result<Option<Self>> {
        let note: Note = match fs::read(notes.join(NOTE)) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
            text => match serde_json::from_slice(&text?) {
                Ok(note) => note,
                Err(_) => return forget(notes).map(|()| None),
            },
        };
        let folder = match volume.plain(Path::new(&note.name)) {
            Ok(folder) => folder,
            Err(error) => match Errno::from_io_error(&error) {
                Some(Errno::NOENT | Errno::NOTDIR | Errno::LOOP) => {
                    return forget(notes).map(|()| None);
                }
                _ => return Err(error),
            },
        };
        let is_own =
            note.inode.is_none_or(|inode| folder.stat().is_ok_and(|at| at.st_ino == inode));
        if is_own && folder.look(OsStr::new(FILES)).is_ok() && note.inode.is_some() {
            return Ok(Some(Self { notes, volume, folder, note }));
        }
        if is_own {
            // Its creation or removal was interrupted. If it is not empty, it is not the agent's
            // and rmdir leaves it alone.
            let _ = unlinkat(volume, note.name.as_str(), AtFlags::REMOVEDIR);
        }
        forget(notes).map(|()| None)
    }

    /// Creates a staging directory in `volume`.
    pub(super) fn make(notes: &'a Path, volume: &'a Folder) -> io::Result<Self> {
        // Use a random name so that an attacker cannot create it first.
        let name = format!(".shoal-{:016x}", RandomState::new().build_hasher().finish());
        let mut note = Note { name, inode: None, whole: None };
        note.write(notes)?;
        let made = mkdirat(volume, note.name.as_str(), Mode::RWXU).map_err(io::Error::from);
        let made = made.and_then(|()| {
            let folder = volume.plain(Path::new(&note.name))?;
            take(&folder)?;
            note.inode = Some(folder.stat()?.st_ino);
            note.write(notes)?;
            mkdirat(&folder, FILES, Mode::RWXU)?;
            Ok(folder)
        });
        match made {
            Ok(folder) => Ok(Self { notes, volume, folder, note }),
            Err(error) => {
                // Report the original error rather than a cleanup error.
                let _ = unlinkat(volume, note.name.as_str(), AtFlags::REMOVEDIR);
                let _ = forget(notes);
                Err(error)
            }
        }
    }

    /// Opens the directory that receives the copied files.
    pub(super) fn files(&self) -> io::Result<Folder> {
        self.folder.plain(Path::new(FILES))
    }

    pub(super) fn is_whole(&self) -> bool {
        self.note.whole.is_some()
    }

    /// Durably marks the copy as complete with `names` top-level entries. After this, the move is
    /// finished even after a crash.
    pub(super) fn mark_whole(&mut self, names: usize) -> io::Result<()> {
        self.note.whole = Some(names);
        self.note.write(self.notes)
    }

    /// Moves the copied files into the volume without replacing existing files.
    pub(super) fn finish(self, remove: Remove) -> io::Result<()> {
        let (from, volume) = (self.files()?, self.volume);
        let found = from.stat()?;
        let mut left = self.note.whole.unwrap_or_default().saturating_add(1) * MEETINGS;
        let mut has_moved = true;
        while has_moved {
            has_moved = false;
            for entry in Dir::read_from(&from)? {
                let entry = entry?;
                let name = entry.file_name();
                if name == c"." || name == c".." {
                    continue;
                }
                left = left.checked_sub(1).ok_or_else(|| {
                    io::Error::other("another container is moving files back as fast as they are moved into \
                         place")
                })?;
                has_moved |= move_new(&from, volume, name)?;
            }
        }
        // Privileged metadata was already filtered during the copy.
        become_like(&from, volume, &found, true)?;
        self.remove(remove)?;
        // Removing the staging directory changed the volume's mtime.
        Ok(futimens(volume, &times(&found))?)
    }

    /// Removes the staging directory and its contents.
    pub(super) fn remove(self, remove: Remove) -> io::Result<()> {
        // Go through the descriptor, because the name may now refer to another directory.
        let files = format!("/proc/self/fd/{}/{FILES}", self.folder.as_fd().as_raw_fd());
        match remove(Path::new(&files)) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
            _ => {}
        }
        // If the name refers to a non-empty directory, it is not the agent's.
        let _ = unlinkat(self.volume, self.note.name.as_str(), AtFlags::REMOVEDIR);
        // Sync before removing the state file, which may be on another disk.
        sync(self.volume)?;
        forget(self.notes)
    }
}

impl Note {
    /// Writes the state file durably. Call this before the change that it describes.
    fn write(&self, notes: &Path) -> io::Result<()> {
        let new = notes.join(format!("{NOTE}.new"));
        fs::write(&new, serde_json::to_vec(self)?)?;
        sync(fs::File::open(&new)?)?;
        fs::rename(&new, notes.join(NOTE))?;
        sync(Folder::at(notes)?)
    }
}

fn forget(notes: &Path) -> io::Result<()> {
    fs::remove_file(notes.join(NOTE))
}

/// Restricts a new directory to root. It may have been swapped before it was opened: an empty
/// replacement is acceptable, and any other causes an error.
fn take(folder: &Folder) -> io::Result<()> {
    let check = || match is_empty(folder)? {
        true => Ok(()),
        false => Err(io::Error::from(Errno::NOENT)),
    };
    check()?;
    let own: (Uid, Gid) = (geteuid(), getegid());
    fchown(folder, Some(own.0), Some(own.1))?;
    fchmod(folder, Mode::RWXU)?;
    check()
}

/// Moves `name` without replacing an existing file. Returns false if the name is taken.
fn move_new(from: &Folder, to: &Folder, name: &CStr) -> io::Result<bool> {
    let moved = match renameat_with(from, name, to, name, RenameFlags::NOREPLACE) {
        // NFS does not support RENAME_NOREPLACE.
        Err(Errno::INVAL) => match statat(to, name, AtFlags::SYMLINK_NOFOLLOW) {
            Ok(_) => Err(Errno::EXIST),
            Err(Errno::NOENT) => renameat(from, name, to, name),
            Err(error) => Err(error),
        },
        moved => moved,
    };
    match moved {
        Ok(()) => Ok(true),
        Err(Errno::EXIST) => Ok(false),
        Err(error) => Err(error.into()),
    }
}
