//! Race-free access to paths in a container's rootfs.
//!
//! An attacker who controls the image, a volume or a container process can change a path while it
//! is being resolved (TOCTOU). Each path is therefore resolved once ([`SafeDir`]) and then used
//! through its file descriptor.

use std::fs::File;
use std::io::{self, Read, Write};
use std::os::fd::{AsFd, AsRawFd, BorrowedFd, OwnedFd};
use std::os::unix::fs::MetadataExt;
use std::path::{Component, Path, PathBuf};

use nix::errno::Errno;
use nix::fcntl::{OFlag, openat};
use nix::sys::stat::{FileStat, Mode, SFlag, fstat, makedev, mkdirat};
use rustix::fs::{OFlags, ResolveFlags};
use shoal_files::SafeDir;

use crate::init_config::IdRange;
use crate::rootfs::path_resolver::PathResolver;
use crate::sys;

/// Maximum size in bytes of a container-controlled file, such as /etc/passwd, that the runtime
/// reads.
const MAX_READ_SIZE: u64 = 16 << 20;

/// Capabilities that bypass file permissions: CAP_CHOWN, CAP_DAC_OVERRIDE, CAP_DAC_READ_SEARCH,
/// CAP_FOWNER and CAP_FSETID.
const FILE_OVERRIDE_CAPS: u64 = 0b1_1111;

pub(crate) struct Root {
    dir: SafeDir,
    /// ID mapping, if the container has a user namespace.
    users: Option<IdRange>,
    /// Restrictions on path resolution, in addition to confinement to the rootfs.
    restrictions: ResolveFlags,
    trusted: TrustScope,
}

/// The files for which [`Root::read`] may use capabilities that bypass file permissions.
#[derive(Clone, Copy)]
pub(crate) enum TrustScope {
    All,
    /// Only files on the rootfs mount itself.
    Image,
    Nothing,
}

/// Error for a path that the container's root user is not permitted to create. Holds that user's
/// host UID.
#[derive(Debug, thiserror::Error)]
#[error(
    "the path does not exist in the host directory, and the container's root user (host UID {0}) \
     is not permitted to create it; create it on the host first"
)]
pub(crate) struct CreateDenied(u32);

impl CreateDenied {
    pub(crate) fn is(error: &io::Error) -> bool {
        error.get_ref().is_some_and(<dyn std::error::Error + Send + Sync>::is::<Self>)
    }
}

impl Root {
    /// Opens the root directory of the current process.
    pub(crate) fn current() -> io::Result<Self> {
        Self::at(Path::new("/"))
    }

    /// Opens a host directory as a rootfs.
    pub(crate) fn at(dir: &Path) -> io::Result<Self> {
        SafeDir::from_path(dir).map(|dir| Self {
            dir,
            users: None,
            restrictions: ResolveFlags::empty(),
            trusted: TrustScope::All,
        })
    }

    /// Sets the container's ID mapping, so that [`Self::create_in`] creates files with the
    /// permissions of the container's root user.
    pub(crate) fn with_users(self, users: Option<IdRange>) -> Self {
        Self { users, ..self }
    }

    /// Sets additional restrictions on path resolution.
    pub(crate) fn with_restrictions(self, restrictions: ResolveFlags) -> Self {
        Self { restrictions, ..self }
    }

    /// Limits privileged reads to `trusted`, for a container that may have mounted host directories
    /// elsewhere.
    pub(crate) fn with_trust_scope(self, trusted: TrustScope) -> Self {
        Self { trusted, ..self }
    }

    fn try_clone(&self) -> io::Result<Self> {
        Ok(Self { dir: self.as_fd().try_clone_to_owned()?.into(), ..*self })
    }

    /// Resolves `path` for access with more privileges than the container has. Returns a root that
    /// rejects symlinks and the resolved path. Returns `None` if the path crosses a symlink inside
    /// a mount, which another container may have planted.
    pub(crate) fn resolve_trusted(&self, path: &Path) -> Option<(Self, PathBuf)> {
        let resolved = PathResolver::new(self.try_clone().ok()?.dir).resolve_in_rootfs(path)?;
        Some((self.try_clone().ok()?.with_restrictions(ResolveFlags::NO_SYMLINKS), resolved))
    }

    /// Returns a root for the mount `tree`, with the same ID mapping.
    pub(crate) fn for_mount(&self, tree: impl AsFd) -> io::Result<Self> {
        let path = format!("/proc/self/fd/{}", tree.as_fd().as_raw_fd());
        Ok(Self::at(Path::new(&path))?.with_users(self.users))
    }

    /// Opens `path`, resolving it as a process in the container would.
    pub(crate) fn open(&self, path: &Path, flags: OFlags) -> io::Result<OwnedFd> {
        self.dir.resolve(
            path,
            flags,
            ResolveFlags::IN_ROOT | ResolveFlags::NO_MAGICLINKS | self.restrictions,
        )
    }

    /// Opens `path` without following symlinks. A symlink in any component fails with ELOOP.
    pub(crate) fn open_no_symlinks(&self, path: &Path, flags: OFlags) -> io::Result<OwnedFd> {
        self.dir.resolve(path, flags, ResolveFlags::IN_ROOT | ResolveFlags::NO_SYMLINKS)
    }

    /// Runs `create` to create an entry in `dir`. If the directory or an ancestor has an owner
    /// outside the container's ID range, it is accessed with only the permissions of the
    /// container's root user. The image controls what is created and, through symlinks, where.
    pub(crate) fn create_in<T>(&self, dir: &OwnedFd, create: impl FnOnce() -> T) -> io::Result<T> {
        let Some(users) = self.users else { return Ok(create()) };
        let is_container_owned = |found: &FileStat| users.contains((found.st_uid, found.st_gid));
        let open = |dir: &OwnedFd, name: &str| {
            openat(dir, name, OFlag::O_PATH | OFlag::O_CLOEXEC, Mode::empty())
        };
        let file_id = |found: &FileStat| (found.st_dev, found.st_ino);

        // Walk up to the root, and check that the container's root user may search every directory
        // that the container does not own.
        let mut ancestor = dir.try_clone()?;
        let mut top = file_id(&fstat(self)?);
        loop {
            let found = fstat(&ancestor)?;
            if !is_container_owned(&found) {
                without_file_caps(|| open(&ancestor, "."))?
                    .map_err(|error| self.creation_error(error))?;
            }
            if file_id(&found) == top {
                break;
            }
            ancestor = open(&ancestor, "..")?;
            // The directory was moved out of the rootfs concurrently, and the walk has reached the
            // real root.
            if file_id(&fstat(&ancestor)?) == file_id(&found) {
                top = file_id(&found);
            }
        }

        if is_container_owned(&fstat(dir)?) { Ok(create()) } else { without_file_caps(create) }
    }

    /// Converts a failure to create a path into an I/O error, explaining EACCES in a user
    /// namespace.
    pub(crate) fn creation_error(&self, error: Errno) -> io::Error {
        match (error, self.users) {
            (Errno::EACCES, Some(users)) => {
                io::Error::new(io::ErrorKind::PermissionDenied, CreateDenied(users.uid))
            }
            _ => error.into(),
        }
    }

    /// Opens a directory, creating it and its parents if they are missing.
    pub(crate) fn create_dir_all(&self, path: &Path) -> io::Result<OwnedFd> {
        match self.open(path, OFlags::PATH | OFlags::DIRECTORY) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => {}
            other => return other,
        }
        let mut current = self.open(Path::new("/"), OFlags::PATH)?;
        let mut walked = PathBuf::from("/");
        for part in path.components().filter(|part| matches!(part, Component::Normal(_))) {
            walked.push(part);
            let mode = Mode::from_bits_truncate(0o755);
            match self.create_in(&current, || mkdirat(&current, part.as_os_str(), mode))? {
                Ok(()) | Err(Errno::EEXIST) => {}
                Err(error) => return Err(self.creation_error(error)),
            }
            current = self.open(&walked, OFlags::PATH | OFlags::DIRECTORY)?;
        }
        Ok(current)
    }

    /// Reads a regular file into a string. `mounts` lists the requested mount destinations.
    ///
    /// Symlinks are not followed into mounts: the image could point one at a file that only host
    /// root may read. Mounts that a symlink redirected onto `path` are rejected too. The image can
    /// also request a mount and use a symlink to stack another on top, so a mounted file must be
    /// world-readable.
    pub(crate) fn read(&self, path: &str, mounts: &[&Path]) -> io::Result<String> {
        let path = Path::new(path);
        let same_mount =
            ResolveFlags::IN_ROOT | ResolveFlags::NO_MAGICLINKS | ResolveFlags::NO_XDEV;
        let (dir, name) = shoal_files::split(path);

        let is_file_mounted = mounts.contains(&path);
        let is_dir_mounted = mounts.contains(&dir);
        let open_confined = |flags| match (is_file_mounted, is_dir_mounted) {
            (true, _) => self.open_no_symlinks(path, flags),
            (false, true) => {
                let dir = self.dir.open_dir_nofollow(dir.strip_prefix("/").unwrap_or(dir))?;
                // The mounted directory must be searchable by all users.
                match dir.stat()?.st_mode & libc::S_IXOTH {
                    0 => Err(io::ErrorKind::PermissionDenied.into()),
                    // A symlink could point into an inaccessible directory.
                    _ => {
                        dir.resolve(Path::new(name), flags, same_mount | ResolveFlags::NO_SYMLINKS)
                    }
                }
            }
            (false, false) => self.dir.resolve(path, flags, same_mount),
        };

        let is_mounted = is_dir_mounted || is_file_mounted;
        let open = |flags| match (self.trusted, is_mounted) {
            (TrustScope::All, _) | (TrustScope::Image, false) => open_confined(flags),
            _ => without_file_caps(|| open_confined(flags))?,
        };

        // The image could put a device here, and opening a device can have side effects.
        if !File::from(open(OFlags::PATH)?).metadata()?.is_file() {
            return Err(io::ErrorKind::InvalidData.into());
        }
        // O_NONBLOCK prevents a hang if the file was replaced with a FIFO after the check.
        let file = File::from(open(OFlags::RDONLY | OFlags::NONBLOCK | OFlags::NOCTTY)?);
        let found = file.metadata()?;
        if !found.is_file() || found.len() > MAX_READ_SIZE {
            return Err(io::ErrorKind::InvalidData.into());
        }
        if is_mounted && found.mode() & libc::S_IROTH == 0 {
            return Err(io::ErrorKind::PermissionDenied.into());
        }

        let mut text = Vec::new();
        file.take(MAX_READ_SIZE).read_to_end(&mut text)?;
        // Names in these files may use any encoding.
        Ok(String::from_utf8_lossy(&text).into_owned())
    }

    /// Verifies that `path` is the character device with the given major and minor numbers. Uses
    /// O_PATH, because opening an unknown file could block or have side effects.
    pub(crate) fn find_device(&self, path: &str, number: (u64, u64)) -> io::Result<OwnedFd> {
        let found = self.open_no_symlinks(Path::new(path), OFlags::PATH);
        found.and_then(|found| check_device(found, number)).map_err(wrong_device(path))
    }

    /// Verifies the character device at `path` and opens it for reading and writing.
    pub(crate) fn open_device(&self, path: &str, number: (u64, u64)) -> io::Result<OwnedFd> {
        self.find_device(path, number)?;
        let opened = self.open_no_symlinks(Path::new(path), OFlags::RDWR | OFlags::NOCTTY);
        opened.and_then(|opened| check_device(opened, number)).map_err(wrong_device(path))
    }

    /// Opens the container's /proc and verifies that it is a procfs mount.
    pub(crate) fn procfs(&self) -> io::Result<Procfs> {
        let found = self.dir.open_dir_nofollow(Path::new("proc"))?;
        match is_procfs(found.as_fd())? {
            true => Ok(Procfs(found)),
            false => Err(io::Error::other("the container's /proc is not a procfs mount")),
        }
    }
}

/// Runs `work` without the capabilities that bypass file permissions.
fn without_file_caps<T>(work: impl FnOnce() -> T) -> io::Result<T> {
    let permitted = sys::permitted_capabilities()?;
    sys::set_capabilities(permitted & !FILE_OVERRIDE_CAPS, permitted, 0)?;
    let done = work();
    sys::set_capabilities(permitted, permitted, 0)?;
    Ok(done)
}

impl AsFd for Root {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.dir.as_fd()
    }
}

/// Major and minor device numbers of /dev/null.
pub(crate) const DEV_NULL: (u64, u64) = (1, 3);

fn wrong_device(path: &str) -> impl FnOnce(io::Error) -> io::Error {
    move |error| io::Error::other(format!("cannot open {path} in the container: {error}"))
}

fn check_device(found: OwnedFd, (major, minor): (u64, u64)) -> io::Result<OwnedFd> {
    let stat = fstat(&found)?;
    let is_character = stat.st_mode & SFlag::S_IFMT.bits() == SFlag::S_IFCHR.bits();
    match is_character && stat.st_rdev == makedev(major, minor) {
        true => Ok(found),
        false => Err(io::Error::other("not the expected character device")),
    }
}

/// A container's procfs. Lookups fail if they cross a mount point, so writes cannot be redirected
/// to another file.
pub(crate) struct Procfs(SafeDir);

pub(crate) fn is_procfs(opened: BorrowedFd<'_>) -> io::Result<bool> {
    Ok(rustix::fs::fstatfs(opened)?.f_type == rustix::fs::PROC_SUPER_MAGIC)
}

impl Procfs {
    /// Writes `text` to a file relative to /proc. `self/` refers to the current process.
    pub(crate) fn write(&self, file: &str, text: &str) -> io::Result<()> {
        self.open(file)?.write_all(text.as_bytes())
    }

    /// Opens a file relative to /proc for writing.
    pub(crate) fn open(&self, file: &str) -> io::Result<File> {
        self.open_with(file, OFlags::WRONLY)
    }

    /// Reads a file relative to /proc.
    pub(crate) fn read(&self, file: &str) -> io::Result<String> {
        io::read_to_string(self.open_with(file, OFlags::RDONLY)?)
    }

    fn open_with(&self, file: &str, flags: OFlags) -> io::Result<File> {
        let resolve = ResolveFlags::BENEATH | ResolveFlags::NO_XDEV | ResolveFlags::NO_MAGICLINKS;
        self.0.resolve(Path::new(file), flags, resolve).map(File::from)
    }
}
