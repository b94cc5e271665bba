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
use shoal_files::{SafeDir, times};

use super::copy::copy_metadata;
use super::{Remove, is_empty};

/// The state file in the volume's metadata directory.
const STATE_FILE: &str = "filling.json";
/// The subdirectory of the staging directory that holds the copied files.
const FILES: &str = "files";
/// Maximum number of visits per entry while moving. Several passes are needed because readdir can
/// miss entries in a changing directory, and entries whose names are taken stay behind.
const MAX_VISITS_PER_ENTRY: usize = 4;

#[derive(Debug, Serialize, Deserialize)]
struct StagingState {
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
    state_dir: &'a Path,
    volume: &'a SafeDir,
    dir: SafeDir,
    state: StagingState,
}

/// Returns whether a state file records an unfinished population of the volume.
pub(super) fn is_in_progress(state_dir: &Path) -> bool {
    state_dir.join(STATE_FILE).exists()
}

impl<'a> Staging<'a> {
    /// Opens the staging directory of an unfinished population. Returns `None` if there is none or
    /// it was removed or replaced, and deletes the stale state file.
    pub(super) fn find(state_dir: &'a Path, volume: &'a SafeDir) -> io::Result<Option<Self>> {
        let state: StagingState = match fs::read(state_dir.join(STATE_FILE)) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
            text => match serde_json::from_slice(&text?) {
                Ok(state) => state,
                Err(_) => return remove_state(state_dir).map(|()| None),
            },
        };

        let dir = match volume.open_dir_nofollow(Path::new(&state.name)) {
            Ok(dir) => dir,
            Err(error) => match Errno::from_io_error(&error) {
                Some(Errno::NOENT | Errno::NOTDIR | Errno::LOOP) => {
                    return remove_state(state_dir).map(|()| None);
                }
                _ => return Err(error),
            },
        };

        let may_be_ours =
            state.inode.is_none_or(|inode| dir.stat().is_ok_and(|stat| stat.st_ino == inode));
        if may_be_ours && dir.lstat(OsStr::new(FILES)).is_ok() && state.inode.is_some() {
            return Ok(Some(Self { state_dir, volume, dir, state }));
        }
        if may_be_ours {
            // Its creation or removal was interrupted. If it is not empty, it is not the agent's
            // and rmdir leaves it alone.
            let _ = unlinkat(volume, state.name.as_str(), AtFlags::REMOVEDIR);
        }
        remove_state(state_dir).map(|()| None)
    }

    /// Creates a staging directory in `volume`.
    pub(super) fn create(state_dir: &'a Path, volume: &'a SafeDir) -> io::Result<Self> {
        // Use a random name so that an attacker cannot create it first.
        let name = format!(".shoal-{:016x}", RandomState::new().build_hasher().finish());
        let mut state = StagingState { name, inode: None, whole: None };
        state.write(state_dir)?;

        let created = mkdirat(volume, state.name.as_str(), Mode::RWXU).map_err(io::Error::from);
        let created = created.and_then(|()| {
            let dir = volume.open_dir_nofollow(Path::new(&state.name))?;
            restrict_to_root(&dir)?;
            state.inode = Some(dir.stat()?.st_ino);
            state.write(state_dir)?;
            mkdirat(&dir, FILES, Mode::RWXU)?;
            Ok(dir)
        });

        match created {
            Ok(dir) => Ok(Self { state_dir, volume, dir, state }),
            Err(error) => {
                // Report the original error rather than a cleanup error.
                let _ = unlinkat(volume, state.name.as_str(), AtFlags::REMOVEDIR);
                let _ = remove_state(state_dir);
                Err(error)
            }
        }
    }

    /// Opens the directory that receives the copied files.
    pub(super) fn files(&self) -> io::Result<SafeDir> {
        self.dir.open_dir_nofollow(Path::new(FILES))
    }

    pub(super) fn is_complete(&self) -> bool {
        self.state.whole.is_some()
    }

    /// Durably marks the copy as complete with `names` top-level entries. After this, the move is
    /// finished even after a crash.
    pub(super) fn mark_complete(&mut self, names: usize) -> io::Result<()> {
        self.state.whole = Some(names);
        self.state.write(self.state_dir)
    }

    /// Moves the copied files into the volume without replacing existing files.
    pub(super) fn finish(self, remove: Remove) -> io::Result<()> {
        let from = self.files()?;
        let volume = self.volume;
        let stat = from.stat()?;
        let mut visits_left =
            self.state.whole.unwrap_or_default().saturating_add(1) * MAX_VISITS_PER_ENTRY;

        let mut has_moved = true;
        while has_moved {
            has_moved = false;
            for entry in Dir::read_from(&from)? {
                let entry = entry?;
                let name = entry.file_name();
                if name == c"." || name == c".." {
                    continue;
                }

                visits_left = visits_left.checked_sub(1).ok_or_else(|| {
                    io::Error::other(
                        "another container is moving files back as fast as they are moved into \
                         place",
                    )
                })?;
                has_moved |= move_noreplace(&from, volume, name)?;
            }
        }

        // Privileged metadata was already filtered during the copy.
        let keeps_capabilities = true;
        copy_metadata(&from, volume, &stat, keeps_capabilities)?;
        self.remove(remove)?;
        // Removing the staging directory changed the volume's mtime.
        Ok(futimens(volume, &times(&stat))?)
    }

    /// Removes the staging directory and its contents.
    pub(super) fn remove(self, remove: Remove) -> io::Result<()> {
        // Go through the descriptor, because the name may now refer to another directory.
        let files = format!("/proc/self/fd/{}/{FILES}", self.dir.as_fd().as_raw_fd());
        match remove(Path::new(&files)) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
            _ => {}
        }
        // If the name refers to a non-empty directory, it is not the agent's.
        let _ = unlinkat(self.volume, self.state.name.as_str(), AtFlags::REMOVEDIR);
        // Sync before removing the state file, which may be on another disk.
        sync(self.volume)?;
        remove_state(self.state_dir)
    }
}

impl StagingState {
    /// Writes the state file durably. Call this before the change that it describes.
    fn write(&self, state_dir: &Path) -> io::Result<()> {
        let new = state_dir.join(format!("{STATE_FILE}.new"));
        fs::write(&new, serde_json::to_vec(self)?)?;
        sync(fs::File::open(&new)?)?;
        fs::rename(&new, state_dir.join(STATE_FILE))?;
        sync(SafeDir::from_path(state_dir)?)
    }
}

fn remove_state(state_dir: &Path) -> io::Result<()> {
    fs::remove_file(state_dir.join(STATE_FILE))
}

/// Restricts a new directory to root. It may have been swapped before it was opened: an empty
/// replacement is acceptable, and any other causes an error.
fn restrict_to_root(dir: &SafeDir) -> io::Result<()> {
    let check_empty = || match is_empty(dir)? {
        true => Ok(()),
        false => Err(io::Error::from(Errno::NOENT)),
    };
    check_empty()?;
    let (uid, gid): (Uid, Gid) = (geteuid(), getegid());
    fchown(dir, Some(uid), Some(gid))?;
    fchmod(dir, Mode::RWXU)?;
    check_empty()
}

/// Moves `name` without replacing an existing file. Returns false if the name is taken.
fn move_noreplace(from: &SafeDir, to: &SafeDir, name: &CStr) -> io::Result<bool> {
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
