//! What a volume is to get is copied to a folder in the volume first: from there it can be moved to its place at once,
//! whatever file system that is.
//!
//! Whoever may write to the volume can rename that folder, and put another in its place. So no name in a volume says
//! anything: the agent knows the folder by its inode, which it notes where nobody else comes to, and it is root's
//! alone for as long as it is there.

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

/// What is known of the folder, beside the volume's files.
const NOTE: &str = "filling.json";
/// In it, what is copied.
const FILES: &str = "files";
/// How often each name is met at the most while all are moved: a folder that changes while it is read may not show
/// all at once, and names that are taken stay.
const MEETINGS: usize = 4;

#[derive(Debug, Serialize, Deserialize)]
struct Note {
    /// What it is called in the volume.
    name: String,
    /// None before it is there.
    inode: Option<u64>,
    /// Once all is copied: how many names are to be moved.
    whole: Option<usize>,
}

/// Such a folder.
#[derive(Debug)]
pub(super) struct Staging<'a> {
    notes: &'a Path,
    volume: &'a Folder,
    folder: Folder,
    note: Note,
}

/// Whether something was begun with a volume, by what is beside its files.
pub(super) fn is_begun(notes: &Path) -> bool {
    notes.join(NOTE).exists()
}

impl<'a> Staging<'a> {
    /// What was begun with a volume and has not come to its end. None as well when others have taken it away.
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
            // It was just being made, or taken away. What has something in it is somebody else's.
            let _ = unlinkat(volume, note.name.as_str(), AtFlags::REMOVEDIR);
        }
        forget(notes).map(|()| None)
    }

    /// A new one.
    pub(super) fn make(notes: &'a Path, volume: &'a Folder) -> io::Result<Self> {
        // Nobody can be there first.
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
                // The first error tells more.
                let _ = unlinkat(volume, note.name.as_str(), AtFlags::REMOVEDIR);
                let _ = forget(notes);
                Err(error)
            }
        }
    }

    /// Where the copies go.
    pub(super) fn files(&self) -> io::Result<Folder> {
        self.folder.plain(Path::new(FILES))
    }

    pub(super) fn is_whole(&self) -> bool {
        self.note.whole.is_some()
    }

    /// All is copied: so many names, without those that are in folders. From now on it comes to its place, whatever
    /// happens.
    pub(super) fn mark_whole(&mut self, names: usize) -> io::Result<()> {
        self.note.whole = Some(names);
        self.note.write(self.notes)
    }

    /// Moves what was copied to its place. What others have made there meanwhile stays theirs.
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
                    io::Error::other("another container puts files back as fast as they are moved")
                })?;
                has_moved |= move_new(&from, volume, name)?;
            }
        }
        // What is not for it was left out when it was copied.
        become_like(&from, volume, &found, true)?;
        self.remove(remove)?;
        // It has changed with that.
        Ok(futimens(volume, &times(&found))?)
    }

    /// Takes it away with all that is in it.
    pub(super) fn remove(self, remove: Remove) -> io::Result<()> {
        // By what is open: its name may be another's by now.
        let files = format!("/proc/self/fd/{}/{FILES}", self.folder.as_fd().as_raw_fd());
        match remove(Path::new(&files)) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
            _ => {}
        }
        // Whatever has something in it is not the agent's.
        let _ = unlinkat(self.volume, self.note.name.as_str(), AtFlags::REMOVEDIR);
        // The note may be on another disk.
        sync(self.volume)?;
        forget(self.notes)
    }
}

impl Note {
    /// On the disk before what it tells of.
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

/// Makes a new folder root's alone. Somebody may have put another in its place before it was open: that is as good
/// when nothing is in it, and left as it is otherwise.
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

/// False: the name is taken.
fn move_new(from: &Folder, to: &Folder, name: &CStr) -> io::Result<bool> {
    let moved = match renameat_with(from, name, to, name, RenameFlags::NOREPLACE) {
        // NFS can't say so.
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
