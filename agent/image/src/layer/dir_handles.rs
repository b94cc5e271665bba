//! Open handles of a layer's directories.
//!
//! Every path of an archive is followed by the kernel with `RESOLVE_IN_ROOT` from the layer's own
//! root: a `..` or a symbolic link, however it got there, ends inside the layer (openat2(2)).
//! Handles are kept, since an archive's neighbours share their directory.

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

/// Handles kept open at once, far below the usual limit of 1,024 for a process.
const MAX_OPEN: usize = 64;
/// Of a processor, for all paths of an archive that lead through links. An honest one takes microseconds; by forty long links
/// it takes milliseconds, and a few kilobytes can name it a million times.
const FOR_LINKS: Duration = Duration::from_secs(3);
pub(crate) const OPAQUE: &str = "trusted.overlay.opaque";

/// The directories below one root.
pub(super) struct Directories {
    root: Rc<OwnedFd>,
    open: HashMap<Vec<u8>, Rc<OwnedFd>>,
    /// What is left of [`FOR_LINKS`].
    for_links: Duration,
}

impl Directories {
    /// `root` must exist.
    pub(super) fn new(root: &Path) -> io::Result<Self> {
        let flags = OFlags::RDONLY | OFlags::DIRECTORY | OFlags::CLOEXEC;
        let root = rustix::fs::open(root, flags, Mode::empty())?;
        Ok(Self { root: Rc::new(root), open: HashMap::new(), for_links: FOR_LINKS })
    }

    /// The directory at a clean path (`a/b`, or nothing for the root) that must exist.
    pub(super) fn existing(&mut self, path: &[u8]) -> io::Result<Rc<OwnedFd>> {
        if path.is_empty() {
            return Ok(Rc::clone(&self.root));
        }
        if let Some(handle) = self.open.get(path) {
            return Ok(Rc::clone(handle));
        }
        let handle = Rc::new(self.resolve(path)?);
        self.remember(path, &handle);
        Ok(handle)
    }

    /// The directory at a clean path; what is missing of it is made, as root's and 0755.
    ///
    /// A path may have two thousand parts: each is looked up in its parent, not from the root.
    pub(super) fn ensure(&mut self, path: &[u8]) -> io::Result<Rc<OwnedFd>> {
        let mut missing = Vec::new();
        let mut found = path;
        let mut directory = loop {
            match self.existing(found) {
                // A parent may also be hidden behind a whiteout that came before it.
                Err(error) if is(&error, Errno::NOENT) || is(&error, Errno::NOTDIR) => {
                    missing.push(found);
                    found = split(found).0;
                }
                result => break result?,
            }
        };
        for path in missing.into_iter().rev() {
            let name = split(path).1;
            let handle = if make(&directory, name, false)? {
                let handle = open_child(&directory, name)?;
                rustix::fs::fchmod(&handle, Mode::from_raw_mode(0o755))?;
                handle
            } else {
                self.resolve(path)?
            };
            directory = Rc::new(handle);
            self.remember(path, &directory);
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
            Err(error) if is(&error, Errno::LOOP) => {}
            result => return result,
        }
        if self.for_links.is_zero() {
            return Err(io::Error::other("the archive's links take too long to follow"));
        }
        let before = worked();
        let result = open(ResolveFlags::NO_MAGICLINKS);
        self.for_links = self.for_links.saturating_sub(worked().saturating_sub(before));
        result
    }

    /// Keeps a handle of a directory that the caller has opened.
    pub(super) fn remember(&mut self, path: &[u8], handle: &Rc<OwnedFd>) {
        if self.open.len() >= MAX_OPEN {
            self.open.clear();
        }
        self.open.insert(path.to_vec(), Rc::clone(handle));
    }

    /// Forgets the handles: a directory or a link has been replaced, so paths lead elsewhere.
    pub(super) fn forget(&mut self) {
        self.open.clear();
    }
}

/// Parent and name of a clean path.
pub(super) fn split(path: &[u8]) -> (&[u8], &[u8]) {
    match path.iter().rposition(|b| *b == b'/') {
        Some(slash) => (&path[..slash], &path[slash + 1..]),
        None => (&[], path),
    }
}

/// Makes a directory unless there is one. Returns whether it was made.
///
/// One that takes the place of a whiteout is opaque, as the whiteout has removed what lies below.
/// Any other thing in its place is an error, or replaced when the archive has an entry for the
/// directory itself (`replace`).
pub(super) fn make(parent: &OwnedFd, name: &[u8], replace: bool) -> io::Result<bool> {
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
        // A link to a directory stands for it until an entry of its own says otherwise.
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

/// Opens a directory by its own name, never through a link.
pub(super) fn open_child(parent: &OwnedFd, name: &[u8]) -> io::Result<OwnedFd> {
    let flags = OFlags::RDONLY | OFlags::DIRECTORY | OFlags::NOFOLLOW | OFlags::CLOEXEC;
    Ok(rustix::fs::openat(parent, name, flags, Mode::empty())?)
}

/// Hides everything that lower layers have in a directory (kernel's overlayfs.rst, "whiteouts and
/// opaque directories").
pub(super) fn set_opaque(directory: &OwnedFd) -> io::Result<()> {
    Ok(rustix::fs::fsetxattr(directory, OPAQUE, b"y", XattrFlags::empty())?)
}

/// A character device 0:0 hides the same name in lower layers.
pub(crate) fn is_whiteout(stat: &rustix::fs::Stat) -> bool {
    FileType::from_raw_mode(stat.st_mode) == FileType::CharacterDevice && stat.st_rdev == 0
}

/// What this thread has had of a processor.
fn worked() -> Duration {
    Duration::try_from(clock_gettime(ClockId::ThreadCPUTime)).unwrap_or_default()
}

pub(super) fn is(error: &io::Error, errno: Errno) -> bool {
    error.raw_os_error() == Some(errno.raw_os_error())
}
