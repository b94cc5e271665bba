//! Files beneath a folder that somebody else can change meanwhile: a container's root, a volume.
//!
//! No path is walked twice. Each name is used from an open folder, and a folder is opened by the kernel
//! without a link on the way, so that what is swapped in between two steps leads nowhere else.

use std::ffi::OsStr;
use std::fs::File;
use std::io;
use std::os::fd::{AsFd, AsRawFd, BorrowedFd, OwnedFd};
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};

use rustix::fs::{
    AtFlags, Dev, FileType, Gid, Mode, OFlags, ResolveFlags, Stat, Timespec, Timestamps, Uid,
    chownat, linkat, openat, readlinkat, statat,
};
use rustix::io::Errno;

/// A folder, open for what is beneath it.
#[derive(Debug)]
pub struct Folder(OwnedFd);

impl AsFd for Folder {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.0.as_fd()
    }
}

/// One that is open for reading.
impl From<OwnedFd> for Folder {
    fn from(opened: OwnedFd) -> Self {
        Self(opened)
    }
}

impl Folder {
    /// The folder at a path of the caller's own.
    pub fn at(path: &Path) -> io::Result<Self> {
        let flags = OFlags::RDONLY | OFlags::DIRECTORY | OFlags::CLOEXEC;
        Ok(Self(rustix::fs::open(path, flags, Mode::empty())?))
    }

    /// Opens a path that is walked as is said (openat2(2)).
    pub fn resolve(
        &self,
        path: &Path,
        flags: OFlags,
        resolve: ResolveFlags,
    ) -> io::Result<OwnedFd> {
        crate::resolve(self, path, flags, resolve)
    }

    /// Opens what a path means to those whose root this is: neither links nor `..` lead out, and magic
    /// links (/proc/PID/root) lead nowhere.
    pub fn open(&self, path: &Path, flags: OFlags) -> io::Result<OwnedFd> {
        self.resolve(path, flags, ResolveFlags::IN_ROOT | ResolveFlags::NO_MAGICLINKS)
    }

    /// The folder that a path means to them.
    pub fn folder(&self, path: &Path) -> io::Result<Self> {
        self.open(path, OFlags::RDONLY | OFlags::DIRECTORY).map(Self)
    }

    /// The folder at a path that has no link on its way.
    pub fn plain(&self, path: &Path) -> io::Result<Self> {
        let resolve = ResolveFlags::BENEATH | ResolveFlags::NO_SYMLINKS;
        self.resolve(path, OFlags::RDONLY | OFlags::DIRECTORY, resolve).map(Self)
    }

    /// What a name is; of a link, the link.
    pub fn look(&self, name: &OsStr) -> io::Result<Stat> {
        Ok(statat(&self.0, name, AtFlags::SYMLINK_NOFOLLOW)?)
    }

    /// What it is itself.
    pub fn stat(&self) -> io::Result<Stat> {
        Ok(rustix::fs::fstat(&self.0)?)
    }

    /// A regular file to read. None: another kind of file by now.
    pub fn file(&self, name: &OsStr) -> io::Result<Option<File>> {
        // Of a pipe that was swapped in, the other end is not waited for.
        let flags = OFlags::RDONLY | OFlags::NOFOLLOW | OFlags::NONBLOCK | OFlags::NOCTTY;
        match openat(&self.0, name, flags | OFlags::CLOEXEC, Mode::empty()) {
            Ok(file) => regular(file),
            Err(Errno::LOOP | Errno::NXIO) => Ok(None),
            Err(error) => Err(error.into()),
        }
    }

    /// The same where devices can be opened, which alone can have an effect on the host: nothing that was swapped in is
    /// opened, but what was looked at, by the host's /proc.
    pub fn file_of_host(&self, name: &OsStr) -> io::Result<Option<File>> {
        let flags = OFlags::PATH | OFlags::NOFOLLOW | OFlags::CLOEXEC;
        open_found(&openat(&self.0, name, flags, Mode::empty())?)
    }

    /// The same of a path that is walked as is said (openat2(2)).
    pub fn regular_of_host(&self, path: &Path, resolve: ResolveFlags) -> io::Result<Option<File>> {
        open_found(&self.resolve(path, OFlags::PATH, resolve)?)
    }

    /// What a link says.
    pub fn link(&self, name: &OsStr) -> io::Result<PathBuf> {
        let target = readlinkat(&self.0, name, Vec::new())?;
        Ok(PathBuf::from(OsStr::from_bytes(target.as_bytes())))
    }

    /// A new file to write, its maker's alone.
    pub fn create(&self, name: &OsStr) -> io::Result<File> {
        let flags = OFlags::WRONLY | OFlags::CREATE | OFlags::EXCL | OFlags::CLOEXEC;
        Ok(openat(&self.0, name, flags, Mode::RUSR | Mode::WUSR)?.into())
    }

    /// A new file to write that has no name yet, its maker's alone. What ends before it has one leaves nothing.
    pub fn unnamed(&self) -> io::Result<File> {
        let flags = OFlags::WRONLY | OFlags::TMPFILE | OFlags::CLOEXEC;
        Ok(openat(&self.0, c".", flags, Mode::RUSR | Mode::WUSR)?.into())
    }

    /// Gives such a file its name, which must be free.
    pub fn name(&self, file: &File, name: &OsStr) -> io::Result<()> {
        Ok(linkat(file, c"", &self.0, name, AtFlags::EMPTY_PATH)?)
    }

    /// Gives a link, a pipe or a device that was just made here its owner. By its name alone, somebody could get
    /// what he has put in its place since.
    ///
    /// # Errors
    /// [`io::ErrorKind::NotFound`] when it is of another kind by now.
    pub fn give(
        &self,
        name: &OsStr,
        made: (FileType, Dev),
        (uid, gid): (Uid, Gid),
    ) -> io::Result<()> {
        let file =
            self.resolve(Path::new(name), OFlags::PATH | OFlags::NOFOLLOW, ResolveFlags::BENEATH)?;
        let found = rustix::fs::fstat(&file)?;
        match (kind(&found), found.st_rdev) == made {
            true => Ok(chownat(&file, c"", Some(uid), Some(gid), AtFlags::EMPTY_PATH)?),
            false => Err(Errno::NOENT.into()),
        }
    }
}

/// The regular file that a path of the host's leads to, to read. None: another kind of file, which is not opened.
pub fn regular_at(path: &Path) -> io::Result<Option<File>> {
    open_found(&rustix::fs::open(path, OFlags::PATH | OFlags::CLOEXEC, Mode::empty())?)
}

/// Opens what was only looked at, by the host's /proc, if it is a regular file.
fn open_found(found: &OwnedFd) -> io::Result<Option<File>> {
    if kind(&rustix::fs::fstat(found)?) != FileType::RegularFile {
        return Ok(None);
    }
    let itself = format!("/proc/self/fd/{}", found.as_raw_fd());
    let flags = OFlags::RDONLY | OFlags::NONBLOCK | OFlags::NOCTTY | OFlags::CLOEXEC;
    match rustix::fs::open(&itself, flags, Mode::empty()) {
        Ok(file) => Ok(Some(file.into())),
        // The file is there: what is missing is /proc.
        Err(Errno::NOENT) => Err(io::Error::other(format!("there is no {itself}"))),
        Err(error) => Err(error.into()),
    }
}

/// A file, if it is a regular one.
pub fn regular(file: OwnedFd) -> io::Result<Option<File>> {
    let is_regular = kind(&rustix::fs::fstat(&file)?) == FileType::RegularFile;
    Ok(is_regular.then(|| file.into()))
}

/// What kind of file it is.
pub fn kind(found: &Stat) -> FileType {
    FileType::from_raw_mode(found.st_mode)
}

/// Its rights, without its kind.
pub fn mode(found: &Stat) -> Mode {
    Mode::from_raw_mode(found.st_mode)
}

/// When it was read and written last.
pub fn times(found: &Stat) -> Timestamps {
    Timestamps {
        last_access: Timespec { tv_sec: found.st_atime as _, tv_nsec: found.st_atime_nsec as _ },
        last_modification: Timespec {
            tv_sec: found.st_mtime as _,
            tv_nsec: found.st_mtime_nsec as _,
        },
    }
}

/// A path's folder and its last name; both empty for the folder itself.
pub fn split(path: &Path) -> (&Path, &OsStr) {
    (path.parent().unwrap_or(Path::new("")), path.file_name().unwrap_or_default())
}

#[cfg(test)]
mod tests {
    use std::fs;
    use std::os::unix::fs::symlink;

    use super::*;

    #[test]
    fn what_has_taken_the_place_of_a_new_link_is_given_to_nobody() {
        let dir = tempfile::tempdir().unwrap();
        symlink("nowhere", dir.path().join("link")).unwrap();
        fs::write(dir.path().join("file"), "").unwrap();
        let top = Folder::at(dir.path()).unwrap();
        let own = (rustix::process::getuid(), rustix::process::getgid());
        let give = |name: &str| top.give(OsStr::new(name), (FileType::Symlink, 0), own);
        give("link").unwrap();
        assert_eq!(give("file").unwrap_err().kind(), io::ErrorKind::NotFound);
    }

    #[test]
    fn only_a_regular_file_is_opened_where_devices_could_be() {
        let dir = tempfile::tempdir().unwrap();
        fs::write(dir.path().join("file"), "text").unwrap();
        fs::create_dir(dir.path().join("folder")).unwrap();
        symlink("file", dir.path().join("link")).unwrap();
        let top = Folder::at(dir.path()).unwrap();
        let open = |name: &str| top.file_of_host(OsStr::new(name));
        assert_eq!(io::read_to_string(open("file").unwrap().unwrap()).unwrap(), "text");
        for other in ["folder", "link"] {
            assert!(open(other).unwrap().is_none(), "{other}");
        }
        let walk = |path: &str| top.regular_of_host(Path::new(path), ResolveFlags::BENEATH);
        assert!(walk("link").unwrap().is_some() && walk("folder").unwrap().is_none());
        assert_eq!(open("none").unwrap_err().kind(), io::ErrorKind::NotFound);
    }

    #[test]
    fn a_path_of_the_hosts_may_be_somebodys_descriptor() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("file");
        fs::write(&path, "text").unwrap();
        let held = File::open(&path).unwrap();
        // It has no name any more.
        fs::remove_file(&path).unwrap();
        let place = format!("/proc/{}/fd/{}", std::process::id(), held.as_raw_fd());
        let opened = regular_at(Path::new(&place)).unwrap().unwrap();
        assert_eq!(io::read_to_string(opened).unwrap(), "text");
        for other in [dir.path(), Path::new("/dev/null")] {
            assert!(regular_at(other).unwrap().is_none(), "{}", other.display());
        }
    }

    #[test]
    fn links_end_at_the_root_and_magic_ones_lead_nowhere() {
        let dir = tempfile::tempdir().unwrap();
        fs::create_dir(dir.path().join("etc")).unwrap();
        symlink("/../../etc", dir.path().join("out")).unwrap();
        let top = Folder::at(dir.path()).unwrap();
        let inode = |folder: Folder| folder.stat().unwrap().st_ino;
        let own = inode(top.folder(Path::new("etc")).unwrap());
        assert_eq!(inode(top.folder(Path::new("/out/..//etc")).unwrap()), own);
        let host = Folder::at(Path::new("/")).unwrap();
        let magic = host.folder(Path::new("/proc/self/root/etc")).unwrap_err();
        assert_eq!(magic.raw_os_error(), Some(Errno::LOOP.raw_os_error()));
    }
}
