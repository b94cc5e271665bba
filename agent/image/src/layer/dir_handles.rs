//! Opens and caches the directories of a layer during extraction.
//!
//! Archive paths are resolved with `RESOLVE_IN_ROOT` from the layer root, so neither `..` nor a
//! symlink can escape (openat2(2)). Handles are cached because consecutive entries usually share a
//! directory.

use std::collections::HashMap;
use std::ffi::OsStr;
use std::io;
use std::os::fd::OwnedFd;
use std::os::unix::ffi::OsStrExt;
use std::path::Path;
use std::rc::Rc;
use std::time::Duration;

use rustix::fs::{AtFlags, FileType, Mode, OFlags, ResolveFlags, XattrFlags};
use rustix::io::Errno;
use rustix::time::{ClockId, clock_gettime};

/// Maximum number of cached handles, well below the usual limit of 1,024 descriptors.
const MAX_OPEN: usize = 64;
/// CPU time budget per archive for resolving paths through symlinks. A normal path takes
/// microseconds, but a chain of 40 long symlinks takes milliseconds, and a few kilobytes of archive
/// can use it a million times.
const SYMLINK_CPU_BUDGET: Duration = Duration::from_secs(3);
pub(crate) const OPAQUE: &str = "trusted.overlay.opaque";

/// A cache of open directories below one root.
pub(super) struct Directories {
    root: Rc<OwnedFd>,
    open: HashMap<Vec<u8>, Rc<OwnedFd>>,
    /// The unused part of [`SYMLINK_CPU_BUDGET`].
    symlink_budget: Duration,
}

impl Directories {
    /// Opens `root`, which must exist.
    pub(super) fn new(root: &Path) -> io::Result<Self> {
        let flags = OFlags::RDONLY | OFlags::DIRECTORY | OFlags::CLOEXEC;
        let root = rustix::fs::open(root, flags, Mode::empty())?;
        Ok(Self { root: Rc::new(root), open: HashMap::new(), symlink_budget: SYMLINK_CPU_BUDGET })
    }

    /// Opens the existing directory at a normalized path, such as `a/b`. The empty path is the
    /// root.
    pub(super) fn existing(&mut self, path: &[u8]) -> io::Result<Rc<OwnedFd>> {
        if path.is_empty() {
            return Ok(Rc::clone(&self.root));
        }
        if let Some(handle) = self.open.get(path) {
            return Ok(Rc::clone(handle));
        }
        let handle = Rc::new(self.resolve(path)?);
        self.cache(path, &handle);
        Ok(handle)
    }

    /// Opens the directory at a normalized path, creating missing components as root with mode
    /// 0755.
    ///
    /// A path can have 2,000 components, so each is created relative to its parent instead of the
    /// root.
    pub(super) fn ensure(&mut self, path: &[u8]) -> io::Result<Rc<OwnedFd>> {
        let mut missing = Vec::new();
        let mut found = path;
        let mut directory = loop {
            match self.existing(found) {
                // ENOTDIR can mean that an earlier whiteout occupies a parent's name.
                Err(error) if is_errno(&error, Errno::NOENT) || is_errno(&error, Errno::NOTDIR) => {
                    missing.push(found);
                    found = split(found).0;
                }
                result => break result?,
            }
        };
        for path in missing.into_iter().rev() {
            let name = split(path).1;
            let handle = if create(&directory, name, false)? {
                let handle = open_child(&directory, name)?;
                rustix::fs::fchmod(&handle, Mode::from_raw_mode(0o755))?;
                handle
            } else {
                self.resolve(path)?
            };
            directory = Rc::new(handle);
            self.cache(path, &directory);
        }
        Ok(directory)
    }

    fn resolve(&mut self, path: &[u8]) -> io::Result<OwnedFd> {
        let flags = OFlags::RDONLY | OFlags::DIRECTORY | OFlags::CLOEXEC;
        let open = |links| {
            let how = ResolveFlags::IN_ROOT | links;
            shoal_files::resolve(&*self.root, Path::new(OsStr::from_bytes(path)), flags, how)
        };
        match open(ResolveFlags::NO_SYMLINKS) {
            Err(error) if is_errno(&error, Errno::LOOP) => {}
            result => return result,
        }
        if self.symlink_budget.is_zero() {
            return Err(io::Error::other("the archive's symlinks take too long to resolve"));
        }
        let before = thread_cpu_time();
        let result = open(ResolveFlags::NO_MAGICLINKS);
        self.symlink_budget =
            self.symlink_budget.saturating_sub(thread_cpu_time().saturating_sub(before));
        result
    }

    /// Caches a directory handle that the caller has opened.
    pub(super) fn cache(&mut self, path: &[u8], handle: &Rc<OwnedFd>) {
        if self.open.len() >= MAX_OPEN {
            self.open.clear();
        }
        self.open.insert(path.to_vec(), Rc::clone(handle));
    }

    /// Clears the cache. Call this after replacing a directory or symlink, because paths may
    /// resolve differently.
    pub(super) fn invalidate(&mut self) {
        self.open.clear();
    }
}

/// Splits a normalized path into its parent and file name.
pub(super) fn split(path: &[u8]) -> (&[u8], &[u8]) {
    match path.iter().rposition(|b| *b == b'/') {
        Some(slash) => (&path[..slash], &path[slash + 1..]),
        None => (&[], path),
    }
}

/// Creates a directory unless one exists, and returns whether it was created.
///
/// A directory that replaces a whiteout is marked opaque so that lower layers stay hidden. Any
/// other file is replaced only if `replace` is set, meaning that the archive has an entry for the
/// directory.
pub(super) fn create(parent: &OwnedFd, name: &[u8], replace: bool) -> io::Result<bool> {
    let mode = Mode::from_raw_mode(0o700);
    match rustix::fs::mkdirat(parent, name, mode) {
        Ok(()) => return Ok(true),
        Err(Errno::EXIST) => {}
        Err(error) => return Err(error.into()),
    }
    let stat = rustix::fs::statat(parent, name, AtFlags::SYMLINK_NOFOLLOW)?;
    let whiteout = is_whiteout(&stat);
    match FileType::from_raw_mode(stat.st_mode) {
        FileType::Directory => return Ok(false),
        // Keep a symlink as the parent unless the archive has an explicit directory entry for it.
        FileType::Symlink if !replace => return Ok(false),
        _ if !replace && !whiteout => return Err(Errno::NOTDIR.into()),
        _ => {}
    }
    rustix::fs::unlinkat(parent, name, AtFlags::empty())?;
    rustix::fs::mkdirat(parent, name, mode)?;
    if whiteout {
        set_opaque(&open_child(parent, name)?)?;
    }
    Ok(true)
}

/// Opens a subdirectory without following a symlink.
pub(super) fn open_child(parent: &OwnedFd, name: &[u8]) -> io::Result<OwnedFd> {
    let flags = OFlags::RDONLY | OFlags::DIRECTORY | OFlags::NOFOLLOW | OFlags::CLOEXEC;
    Ok(rustix::fs::openat(parent, name, flags, Mode::empty())?)
}

/// Marks a directory as opaque, hiding its contents in lower layers (overlayfs.rst, "whiteouts and
/// opaque directories").
pub(super) fn set_opaque(directory: &OwnedFd) -> io::Result<()> {
    Ok(rustix::fs::fsetxattr(directory, OPAQUE, b"y", XattrFlags::empty())?)
}

/// Returns whether the file is an overlayfs whiteout: a 0:0 character device that hides the name in
/// lower layers.
pub(crate) fn is_whiteout(stat: &rustix::fs::Stat) -> bool {
    FileType::from_raw_mode(stat.st_mode) == FileType::CharacterDevice && stat.st_rdev == 0
}

/// Returns the CPU time used by the current thread.
fn thread_cpu_time() -> Duration {
    Duration::try_from(clock_gettime(ClockId::ThreadCPUTime)).unwrap_or_default()
}

pub(super) fn is_errno(error: &io::Error, errno: Errno) -> bool {
    error.raw_os_error() == Some(errno.raw_os_error())
}
