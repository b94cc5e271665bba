//! A container's root, as the way of the runtime to what it reads, writes and mounts over in there: whoever
//! owns an image, a volume or a process of the container may change any path while it is walked. So each
//! is walked once ([`Folder`]), and what was opened is used by its descriptor.

use std::fs::File;
use std::io::{self, Read, Write};
use std::os::fd::{AsFd, AsRawFd, BorrowedFd, OwnedFd};
use std::os::unix::fs::MetadataExt;
use std::path::{Component, Path, PathBuf};

use nix::errno::Errno;
use nix::fcntl::{OFlag, openat};
use nix::sys::stat::{FileStat, Mode, SFlag, fstat, makedev, mkdirat};
use rustix::fs::{OFlags, ResolveFlags};
use shoal_files::Folder;

use crate::init_config::IdRange;
use crate::rootfs::path_resolver::View;
use crate::sys;

/// What of a file like /etc/passwd is read: it is the container's, and may be without an end.
const MOST_READ: u64 = 16 << 20;

/// CAP_CHOWN, CAP_DAC_OVERRIDE, CAP_DAC_READ_SEARCH, CAP_FOWNER and CAP_FSETID: rights over others' files.
const OVER_FILES: u64 = 0b1_1111;

pub(crate) struct Root {
    folder: Folder,
    /// The host's numbers of the container's users, where it has its own.
    users: Option<IdRange>,
    /// What no path may do, besides leading out.
    refused: ResolveFlags,
    trusted: Trusted,
}

/// What [`Root::read`] reads by rights over others' files.
#[derive(Clone, Copy)]
pub(crate) enum Trusted {
    All,
    /// The root's own mount.
    Image,
    Nothing,
}

/// What a container's root, who is this user of the host's, may not make.
#[derive(Debug, thiserror::Error)]
#[error(
    "it is missing in a folder of the host's, where the container's root is user {0} and may not make it; make it there first"
)]
pub(crate) struct NotMade(u32);

impl NotMade {
    pub(crate) fn is(error: &io::Error) -> bool {
        error.get_ref().is_some_and(<dyn std::error::Error + Send + Sync>::is::<Self>)
    }
}

impl Root {
    /// That of this process.
    pub(crate) fn own() -> io::Result<Self> {
        Self::at(Path::new("/"))
    }

    /// A folder of the host's that is one.
    pub(crate) fn at(folder: &Path) -> io::Result<Self> {
        Folder::at(folder).map(|folder| Self {
            folder,
            users: None,
            refused: ResolveFlags::empty(),
            trusted: Trusted::All,
        })
    }

    /// The same of a container with these users, whose root this process makes files as ([`Self::make`]).
    pub(crate) fn with_users(self, users: Option<IdRange>) -> Self {
        Self { users, ..self }
    }

    /// The same where paths may not do that.
    pub(crate) fn refusing(self, refused: ResolveFlags) -> Self {
        Self { refused, ..self }
    }

    /// The same of a container that may have put folders of the host's anywhere else.
    pub(crate) fn trusting(self, trusted: Trusted) -> Self {
        Self { trusted, ..self }
    }

    fn try_clone(&self) -> io::Result<Self> {
        Ok(Self { folder: self.as_fd().try_clone_to_owned()?.into(), ..*self })
    }

    /// A path to be walked with more rights than the container has, and the root for that. None where a link in a mount is on its way,
    /// which may be another container's.
    pub(crate) fn own_way(&self, path: &Path) -> Option<(Self, PathBuf)> {
        let way = View::of(self.try_clone().ok()?.folder).own_way(path)?;
        Some((self.try_clone().ok()?.refusing(ResolveFlags::NO_SYMLINKS), way))
    }

    /// One of its mounts in its place.
    pub(crate) fn of_mount(&self, tree: impl AsFd) -> io::Result<Self> {
        let path = format!("/proc/self/fd/{}", tree.as_fd().as_raw_fd());
        Ok(Self::at(Path::new(&path))?.with_users(self.users))
    }

    /// Opens what a path means to the container's own processes.
    pub(crate) fn open(&self, path: &Path, flags: OFlags) -> io::Result<OwnedFd> {
        self.folder.resolve(
            path,
            flags,
            ResolveFlags::IN_ROOT | ResolveFlags::NO_MAGICLINKS | self.refused,
        )
    }

    /// Opens what is there itself: a link anywhere on the way is an error (ELOOP).
    pub(crate) fn open_plain(&self, path: &Path, flags: OFlags) -> io::Result<OwnedFd> {
        self.folder.resolve(path, flags, ResolveFlags::IN_ROOT | ResolveFlags::NO_SYMLINKS)
    }

    /// Does what makes something in a folder. Where that or one on the way to it is not the container's but the host's, by
    /// no more rights than the container's root has there: the image says what is made, and by its links also where.
    pub(crate) fn make<T>(&self, folder: &OwnedFd, make: impl FnOnce() -> T) -> io::Result<T> {
        let Some(users) = self.users else { return Ok(make()) };
        let is_own = |found: &FileStat| users.has((found.st_uid, found.st_gid));
        let open = |folder: &OwnedFd, name: &str| {
            openat(folder, name, OFlag::O_PATH | OFlag::O_CLOEXEC, Mode::empty())
        };
        let place = |found: &FileStat| (found.st_dev, found.st_ino);
        let (mut here, mut top) = (folder.try_clone()?, place(&fstat(self)?));
        loop {
            let found = fstat(&here)?;
            if !is_own(&found) {
                without_rights(|| open(&here, "."))?.map_err(|error| self.refusal(error))?;
            }
            if place(&found) == top {
                break;
            }
            here = open(&here, "..")?;
            // It has been moved out of the root meanwhile, and this is the end of all.
            if place(&fstat(&here)?) == place(&found) {
                top = place(&found);
            }
        }
        if is_own(&fstat(folder)?) { Ok(make()) } else { without_rights(make) }
    }

    /// Why that could not be made.
    pub(crate) fn refusal(&self, error: Errno) -> io::Error {
        match (error, self.users) {
            (Errno::EACCES, Some(users)) => {
                io::Error::new(io::ErrorKind::PermissionDenied, NotMade(users.uid))
            }
            _ => error.into(),
        }
    }

    /// Opens a folder, made with its parents where it is missing.
    pub(crate) fn make_folder(&self, path: &Path) -> io::Result<OwnedFd> {
        match self.open(path, OFlags::PATH | OFlags::DIRECTORY) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => {}
            other => return other,
        }
        let mut current = self.open(Path::new("/"), OFlags::PATH)?;
        let mut walked = PathBuf::from("/");
        for part in path.components().filter(|part| matches!(part, Component::Normal(_))) {
            walked.push(part);
            let mode = Mode::from_bits_truncate(0o755);
            match self.make(&current, || mkdirat(&current, part.as_os_str(), mode))? {
                Ok(()) | Err(Errno::EEXIST) => {}
                Err(error) => return Err(self.refusal(error)),
            }
            current = self.open(&walked, OFlags::PATH | OFlags::DIRECTORY)?;
        }
        Ok(current)
    }

    /// A plain file's text. A link leads to none in what is mounted in the root: it may be the image's, and the file
    /// one that only the host's root may read. Nor does one count that a link has had mounted there: `mounts` are the
    /// places that were asked for. The image may have asked for one, and have a link put another mount on top: so what is
    /// mounted counts only where everybody may read it.
    pub(crate) fn read(&self, path: &str, mounts: &[&Path]) -> io::Result<String> {
        let path = Path::new(path);
        let own = ResolveFlags::IN_ROOT | ResolveFlags::NO_MAGICLINKS | ResolveFlags::NO_XDEV;
        let (folder, name) = shoal_files::split(path);
        let open = |flags| match (mounts.contains(&path), mounts.contains(&folder)) {
            (true, _) => self.open_plain(path, flags),
            (false, true) => {
                let folder = self.folder.plain(folder.strip_prefix("/").unwrap_or(folder))?;
                match folder.stat()?.st_mode & libc::S_IXOTH {
                    0 => Err(io::ErrorKind::PermissionDenied.into()),
                    // One could lead behind a folder that is closed.
                    _ => folder.resolve(Path::new(name), flags, own | ResolveFlags::NO_SYMLINKS),
                }
            }
            (false, false) => self.folder.resolve(path, flags, own),
        };
        let is_mounted = mounts.contains(&folder) || mounts.contains(&path);
        let open = |flags| match (self.trusted, is_mounted) {
            (Trusted::All, _) | (Trusted::Image, false) => open(flags),
            _ => without_rights(|| open(flags))?,
        };
        // To open a device may do something, and the image says what is there.
        if !File::from(open(OFlags::PATH)?).metadata()?.is_file() {
            return Err(io::ErrorKind::InvalidData.into());
        }
        // Without O_NONBLOCK a named pipe that has come there since would hold up whoever opens it.
        let file = File::from(open(OFlags::RDONLY | OFlags::NONBLOCK | OFlags::NOCTTY)?);
        let found = file.metadata()?;
        if !found.is_file() || found.len() > MOST_READ {
            return Err(io::ErrorKind::InvalidData.into());
        }
        if is_mounted && found.mode() & libc::S_IROTH == 0 {
            return Err(io::ErrorKind::PermissionDenied.into());
        }
        let mut text = Vec::new();
        file.take(MOST_READ).read_to_end(&mut text)?;
        // People's names may be in any encoding.
        Ok(String::from_utf8_lossy(&text).into_owned())
    }

    /// The character device of these numbers at a path; anything else there is an error. It is not
    /// opened to be looked at: that may have an effect, or never end.
    pub(crate) fn find_device(&self, path: &str, number: (u64, u64)) -> io::Result<OwnedFd> {
        let found = self.open_plain(Path::new(path), OFlags::PATH);
        found.and_then(|found| check_device(found, number)).map_err(wrong_device(path))
    }

    /// Opens that device for reading and writing.
    pub(crate) fn open_device(&self, path: &str, number: (u64, u64)) -> io::Result<OwnedFd> {
        self.find_device(path, number)?;
        let opened = self.open_plain(Path::new(path), OFlags::RDWR | OFlags::NOCTTY);
        opened.and_then(|opened| check_device(opened, number)).map_err(wrong_device(path))
    }

    /// The kernel's own files below /proc.
    pub(crate) fn procfs(&self) -> io::Result<Procfs> {
        let found = self.folder.plain(Path::new("proc"))?;
        match is_procfs(found.as_fd())? {
            true => Ok(Procfs(found)),
            false => Err(io::Error::other("the container's /proc is not the kernel's")),
        }
    }
}

/// Does it without rights over others' files.
fn without_rights<T>(work: impl FnOnce() -> T) -> io::Result<T> {
    let permitted = sys::permitted_capabilities()?;
    sys::set_capabilities(permitted & !OVER_FILES, permitted, 0)?;
    let done = work();
    sys::set_capabilities(permitted, permitted, 0)?;
    Ok(done)
}

impl AsFd for Root {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.folder.as_fd()
    }
}

/// /dev/null of every Linux.
pub(crate) const NULL: (u64, u64) = (1, 3);

fn wrong_device(path: &str) -> impl FnOnce(io::Error) -> io::Error {
    move |error| io::Error::other(format!("the container's {path}: {error}"))
}

fn check_device(found: OwnedFd, (major, minor): (u64, u64)) -> io::Result<OwnedFd> {
    let about = fstat(&found)?;
    let is_character = about.st_mode & SFlag::S_IFMT.bits() == SFlag::S_IFCHR.bits();
    match is_character && about.st_rdev == makedev(major, minor) {
        true => Ok(found),
        false => Err(io::Error::other("it is something else")),
    }
}

/// A container's procfs. Whatever is mounted on a file in there is an error, so that what is written
/// reaches the kernel and nothing else.
pub(crate) struct Procfs(Folder);

pub(crate) fn is_procfs(opened: BorrowedFd<'_>) -> io::Result<bool> {
    Ok(rustix::fs::fstatfs(opened)?.f_type == rustix::fs::PROC_SUPER_MAGIC)
}

impl Procfs {
    /// `self/…` is of this process.
    pub(crate) fn write(&self, file: &str, text: &str) -> io::Result<()> {
        self.open(file)?.write_all(text.as_bytes())
    }

    /// Opens a file to write to.
    pub(crate) fn open(&self, file: &str) -> io::Result<File> {
        let resolve = ResolveFlags::BENEATH | ResolveFlags::NO_XDEV | ResolveFlags::NO_MAGICLINKS;
        self.0.resolve(Path::new(file), OFlags::WRONLY, resolve).map(File::from)
    }
}
