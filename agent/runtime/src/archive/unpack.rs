//! Extracts an archive into a container.

use std::ffi::OsStr;
use std::io::{self, BufRead, Read};
use std::os::fd::AsFd;
use std::path::{Component, Path, PathBuf};
use std::rc::Rc;

use rustix::fs::{AtFlags, FileType, Mode, linkat, mkdirat, renameat, unlinkat};
use rustix::io::Errno;
use shoal_files::archive::{Archive, Entry, Kind};
use shoal_files::{Metadata, SafeDir, SpecialFile, XattrPolicy, kind, split};

use super::{ArchiveError, PathResolver};

/// The name prefix of incomplete files, which is followed by the helper's PID.
const TEMP_PREFIX: &str = ".shoal-copying-";

/// Extracts an archive into `path` if it is a directory, and otherwise under that name. `owner`
/// replaces the UID and GID of every entry.
pub(super) fn unpack(
    root: &PathResolver,
    path: &Path,
    keep_owners: bool,
    owner: Option<(u32, u32)>,
    must_be_dir: bool,
    input: impl Read,
) -> Result<(), ArchiveError> {
    let mut archive = Archive::new(io::BufReader::with_capacity(256 << 10, input));
    let mut target = Target::find(root, path, must_be_dir)?;
    let open =
        (PathBuf::from("/"), Rc::new(root.dir(Path::new("/")).map_err(ArchiveError::file(path))?));
    let keep_owners = keep_owners || owner.is_some();
    let mut unpacker = Unpacker { root, keep_owners, dirs: Vec::new(), open };

    while let Some(mut entry) =
        archive.next().map_err(|error| ArchiveError::Archive(error.to_string()))?
    {
        (entry.uid, entry.gid) = owner.unwrap_or((entry.uid, entry.gid));
        let relative = sanitize(entry.name());
        if relative.as_os_str().is_empty() {
            // This is the archive's root entry. An existing destination directory is left
            // unchanged.
            if let Target::Under(path) = &target
                && entry.kind == Kind::Directory
            {
                unpacker.add(path, None, entry, &mut archive)?;
                target = Target::Into(path.clone());
            }
            continue;
        }

        let link_target =
            (entry.kind == Kind::HardLink).then(|| target.destination(&sanitize(entry.target())));
        unpacker.add(&target.destination(&relative), link_target, entry, &mut archive)?;
    }

    unpacker.finish_dirs(None)?;
    // Drain trailing data so that the sender does not get a broken pipe.
    let _ = archive.drain();
    Ok(())
}

/// Creates a file under a temporary name and renames it into place, so that an interrupted copy
/// leaves the old file intact. `create` returns whether it created anything.
fn replace(
    dir: &SafeDir,
    name: &OsStr,
    kind: Kind,
    mut create: impl FnMut(&OsStr) -> io::Result<bool>,
) -> io::Result<()> {
    let temp_name = format!("{TEMP_PREFIX}{}", std::process::id());
    let remove = || unlinkat(dir, temp_name.as_str(), AtFlags::empty());

    let created = match create(OsStr::new(&temp_name)) {
        // A killed helper with the same PID has left its file behind.
        Err(error) if error.kind() == io::ErrorKind::AlreadyExists => {
            remove()?;
            create(OsStr::new(&temp_name))
        }
        created => created,
    };
    let result = created.and_then(|is_created| match is_created {
        true => Ok(renameat(dir, temp_name.as_str(), dir, name)?),
        false => Ok(()),
    });

    // The temporary name remains after an error, or if both names are hard links to one file
    // (rename(2)).
    if result.is_err() || kind == Kind::HardLink {
        let _ = remove();
    }
    result
}

/// Strips root, `.` and `..` components from an archive path.
fn sanitize(path: &Path) -> PathBuf {
    path.components().filter(|part| matches!(part, Component::Normal(_))).collect()
}

/// The destination of the archive entries.
enum Target {
    /// Extract into this directory.
    Into(PathBuf),
    /// Extract the top-level entry under this name.
    Under(PathBuf),
}

impl Target {
    /// Resolves the destination, following symlinks as a normal write would.
    fn find(root: &PathResolver, path: &Path, must_be_dir: bool) -> Result<Self, ArchiveError> {
        let resolved = root.canonicalize(path).map_err(ArchiveError::file(path))?;
        let missing = |path: &Path| ArchiveError::MissingDir(path.display().to_string());
        if root.dir(&resolved).is_ok() {
            // Keep the unresolved path so that its symlinks still cannot reach mounts inside it.
            return Ok(Self::Into(Path::new("/").join(path)));
        }
        if must_be_dir {
            return Err(missing(&Path::new("/").join(path)));
        }

        let (parent, _) = split(&resolved);
        if root.dir(parent).is_err() {
            return Err(missing(parent));
        }
        Ok(Self::Under(resolved))
    }

    fn destination(&self, relative: &Path) -> PathBuf {
        match self {
            Self::Into(dir) => dir.join(relative),
            Self::Under(path) => path.components().chain(relative.components().skip(1)).collect(),
        }
    }
}

/// A directory that is being extracted. Its mode and times are set once the archive moves past it.
struct PendingDir {
    path: PathBuf,
    /// The device and inode, to detect a swap for a symlink or another directory.
    identity: (u64, u64),
    entry: Entry,
}

impl PendingDir {
    fn check(&self, dir: &SafeDir) -> io::Result<()> {
        match identity(dir)? == self.identity {
            true => Ok(()),
            false => Err(io::Error::other("the directory was replaced during the copy")),
        }
    }
}

fn identity(dir: &SafeDir) -> io::Result<(u64, u64)> {
    let found = dir.stat()?;
    Ok((found.st_dev, found.st_ino))
}

struct Unpacker<'a> {
    root: &'a PathResolver,
    keep_owners: bool,
    /// The stack of unfinished directories, outermost first.
    dirs: Vec<PendingDir>,
    /// The most recently used directory.
    open: (PathBuf, Rc<SafeDir>),
}

impl Unpacker<'_> {
    /// Extracts an entry to a container path. An existing file is replaced atomically and never
    /// written to, because it could be a FIFO, a device or a kernel file. `link_target` is the
    /// target of a hard link.
    fn add(
        &mut self,
        path: &Path,
        link_target: Option<PathBuf>,
        mut entry: Entry,
        archive: &mut Archive<impl BufRead>,
    ) -> Result<(), ArchiveError> {
        self.finish_dirs(Some(path))?;
        let failed = ArchiveError::file(path);
        let is_dir = entry.kind == Kind::Directory;
        let (parent, name) = split(path);
        let dir = self.open_or_create_dir(parent)?;

        match dir.lstat(name) {
            // Never replace a directory with a file, or a file with a directory.
            Ok(found) if kind(&found) == FileType::Directory => {
                if !is_dir {
                    return Err(ArchiveError::Dir(path.display().to_string()));
                }
            }
            Ok(_) if is_dir => return Err(ArchiveError::NotADir(path.display().to_string())),
            Ok(_) => {}
            Err(error) if error.kind() == io::ErrorKind::NotFound => {}
            Err(error) => return Err(failed(error)),
        }

        if is_dir {
            match mkdirat(&*dir, name, Mode::RWXU) {
                Ok(()) | Err(Errno::EXIST) => {}
                Err(error) => return Err(failed(error.into())),
            }
            let created =
                dir.open_dir_nofollow(Path::new(name)).and_then(|created| identity(&created));
            let identity = created.map_err(failed)?;

            // Drop these fields: directories get no xattrs, and each pending entry could hold 1
            // MiB.
            (entry.xattrs, entry.path, entry.link) = Default::default();
            self.dirs.push(PendingDir { path: path.to_owned(), identity, entry });
            return Ok(());
        }

        let create = |temp_name: &OsStr| match &link_target {
            Some(target) => {
                let (target_dir, target_name) = split(target);
                let target_dir = self.root.dir(target_dir)?;
                linkat(target_dir, target_name, &*dir, temp_name, AtFlags::empty())?;
                Ok(true)
            }
            None => self.create_entry(&dir, temp_name, &entry, archive),
        };
        replace(&dir, name, entry.kind, create).map_err(failed)
    }

    /// Creates a non-directory entry. Returns false if it was skipped.
    fn create_entry(
        &self,
        dir: &SafeDir,
        name: &OsStr,
        entry: &Entry,
        archive: &mut Archive<impl BufRead>,
    ) -> io::Result<bool> {
        let Some(special) = SpecialFile::from_entry(entry) else {
            let file = dir.create(name)?;
            archive.write_file(entry, &file)?;
            return self.set_metadata(&file, entry).map(|()| true);
        };
        let metadata = self.metadata(entry);
        match special.create(dir, name, metadata.mode) {
            Ok(()) => special.finish_in_shared_dir(dir, name, &metadata).map(|()| true),
            // Devices cannot be created in a user namespace. Docker skips them too.
            Err(Errno::PERM) if special.is_device() => Ok(false),
            Err(error) => Err(error.into()),
        }
    }

    /// Opens a directory, creating it and its parents if necessary. Archives may omit directory
    /// entries.
    fn open_or_create_dir(&mut self, path: &Path) -> Result<Rc<SafeDir>, ArchiveError> {
        if self.open.0 == path {
            return Ok(self.open.1.clone());
        }

        let failed = ArchiveError::file(path);
        let dir = match self.root.dir(path) {
            Err(error) if error.kind() == io::ErrorKind::NotFound && path.parent().is_some() => {
                let (parent, name) = split(path);
                let parent = self.open_or_create_dir(parent)?;
                let created = mkdirat(&*parent, name, Mode::from_raw_mode(0o755));
                created.map_err(|error| failed(error.into()))?;
                self.root.dir(path)
            }
            found => found,
        };
        let dir = dir.map_err(&failed)?;

        if let Some(pending) = self.dirs.last().filter(|pending| pending.path == path) {
            pending.check(&dir).map_err(failed)?;
        }
        self.open = (path.to_owned(), Rc::new(dir));
        Ok(self.open.1.clone())
    }

    /// Finalizes the pending directories that do not contain `next`.
    fn finish_dirs(&mut self, next: Option<&Path>) -> Result<(), ArchiveError> {
        let is_complete = |pending: &mut PendingDir| {
            next.is_none_or(|next| next == pending.path || !next.starts_with(&pending.path))
        };
        while let Some(pending) = self.dirs.pop_if(is_complete) {
            let finished = self.root.dir(&pending.path).and_then(|created| {
                pending.check(&created)?;
                self.set_metadata(created, &pending.entry)
            });
            finished.map_err(ArchiveError::file(&pending.path))?;
        }
        Ok(())
    }

    /// Returns the entry's mode and times, and its owner if owners are preserved.
    fn metadata(&self, entry: &Entry) -> Metadata<'static> {
        let metadata = Metadata::from_entry(entry);
        Metadata { owner: metadata.owner.filter(|_| self.keep_owners), ..metadata }
    }

    /// Returns whether a file may keep its setuid and setgid bits and capabilities. As with cp(1),
    /// they are dropped if the owner changes. Unless owners are preserved, they are also dropped on
    /// mounts, where local users could run the file.
    fn may_keep_privileges(&self, created: impl AsFd, entry: &Entry) -> io::Result<bool> {
        Ok(self.keep_owners || (entry.uid == 0 && self.root.is_on_rootfs(created)?))
    }

    /// Sets the owner, mode, xattrs and times of an open file.
    fn set_metadata(&self, created: impl AsFd, entry: &Entry) -> io::Result<()> {
        let keep_privileges = self.may_keep_privileges(&created, entry)?;
        let mut mode = Mode::from_raw_mode(entry.mode);
        // On a directory, these bits only control the ownership of new files.
        if entry.kind != Kind::Directory {
            if !keep_privileges {
                mode -= Mode::SUID | Mode::SGID;
            } else if !self.keep_owners && entry.gid != 0 {
                // The file now belongs to root's group, which the archive did not ask for.
                mode -= Mode::SGID;
            }
        }
        let xattrs = Some((&entry.xattrs, XattrPolicy::CopyIn { privileged: keep_privileges }));
        Metadata { mode, xattrs, ..self.metadata(entry) }.apply(created)
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;
    use std::fs;
    use std::os::unix::fs::{PermissionsExt, symlink};

    use tar::{EntryType, Header};

    use super::*;

    /// A reader that runs a callback between the two halves of an archive.
    struct InterruptedReader<'a, F>(&'a [u8], Option<F>, &'a [u8]);

    impl<F: FnOnce()> Read for InterruptedReader<'_, F> {
        fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
            if self.0.is_empty() {
                if let Some(callback) = self.1.take() {
                    callback();
                }
                self.0 = std::mem::take(&mut self.2);
            }
            self.0.read(buffer)
        }
    }

    #[test]
    fn rejects_dir_swapped_for_symlink() {
        let dir = tempfile::tempdir().unwrap();
        let at = |path: &str| dir.path().join(path);
        fs::create_dir(at("etc")).unwrap();
        fs::set_permissions(at("etc"), fs::Permissions::from_mode(0o711)).unwrap();
        let mut archive = tar::Builder::new(Vec::new());
        for (path, kind) in [("home", EntryType::Directory), ("home/file", EntryType::Regular)] {
            let mut header = Header::new_gnu();
            header.set_entry_type(kind);
            header.set_size(0);
            header.set_mode(0o777);
            archive.append_data(&mut header, path, io::empty()).unwrap();
        }
        let archive = archive.into_inner().unwrap();
        let root = PathResolver::new(SafeDir::from_path(dir.path()).unwrap());
        // Swap both before and after the file entry.
        for length in [512, 1024] {
            let swap = || {
                fs::rename(at("home"), at(&format!("own{length}"))).unwrap();
                symlink("etc", at("home")).unwrap();
            };
            let archive = InterruptedReader(&archive[..length], Some(swap), &archive[length..]);
            let error = unpack(&root, Path::new("/"), false, None, true, archive).unwrap_err();
            assert!(error.to_string().contains("directory was replaced"), "{error}");
            assert_eq!(fs::metadata(at("etc")).unwrap().permissions().mode() & 0o7777, 0o711);
            assert_eq!(fs::read_dir(at("etc")).unwrap().count(), 0);
            fs::remove_file(at("home")).unwrap();
        }
    }

    #[test]
    fn newline_in_xattr_cannot_inject_path() {
        const VALUE: &[u8] = b"\n12 path=etc\nx";
        let dir = tempfile::tempdir().unwrap();
        let at = |path: &str| dir.path().join(path);
        fs::create_dir(at("etc")).unwrap();
        fs::set_permissions(at("etc"), fs::Permissions::from_mode(0o711)).unwrap();
        let mut archive = tar::Builder::new(Vec::new());
        for (path, kind) in [("own", EntryType::Directory), ("own/file", EntryType::Regular)] {
            archive.append_pax_extensions([("SCHILY.xattr.user.note", VALUE)]).unwrap();
            let mut header = Header::new_gnu();
            header.set_entry_type(kind);
            header.set_size(0);
            header.set_mode(0o777);
            archive.append_data(&mut header, path, io::empty()).unwrap();
        }
        let (root, archive) = (
            PathResolver::new(SafeDir::from_path(dir.path()).unwrap()),
            archive.into_inner().unwrap(),
        );
        unpack(&root, Path::new("/"), false, None, true, &archive[..]).unwrap();
        assert_eq!(fs::metadata(at("etc")).unwrap().permissions().mode() & 0o7777, 0o711);
        let mut value = [0; VALUE.len()];
        rustix::fs::getxattr(at("own/file"), "user.note", &mut value[..]).unwrap();
        assert_eq!(value, VALUE);
    }

    #[test]
    fn leaves_no_temporary_file() {
        let dir = tempfile::tempdir().unwrap();
        let root = PathResolver::new(SafeDir::from_path(dir.path()).unwrap());
        let leftover = dir.path().join(format!("{TEMP_PREFIX}{}", std::process::id()));
        fs::write(&leftover, "of a killed helper").unwrap();
        let mut archive = tar::Builder::new(Vec::new());
        let mut header = Header::new_gnu();
        header.set_size(3);
        header.set_mode(0o640);
        archive.append_data(&mut header, "file", &b"new"[..]).unwrap();
        // The second link is renamed onto its own inode.
        header.set_entry_type(EntryType::Link);
        header.set_size(0);
        for _ in 0..2 {
            archive.append_link(&mut header, "link", "file").unwrap();
        }

        let archive = archive.into_inner().unwrap();
        unpack(&root, Path::new("/"), false, None, true, &archive[..]).unwrap();
        assert_eq!(fs::read(dir.path().join("link")).unwrap(), b"new");
        assert!(!leftover.exists());
    }

    #[test]
    fn truncated_copy_keeps_existing_file() {
        let dir = tempfile::tempdir().unwrap();
        let root = PathResolver::new(SafeDir::from_path(dir.path()).unwrap());
        fs::write(dir.path().join("file"), "as it was").unwrap();
        let mut archive = tar::Builder::new(Vec::new());
        let mut header = Header::new_gnu();
        header.set_size(3000);
        header.set_mode(0o640);
        archive.append_data(&mut header, "file", &[b'x'; 3000][..]).unwrap();
        let archive = archive.into_inner().unwrap();
        let copy =
            |length: usize| unpack(&root, Path::new("/"), false, None, true, &archive[..length]);
        for length in [512, 600, 512 + 2999] {
            let error = copy(length).unwrap_err().to_string();
            assert!(error.contains("/file: the tar archive ends"), "{error}");
            let entries = fs::read_dir(dir.path()).unwrap();
            let names: BTreeSet<_> = entries.map(|entry| entry.unwrap().file_name()).collect();
            assert_eq!(names, BTreeSet::from(["file".into()]));
            assert_eq!(fs::read(dir.path().join("file")).unwrap(), b"as it was");
        }
        copy(archive.len()).unwrap();
        assert_eq!(fs::read(dir.path().join("file")).unwrap(), [b'x'; 3000]);
    }
}
