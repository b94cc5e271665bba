//! From an archive to a container's files.

use std::ffi::OsStr;
use std::io::{self, BufRead, Read};
use std::os::fd::AsFd;
use std::path::{Component, Path, PathBuf};
use std::rc::Rc;

use rustix::fs::{
    AtFlags, Dev, FileType, Gid, Mode, Uid, XattrFlags, fchmod, fchown, fsetxattr, futimens,
    linkat, makedev, mkdirat, mknodat, renameat, symlinkat, unlinkat, utimensat,
};
use rustix::io::Errno;
use shoal_files::archive::{Archive, Entry, Kind};
use shoal_files::{Folder, device, kind, split};

use super::{ArchiveError, View};

/// What a file is called until it is whole, before the number of the process that writes it.
const UNFINISHED: &str = ".shoal-copying-";

/// Unpacks an archive into a folder, or under a name that is not one's.
pub(super) fn unpack(
    root: &View,
    path: &Path,
    keep_owners: bool,
    must_be_folder: bool,
    input: impl Read,
) -> Result<(), ArchiveError> {
    let mut archive = Archive::new(io::BufReader::with_capacity(256 << 10, input));
    let mut target = Target::find(root, path, must_be_folder)?;
    let open = (
        PathBuf::from("/"),
        Rc::new(root.folder(Path::new("/")).map_err(ArchiveError::file(path))?),
    );
    let mut unpacker = Unpacker { root, keep_owners, folders: Vec::new(), open };
    while let Some(entry) =
        archive.next().map_err(|error| ArchiveError::Archive(error.to_string()))?
    {
        let own = parts(entry.name());
        if own.as_os_str().is_empty() {
            // The folder whose contents follow. One that is there stays as it is.
            if let Target::Under(path) = &target
                && entry.kind == Kind::Directory
            {
                unpacker.add(path, None, entry, &mut archive)?;
                target = Target::Into(path.clone());
            }
            continue;
        }
        let first = (entry.kind == Kind::HardLink).then(|| target.place(&parts(entry.target())));
        unpacker.add(&target.place(&own), first, entry, &mut archive)?;
    }
    unpacker.leave(None)?;
    // Whatever follows the archive's end is taken, so that the sender is not cut off.
    let _ = archive.drain();
    Ok(())
}

/// Has something made beside its place, and puts it there once it is whole: whatever ends this before leaves what
/// there was. `make` returns whether it has made anything.
fn replace(
    folder: &Folder,
    name: &OsStr,
    make: impl FnOnce(&OsStr) -> io::Result<bool>,
) -> io::Result<()> {
    let beside = format!("{UNFINISHED}{}", std::process::id());
    let remove = || unlinkat(folder, beside.as_str(), AtFlags::empty());
    // An earlier process of that number was killed.
    match remove() {
        Ok(()) | Err(Errno::NOENT) => {}
        Err(error) => return Err(error.into()),
    }
    let put = make(OsStr::new(&beside)).and_then(|is_made| match is_made {
        true => Ok(renameat(folder, beside.as_str(), folder, name)?),
        false => Ok(()),
    });
    // It is there after an error, and where both are names of one file (rename(2)).
    let _ = remove();
    put
}

/// A path of an archive without ways out of it.
fn parts(path: &Path) -> PathBuf {
    path.components().filter(|part| matches!(part, Component::Normal(_))).collect()
}

/// Where the entries go.
enum Target {
    /// Into a folder.
    Into(PathBuf),
    /// The first one there, under this name.
    Under(PathBuf),
}

impl Target {
    /// A link is followed, as when one writes to a file.
    fn find(root: &View, path: &Path, must_be_folder: bool) -> Result<Self, ArchiveError> {
        let place = root.place(path).map_err(ArchiveError::file(path))?;
        let missing = |path: &Path| ArchiveError::MissingFolder(path.display().to_string());
        match split(&place) {
            // With its links, which do not lead to what is mounted in there.
            _ if root.folder(&place).is_ok() => Ok(Self::Into(Path::new("/").join(path))),
            _ if must_be_folder => Err(missing(&Path::new("/").join(path))),
            (parent, _) if root.folder(parent).is_err() => Err(missing(parent)),
            _ => Ok(Self::Under(place)),
        }
    }

    fn place(&self, own: &Path) -> PathBuf {
        match self {
            Self::Into(folder) => folder.join(own),
            Self::Under(path) => path.components().chain(own.components().skip(1)).collect(),
        }
    }
}

/// A folder of the archive's that is being filled: its rights and times are set when the archive goes on elsewhere.
struct Begun {
    path: PathBuf,
    /// Device and inode. Whoever may write beside it can put a link there, or another folder.
    identity: (u64, u64),
    entry: Entry,
}

impl Begun {
    fn check(&self, folder: &Folder) -> io::Result<()> {
        match identity(folder)? == self.identity {
            true => Ok(()),
            false => Err(io::Error::other("somebody has put another folder there meanwhile")),
        }
    }
}

fn identity(folder: &Folder) -> io::Result<(u64, u64)> {
    let found = folder.stat()?;
    Ok((found.st_dev, found.st_ino))
}

struct Unpacker<'a> {
    root: &'a View,
    keep_owners: bool,
    /// Each is in the one before.
    folders: Vec<Begun>,
    /// The folder that was used last.
    open: (PathBuf, Rc<Folder>),
}

impl Unpacker<'_> {
    /// Adds an entry at a path of the container's. What is there is replaced and never written to: it may
    /// be a pipe, a device, or one of the kernel's files. It stays until what replaces it is whole.
    /// `first`: the file that a hard link is another name of.
    fn add(
        &mut self,
        path: &Path,
        first: Option<PathBuf>,
        mut entry: Entry,
        archive: &mut Archive<impl BufRead>,
    ) -> Result<(), ArchiveError> {
        self.leave(Some(path))?;
        let failed = ArchiveError::file(path);
        let is_folder = entry.kind == Kind::Directory;
        let (parent, name) = split(path);
        let folder = self.folder(parent)?;
        match folder.look(name) {
            // Neither takes the other's place without anybody asking.
            Ok(found) if kind(&found) == FileType::Directory => {
                if !is_folder {
                    return Err(ArchiveError::Folder(path.display().to_string()));
                }
            }
            Ok(_) if is_folder => return Err(ArchiveError::NotAFolder(path.display().to_string())),
            Ok(_) => {}
            Err(error) if error.kind() == io::ErrorKind::NotFound => {}
            Err(error) => return Err(failed(error)),
        }
        if is_folder {
            match mkdirat(&*folder, name, Mode::RWXU) {
                Ok(()) | Err(Errno::EXIST) => {}
                Err(error) => return Err(failed(error.into())),
            }
            let made = folder.plain(Path::new(name)).and_then(|made| identity(&made));
            let identity = made.map_err(failed)?;
            // Folders get none, and each that is begun could hold a megabyte of them.
            (entry.xattrs, entry.path, entry.link) = Default::default();
            self.folders.push(Begun { path: path.to_owned(), identity, entry });
            return Ok(());
        }
        let make = |beside: &OsStr| match &first {
            Some(first) => {
                let (first, first_name) = split(first);
                let first = self.root.folder(first)?;
                linkat(first, first_name, &*folder, beside, AtFlags::empty())?;
                Ok(true)
            }
            None => self.make(&folder, beside, &entry, archive),
        };
        replace(&folder, name, make).map_err(failed)
    }

    /// Returns whether there is such a thing here.
    fn make(
        &self,
        folder: &Folder,
        name: &OsStr,
        entry: &Entry,
        archive: &mut Archive<impl BufRead>,
    ) -> io::Result<bool> {
        let special = match entry.kind {
            Kind::Symlink => {
                symlinkat(entry.target(), folder, name)?;
                return self.mark(folder, name, (FileType::Symlink, 0), entry).map(|()| true);
            }
            Kind::Fifo => FileType::Fifo,
            Kind::CharDevice => FileType::CharacterDevice,
            Kind::BlockDevice => FileType::BlockDevice,
            _ => {
                let file = folder.create(name)?;
                archive.fill(entry, &file)?;
                return self.finish_one(&file, entry).map(|()| true);
            }
        };
        let device = makedev(entry.device.0, entry.device.1);
        let device = if special == FileType::Fifo { 0 } else { device::inert(special, device) };
        match mknodat(folder, name, special, Mode::from_raw_mode(entry.mode), device) {
            Ok(()) => self.mark(folder, name, (special, device), entry).map(|()| true),
            // A user namespace has no devices of its own; Docker leaves them out as well.
            Err(Errno::PERM) if special != FileType::Fifo => Ok(false),
            Err(error) => Err(error.into()),
        }
    }

    /// The folder at a path; made with those above it when it is missing, as archives don't name them all.
    fn folder(&mut self, path: &Path) -> Result<Rc<Folder>, ArchiveError> {
        if self.open.0 == path {
            return Ok(self.open.1.clone());
        }
        let failed = ArchiveError::file(path);
        let folder = match self.root.folder(path) {
            Err(error) if error.kind() == io::ErrorKind::NotFound && path.parent().is_some() => {
                let (parent, name) = split(path);
                let parent = self.folder(parent)?;
                let made = mkdirat(&*parent, name, Mode::from_raw_mode(0o755));
                made.map_err(|error| failed(error.into()))?;
                self.root.folder(path)
            }
            found => found,
        };
        let folder = folder.map_err(&failed)?;
        if let Some(begun) = self.folders.last().filter(|begun| begun.path == path) {
            begun.check(&folder).map_err(failed)?;
        }
        self.open = (path.to_owned(), Rc::new(folder));
        Ok(self.open.1.clone())
    }

    /// Finishes the folders that the next path is not in.
    fn leave(&mut self, next: Option<&Path>) -> Result<(), ArchiveError> {
        let is_left = |begun: &mut Begun| {
            next.is_none_or(|next| next == begun.path || !next.starts_with(&begun.path))
        };
        while let Some(begun) = self.folders.pop_if(is_left) {
            let finished = self.root.folder(&begun.path).and_then(|made| {
                begun.check(&made)?;
                self.finish_one(made, &begun.entry)
            });
            finished.map_err(ArchiveError::file(&begun.path))?;
        }
        Ok(())
    }

    /// The owner that an entry is to have, if not who unpacks it.
    fn owner(&self, entry: &Entry) -> Option<(Uid, Gid)> {
        self.keep_owners.then(|| (Uid::from_raw(entry.uid), Gid::from_raw(entry.gid)))
    }

    /// Whether a copy may give more rights than those of who runs it. As with cp(1), none of an owner that it did not have; and
    /// an archive's word for the owner is not enough in a mount, where the host's logins may find it.
    fn may_raise(&self, made: impl AsFd, entry: &Entry) -> io::Result<bool> {
        Ok(self.keep_owners || (entry.uid == 0 && self.root.is_own(made)?))
    }

    /// Owner, rights, attributes and times of what is open.
    fn finish_one(&self, made: impl AsFd, entry: &Entry) -> io::Result<()> {
        if let Some((uid, gid)) = self.owner(entry) {
            fchown(&made, Some(uid), Some(gid))?;
        }
        let may_raise = self.may_raise(&made, entry)?;
        let mut mode = Mode::from_raw_mode(entry.mode);
        // Of a folder they say whose the new files are.
        if entry.kind != Kind::Directory {
            if !may_raise {
                mode -= Mode::SUID | Mode::SGID;
            } else if !self.keep_owners && entry.gid != 0 {
                mode -= Mode::SGID;
            }
        }
        // After the owner, whose change takes the set-uid bit away.
        fchmod(&made, mode)?;
        attributes(entry, &made, may_raise)?;
        Ok(futimens(made, &entry.times())?)
    }

    /// Owner and times of what can't be opened.
    fn mark(
        &self,
        folder: &Folder,
        name: &OsStr,
        made: (FileType, Dev),
        entry: &Entry,
    ) -> io::Result<()> {
        if let Some(owner) = self.owner(entry) {
            folder.give(name, made, owner)?;
        }
        Ok(utimensat(folder, name, &entry.times(), AtFlags::SYMLINK_NOFOLLOW)?)
    }
}

/// A file's capabilities and its users' own attributes; others are the system's that it came from.
fn attributes(entry: &Entry, file: impl AsFd, may_raise: bool) -> io::Result<()> {
    for (name, value) in &entry.xattrs {
        let is_kept = name.starts_with(b"user.") || (may_raise && name == b"security.capability");
        if !is_kept {
            continue;
        }
        match fsetxattr(&file, &name[..], value, XattrFlags::empty()) {
            Ok(()) | Err(Errno::OPNOTSUPP | Errno::PERM) => {}
            Err(error) => return Err(error.into()),
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;
    use std::fs;
    use std::os::unix::fs::{PermissionsExt, symlink};

    use tar::{EntryType, Header};

    use super::*;

    /// An archive during which somebody does something: once what was read until then is unpacked.
    struct Meddled<'a, F>(&'a [u8], Option<F>, &'a [u8]);

    impl<F: FnOnce()> Read for Meddled<'_, F> {
        fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
            if self.0.is_empty() {
                if let Some(meddle) = self.1.take() {
                    meddle();
                }
                self.0 = std::mem::take(&mut self.2);
            }
            self.0.read(buffer)
        }
    }

    #[test]
    fn a_folder_that_is_swapped_for_a_link_leads_nowhere() {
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
        let root = View::of(Folder::at(dir.path()).unwrap());
        // Before the file comes, and after it.
        for length in [512, 1024] {
            let swap = || {
                fs::rename(at("home"), at(&format!("own{length}"))).unwrap();
                symlink("etc", at("home")).unwrap();
            };
            let archive = Meddled(&archive[..length], Some(swap), &archive[length..]);
            let error = unpack(&root, Path::new("/"), false, true, archive).unwrap_err();
            assert!(error.to_string().contains("somebody has put another"), "{error}");
            assert_eq!(fs::metadata(at("etc")).unwrap().permissions().mode() & 0o7777, 0o711);
            assert_eq!(fs::read_dir(at("etc")).unwrap().count(), 0);
            fs::remove_file(at("home")).unwrap();
        }
    }

    #[test]
    fn a_line_in_an_attribute_names_no_file() {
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
        let (root, archive) =
            (View::of(Folder::at(dir.path()).unwrap()), archive.into_inner().unwrap());
        unpack(&root, Path::new("/"), false, true, &archive[..]).unwrap();
        assert_eq!(fs::metadata(at("etc")).unwrap().permissions().mode() & 0o7777, 0o711);
        let mut value = [0; VALUE.len()];
        rustix::fs::getxattr(at("own/file"), "user.note", &mut value[..]).unwrap();
        assert_eq!(value, VALUE);
    }

    #[test]
    fn a_copy_that_is_cut_off_leaves_what_there_was() {
        let dir = tempfile::tempdir().unwrap();
        let root = View::of(Folder::at(dir.path()).unwrap());
        fs::write(dir.path().join("file"), "as it was").unwrap();
        let mut archive = tar::Builder::new(Vec::new());
        let mut header = Header::new_gnu();
        header.set_size(3000);
        header.set_mode(0o640);
        archive.append_data(&mut header, "file", &[b'x'; 3000][..]).unwrap();
        let archive = archive.into_inner().unwrap();
        let copy = |length: usize| unpack(&root, Path::new("/"), false, true, &archive[..length]);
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
