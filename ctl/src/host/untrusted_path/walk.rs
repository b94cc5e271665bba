//! Resolves a path as the kernel does (path_resolution(7)), opening each component relative to its
//! parent's descriptor so that a concurrent rename cannot redirect the walk. After following a
//! symlink in an untrusted directory, the walk cannot leave that directory.

#[cfg_attr(not(target_os = "linux"), path = "walk/handle_portable.rs")]
mod handle;

use std::ffi::{OsStr, OsString};
use std::fs::File;
use std::io::{self, ErrorKind};
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};

use rustix::fs::{FileType, Mode, Stat, mkdir};
use rustix::io::Errno;
use shoal_files::path_walk::{PathWalk, Step};
use shoal_files::platform::file_id;
use shoal_files::{is_planted, kind, regular_at};

use self::handle::Handle;

/// A device and inode number.
pub(super) type FileId = (u64, u64);

/// Trust policy for path resolution. All paths passed to it are canonical.
pub(super) trait Rules {
    /// Returns whether an untrusted party can write to the directory and everything in it.
    fn is_untrusted(&self, dir: &Path, identity: FileId) -> bool;
}

/// How to treat a final symlink and missing components.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum ResolveMode {
    /// Follow a final symlink.
    Follow,
    /// Return a final symlink itself.
    NoFollow,
    /// Create missing components as directories.
    CreateDirs,
}

#[derive(Debug)]
struct SymlinkEscape(PathBuf);

impl std::error::Error for SymlinkEscape {}

impl std::fmt::Display for SymlinkEscape {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(
            f,
            "a symlink escapes {}, which a container or build may have written to; if you created \
             the symlink, specify its target directly",
            self.0.display()
        )
    }
}

/// Returns whether `error` reports a rejected symlink escape.
pub(crate) fn is_symlink_escape(error: &io::Error) -> bool {
    error.get_ref().is_some_and(|inner| inner.is::<SymlinkEscape>())
}

/// A resolved path, pinned by open descriptors.
#[derive(Debug)]
pub(crate) struct ResolvedPath {
    /// The parent directory, or the target itself if `name` is `.`.
    dir: Handle,
    pub(crate) name: OsString,
    /// Handle and metadata of the target, or `None` if it does not exist.
    entry: Option<(Handle, Stat)>,
    /// Canonical path at the time of resolution.
    pub(crate) real: PathBuf,
    /// Whether the target is inside an untrusted directory.
    pub(crate) is_untrusted: bool,
    /// Whether the target belongs to another user and is in a world-writable directory.
    pub(crate) is_planted: bool,
    /// Whether the path names an open file descriptor, such as /dev/stdout (proc_pid_fd(5)).
    pub(crate) is_descriptor: bool,
}

impl ResolvedPath {
    /// Returns the target's metadata, or `None` if it does not exist.
    pub(crate) fn stat(&self) -> Option<&Stat> {
        self.entry.as_ref().map(|(_, found)| found)
    }

    /// Returns the target's device and inode numbers, or `None` if it does not exist.
    pub(crate) fn identity(&self) -> Option<(u64, u64)> {
        self.stat().map(file_id)
    }

    /// Returns a `/proc/self/fd` path to the target. It survives renames and is valid while `self`
    /// is alive.
    pub(crate) fn fd_path(&self) -> io::Result<PathBuf> {
        Ok(self.entry.as_ref().ok_or(Errno::NOENT)?.0.path())
    }

    /// Returns a `/proc/self/fd` path to the parent directory.
    pub(crate) fn parent(&self) -> PathBuf {
        self.dir.path()
    }

    /// Returns the entry's path under the pinned parent, for calls that do not follow a final
    /// symlink.
    pub(crate) fn entry_path(&self) -> PathBuf {
        self.parent().join(&self.name)
    }

    /// Opens the target for reading. See [`super::UntrustedDirs::open_file`].
    pub(crate) fn read(&self) -> io::Result<File> {
        let is_dir = self.stat().is_some_and(|found| kind(found) == FileType::Directory);
        match self.is_untrusted && !is_dir {
            true => {
                regular_at(&self.fd_path()?)?.ok_or_else(|| io::Error::other("not a regular file"))
            }
            false => File::open(self.fd_path()?),
        }
    }
}

/// An open ancestor directory.
struct Level {
    dir: Handle,
    stat: Stat,
    real: PathBuf,
    is_untrusted: bool,
}

struct Walk<'a> {
    rules: &'a dyn Rules,
    /// Directories from the root to the current one. Never empty.
    levels: Vec<Level>,
    /// Index of the untrusted level that resolution may not leave, set once a symlink inside it is
    /// followed.
    floor: Option<usize>,
    /// The components that remain to be resolved.
    rest: PathWalk,
}

/// Resolves `path` one component at a time, refusing symlinks that escape an untrusted directory.
pub(super) fn walk(path: &Path, mode: ResolveMode, rules: &dyn Rules) -> io::Result<ResolvedPath> {
    if path.as_os_str().is_empty() {
        return Err(Errno::NOENT.into());
    }
    let mut walk = Walk { rules, levels: Vec::new(), floor: None, rest: PathWalk::new(path) };
    walk.restart_at(Handle::start(if path.is_absolute() { "/" } else { "." })?)?;
    let found = loop {
        let name = match walk.rest.next() {
            // An absolute path or symlink target has already restarted the walk.
            Some(Step::Root) => continue,
            Some(Step::Parent) => {
                walk.go_up()?;
                continue;
            }
            Some(Step::Name(name)) => name,
            None => ".".into(),
        };
        if let Some(found) = walk.step(name, mode)? {
            break found;
        }
    };

    // A trailing slash requires a directory.
    let is_file = found.stat().is_some_and(|found| kind(found) != FileType::Directory);
    if is_file && path.as_os_str().as_bytes().ends_with(b"/") {
        return Err(Errno::NOTDIR.into());
    }
    Ok(found)
}

impl Walk<'_> {
    /// Restarts at the given directory and opens all of its accessible ancestors.
    fn restart_at(&mut self, dir: Handle) -> io::Result<()> {
        self.levels.clear();
        let mut next = Some(dir);
        while let Some(dir) = next {
            let real = dir.canonical_path()?;
            let level = self.level(dir, real)?;
            // The root directory is its own parent.
            let is_own_parent = self
                .levels
                .last()
                .is_some_and(|below| file_id(&below.stat) == file_id(&level.stat));
            if is_own_parent {
                break;
            }
            next = level.dir.child("..".as_ref()).ok();
            self.levels.push(level);
        }
        self.levels.reverse();

        // If the top is not our root, it is a container's rootfs or a container may have blocked
        // the ascent. Treat it as untrusted.
        self.levels[0].is_untrusted |=
            file_id(&self.levels[0].stat) != file_id(&rustix::fs::stat("/")?);
        Ok(())
    }

    fn level(&self, dir: Handle, real: PathBuf) -> io::Result<Level> {
        let stat = dir.stat()?;
        Ok(Level { is_untrusted: self.rules.is_untrusted(&real, file_id(&stat)), dir, stat, real })
    }

    fn current(&self) -> &Level {
        &self.levels[self.levels.len() - 1]
    }

    fn escape_error(&self, floor: usize) -> io::Error {
        io::Error::other(SymlinkEscape(self.levels[floor].real.clone()))
    }

    /// Resolves `..`, unless that would leave the directory at `floor`.
    fn go_up(&mut self) -> io::Result<()> {
        if let Some(floor) = self.floor
            && floor + 1 == self.levels.len()
        {
            return Err(self.escape_error(floor));
        }
        if self.levels.len() > 1 {
            self.levels.pop();
            return Ok(());
        }
        self.restart_at(self.current().dir.child("..".as_ref())?)
    }

    /// Resolves one component. Returns `Some` after the last one.
    fn step(&mut self, name: OsString, mode: ResolveMode) -> io::Result<Option<ResolvedPath>> {
        let is_last = self.rest.is_finished();
        let opened = match self.current().dir.child(&name) {
            Err(Errno::NOENT) if mode == ResolveMode::CreateDirs => self.create_dir(&name)?,
            Err(Errno::NOENT) if is_last => return self.finish(name, None, false).map(Some),
            opened => opened?,
        };
        let found = opened.stat()?;
        match kind(&found) {
            FileType::Symlink if !is_last || mode != ResolveMode::NoFollow => {
                self.follow(name, &opened, &found)
            }
            _ if is_last => self.finish(name, Some((opened, found)), false).map(Some),
            FileType::Directory => {
                self.levels.push(self.level(opened, self.current().real.join(name))?);
                Ok(None)
            }
            _ => Err(Errno::NOTDIR.into()),
        }
    }

    fn create_dir(&self, name: &OsStr) -> io::Result<Handle> {
        match mkdir(self.current().dir.path().join(name), Mode::from_raw_mode(0o777)) {
            Ok(()) | Err(Errno::EXIST) => Ok(self.current().dir.child(name)?),
            Err(error) => Err(error.into()),
        }
    }

    /// Follows the symlink `name` by queuing its target's components. Returns `Some` only if a
    /// /proc magic link ends the path.
    fn follow(
        &mut self,
        name: OsString,
        link: &Handle,
        found: &Stat,
    ) -> io::Result<Option<ResolvedPath>> {
        if is_planted(found, &self.current().stat) {
            return Err(planted_error(&self.current().real.join(name)));
        }
        // Use the innermost untrusted directory, whose writer may have no access to the outer ones.
        self.floor = self.floor.max(self.levels.iter().rposition(|level| level.is_untrusted));
        if self.floor.is_none()
            && let Some(opened) = link.magic_target(&self.current().dir, &name)?
        {
            return self.follow_magic_link(name, opened);
        }

        let target = link.read_link()?;
        let mut target = Path::new(OsStr::from_bytes(target.as_bytes()));
        if target.is_absolute() {
            match self.floor {
                None => self.restart_at(Handle::start("/")?)?,
                // The target must be inside the untrusted directory, where the walk continues.
                Some(floor) => {
                    target = target
                        .strip_prefix(&self.levels[floor].real)
                        .map_err(|_| self.escape_error(floor))?;
                    self.levels.truncate(floor + 1);
                }
            }
        }
        self.rest.follow(target)?;
        Ok(None)
    }

    /// Continues at `opened`, the target of a /proc magic link.
    fn follow_magic_link(
        &mut self,
        name: OsString,
        opened: Handle,
    ) -> io::Result<Option<ResolvedPath>> {
        // The link counts against the limit, but adds no components.
        self.rest.follow(Path::new(""))?;
        let found = opened.stat()?;
        if kind(&found) != FileType::Directory {
            return match self.rest.is_finished() {
                true => self.finish(name, Some((opened, found)), true).map(Some),
                false => Err(Errno::NOTDIR.into()),
            };
        }
        self.restart_at(opened)?;
        Ok(None)
    }

    /// Builds the result for `name` in the current directory. `entry` is `None` if it does not
    /// exist, and `is_descriptor` is set if a /proc magic link led to it.
    fn finish(
        &self,
        name: OsString,
        entry: Option<(Handle, Stat)>,
        is_descriptor: bool,
    ) -> io::Result<ResolvedPath> {
        let current = self.current();
        Ok(ResolvedPath {
            dir: current.dir.try_clone()?,
            real: if name == "." { current.real.clone() } else { current.real.join(&name) },
            is_untrusted: self.levels.iter().any(|level| level.is_untrusted),
            is_planted: entry.as_ref().is_some_and(|(_, found)| is_planted(found, &current.stat)),
            is_descriptor,
            name,
            entry,
        })
    }
}

/// Creates the error for a path for which [`ResolvedPath::is_planted`] is set.
pub(crate) fn planted_error(path: &Path) -> io::Error {
    let message = format!(
        "refusing to use {}: it is owned by another user and is in a world-writable directory",
        path.display()
    );
    io::Error::new(ErrorKind::PermissionDenied, message)
}

#[cfg(test)]
mod tests;
