//! Copies a directory tree, preserving owners, modes, times, links, devices and xattrs.
//!
//! The destination may be modified concurrently, so all paths are opened beneath it and existing
//! files are never written to.

use std::fs::File;
use std::io::{self, Read};
use std::os::fd::{AsFd, OwnedFd};
use std::path::{Path, PathBuf};
use std::rc::Rc;

use rustix::fs::{
    AtFlags, FileType, SeekFrom, Stat, fgetxattr, flistxattr, flistxattr_query, linkat, mkdirat,
    seek, syncfs,
};
use rustix::io::Errno;
use shoal_files::free_space::FreeSpaceGuard;
use shoal_files::fsync::sync;
use shoal_files::{
    Entry, HardLinks, Metadata, SafeDir, SpecialFile, Walk, XattrPolicy, kind, mode, split,
};

/// The setuid and setgid bits (inode(7)).
const SETID_BITS: u32 = 0o6000;
/// Bytes copied between free space checks.
const CHUNK_SIZE: usize = 4 << 20;
/// Maximum number of files to fsync individually. Larger copies use syncfs, which also waits for
/// unrelated writes.
const MAX_INDIVIDUAL_SYNCS: usize = 64;

/// Copies `from` into `to` durably and returns the number of top-level entries. Files that already
/// exist are kept.
///
/// Unless `is_private` is set, setuid and setgid bits, capabilities and devices are dropped.
/// `space` guards the agent's disk, because an image can have the same files copied into a thousand
/// volumes.
pub(super) fn copy(
    from: &SafeDir,
    to: &SafeDir,
    is_private: bool,
    space: Option<&mut FreeSpaceGuard>,
) -> io::Result<usize> {
    let open = (PathBuf::new(), Rc::new(to.open_dir_nofollow(Path::new(""))?));
    let mut copier =
        Copier { to, links: HardLinks::new(), open, is_private, space, created: Vec::new() };
    let top_level_count = copier.copy(from)?;
    match copier.created.len() > MAX_INDIVIDUAL_SYNCS {
        true => syncfs(to)?,
        false => copier.created.iter().try_for_each(sync)?,
    }
    Ok(top_level_count)
}

/// A directory that is being copied. Its metadata is set last, because adding entries changes its
/// times.
struct PendingDir {
    path: PathBuf,
    source: Stat,
    /// The inode of the created directory, to detect a swap.
    inode: u64,
}

struct Copier<'a> {
    to: &'a SafeDir,
    links: HardLinks,
    /// The most recently used directory.
    open: (PathBuf, Rc<SafeDir>),
    is_private: bool,
    space: Option<&'a mut FreeSpaceGuard>,
    /// The created files and directories to sync, at most [`MAX_INDIVIDUAL_SYNCS`] + 1.
    created: Vec<OwnedFd>,
}

impl Copier<'_> {
    /// Accounts for `bytes` that are written, and fails if the disk is too full.
    fn charge(&mut self, bytes: u64) -> io::Result<()> {
        self.space.as_mut().map_or(Ok(()), |space| space.charge(self.to, bytes))
    }

    fn copy(&mut self, from: &SafeDir) -> io::Result<usize> {
        let source = self.sanitize_mode(from.stat()?);
        let inode = self.to.stat()?.st_ino;
        let mut dirs = vec![PendingDir { path: PathBuf::new(), source, inode }];
        let mut top_level_count = 0;
        let mut walk = Walk::new(from);

        while let Some(mut entry) = walk.next()? {
            entry.stat = self.sanitize_mode(entry.stat);
            while let Some(pending) = dirs.pop_if(|pending| !entry.path.starts_with(&pending.path))
            {
                self.finish_dir(from, &pending)?;
            }

            let parent = split(&entry.path).0;
            if parent.as_os_str().is_empty() {
                top_level_count += 1;
            }
            self.charge(FreeSpaceGuard::ENTRY_COST)?;
            let target = self.dir(parent)?;

            let is_dir = kind(&entry.stat) == FileType::Directory;
            let created = match is_dir {
                true => mkdirat(&*target, &entry.name, mode(&entry.stat)).map_err(Into::into),
                false => self.copy_non_dir(&entry, &target),
            };
            match created {
                Err(error) if error.kind() == io::ErrorKind::AlreadyExists => continue,
                created => created?,
            }
            if is_dir {
                let inode = target.open_dir_nofollow(Path::new(&entry.name))?.stat()?.st_ino;
                dirs.push(PendingDir { path: entry.path, source: entry.stat, inode });
            }
        }

        for pending in dirs.iter().rev() {
            self.finish_dir(from, pending)?;
        }
        Ok(top_level_count)
    }

    /// Clears the setuid and setgid bits unless the destination is private.
    fn sanitize_mode(&self, mut stat: Stat) -> Stat {
        if !self.is_private {
            stat.st_mode &= !SETID_BITS;
        }
        stat
    }

    /// Sets a copied directory's metadata. Fails if the directory was replaced in the meantime.
    fn finish_dir(&mut self, from: &SafeDir, pending: &PendingDir) -> io::Result<()> {
        let created = self.to.open_dir_nofollow(&pending.path)?;
        match created.stat()?.st_ino == pending.inode {
            true => self.apply_metadata(
                from.open_dir_nofollow(&pending.path)?,
                created,
                &pending.source,
            ),
            false => Err(Errno::NOENT.into()),
        }
    }

    /// Copies metadata and charges the xattrs against free space. They can take 1 MiB per file on
    /// some filesystems.
    fn apply_metadata(
        &mut self,
        source: impl AsFd,
        created: impl AsFd,
        stat: &Stat,
    ) -> io::Result<()> {
        if self.created.len() <= MAX_INDIVIDUAL_SYNCS {
            self.created.push(created.as_fd().try_clone_to_owned()?);
        }
        match copy_metadata(source, created, stat, self.is_private)? {
            0 => Ok(()),
            bytes => self.charge(bytes),
        }
    }

    /// Opens a directory of the destination, reusing the most recent one.
    fn dir(&mut self, path: &Path) -> io::Result<Rc<SafeDir>> {
        if self.open.0 != path {
            self.open = (path.to_owned(), Rc::new(self.to.open_dir_nofollow(path)?));
        }
        Ok(self.open.1.clone())
    }

    fn copy_non_dir(&mut self, entry: &Entry, target: &SafeDir) -> io::Result<()> {
        let Entry { dir, name, path, stat } = entry;
        let is_skipped = match kind(stat) {
            // A copied socket would have no listener.
            FileType::Socket => true,
            FileType::CharacterDevice | FileType::BlockDevice => !self.is_private,
            _ => false,
        };
        if is_skipped {
            return Ok(());
        }

        if stat.st_nlink > 1 {
            if let Some(first) = self.links.find(stat) {
                let (first, first_name) = split(&first);
                let first = self.to.open_dir_nofollow(first)?;
                return Ok(linkat(first, first_name, target, name, AtFlags::empty())?);
            }
            self.links.add(stat, path)?;
        }

        let link;
        let special = match kind(stat) {
            FileType::RegularFile => {
                let Some(mut source) = dir.open_file(name)? else { return Ok(()) };
                // Use an unnamed file so that it appears only when complete.
                let (mut created, is_named) = match target.create_tmpfile() {
                    // Not every filesystem supports O_TMPFILE.
                    Err(error) if error.raw_os_error() == Some(libc::EOPNOTSUPP) => {
                        (target.create(name)?, true)
                    }
                    created => (created?, false),
                };

                copy_content(&mut source, &mut created, stat, |bytes| self.charge(bytes))?;
                self.apply_metadata(source, &created, stat)?;
                return if is_named { Ok(()) } else { target.link_tmpfile(&created, name) };
            }
            FileType::Symlink => {
                link = dir.read_link(name)?;
                SpecialFile::Symlink(&link)
            }
            other => SpecialFile::Node(other, stat.st_rdev),
        };

        special.create(target, name, mode(stat))?;
        special.finish_in_shared_dir(target, name, &Metadata::from_stat(stat))
    }
}

/// Copies file contents, preserving holes, because a small image can contain a multi-terabyte
/// sparse file. `charge` is called with the size of each chunk before it is written.
fn copy_content(
    source: &mut File,
    created: &mut File,
    stat: &Stat,
    mut charge: impl FnMut(u64) -> io::Result<()>,
) -> io::Result<()> {
    let size = stat.st_size as u64;
    let mut copy_range = |source: &mut File, created: &mut File, length: u64| {
        for done in (0..length).step_by(CHUNK_SIZE) {
            let chunk = (length - done).min(CHUNK_SIZE as u64);
            charge(chunk)?;
            io::copy(&mut source.take(chunk), created)?;
        }
        Ok(())
    };

    // `st_blocks` is in 512-byte units (stat(2)).
    let is_sparse = (stat.st_blocks as u64) * 512 < size;
    if !is_sparse {
        return copy_range(source, created, size);
    }

    let mut at = 0;
    loop {
        let start = match seek(&*source, SeekFrom::Data(at)) {
            // The rest of the file is a hole.
            Err(Errno::NXIO) => return created.set_len(size),
            start => start?,
        };
        at = seek(&*source, SeekFrom::Hole(start))?;
        seek(&*source, SeekFrom::Start(start))?;
        seek(&*created, SeekFrom::Start(start))?;
        copy_range(source, created, at - start)?;
    }
}

/// Copies the owner, mode, xattrs and times. Returns the size of the xattrs in bytes.
pub(super) fn copy_metadata(
    source: impl AsFd,
    created: impl AsFd,
    stat: &Stat,
    keeps_capabilities: bool,
) -> io::Result<u64> {
    Metadata::from_stat(stat).apply(&created)?;
    copy_attributes(source, created, XattrPolicy::Populate { privileged: keeps_capabilities })
}

/// Copies xattrs one at a time, because their total size has no limit. Call this after setting the
/// owner, which clears capabilities.
fn copy_attributes(from: impl AsFd, to: impl AsFd, policy: XattrPolicy) -> io::Result<u64> {
    let length = match flistxattr_query(&from) {
        Ok(0) | Err(Errno::OPNOTSUPP) => return Ok(0),
        length => length?,
    };

    // 64 KiB is the kernel's maximum xattr value size (limits.h).
    let mut names = vec![0u8; length];
    let mut value = vec![0u8; 64 << 10];
    let length = flistxattr(&from, &mut names[..])?;
    let is_kept = |name: &&[u8]| !name.is_empty() && policy.keeps(name);

    let mut bytes = 0;
    for name in names[..length].split(|byte| *byte == 0).filter(is_kept) {
        let length = fgetxattr(&from, name, &mut value[..])?;
        if policy.set(&to, name, &value[..length])? {
            bytes += (name.len() + length) as u64;
        }
    }
    Ok(bytes)
}

#[cfg(test)]
mod tests {
    use std::fs;
    use std::os::unix::fs::{MetadataExt, PermissionsExt, symlink};
    use std::thread;

    use rustix::fs::{CWD, Mode, XattrFlags, getxattr, mknodat, setxattr};

    use super::*;

    const CAPABILITY: &[u8] = b"security.capability";

    #[test]
    fn copy_preserves_contents_and_metadata() {
        let dir = tempfile::tempdir().unwrap();
        let (from, to) = (dir.path().join("from"), dir.path().join("to"));
        fs::create_dir_all(from.join("sub")).unwrap();
        fs::create_dir(&to).unwrap();
        fs::write(from.join("sub/file"), "content").unwrap();
        fs::set_permissions(from.join("sub/file"), fs::Permissions::from_mode(0o640)).unwrap();
        let sparse = File::create(from.join("sparse")).unwrap();
        sparse.set_len(1 << 40).unwrap();
        std::os::unix::fs::FileExt::write_all_at(&sparse, b"late", 1 << 39).unwrap();
        fs::hard_link(from.join("sub/file"), from.join("same")).unwrap();
        symlink("/etc/passwd", from.join("link")).unwrap();
        let old = fs::FileTimes::new().set_modified(std::time::UNIX_EPOCH);
        fs::File::open(from.join("sub")).unwrap().set_times(old).unwrap();
        fs::set_permissions(&from, fs::Permissions::from_mode(0o750)).unwrap();
        copy(&SafeDir::from_path(&from).unwrap(), &SafeDir::from_path(&to).unwrap(), true, None)
            .unwrap();
        let stat = |path: &str| fs::metadata(to.join(path)).unwrap();
        assert_eq!(fs::read_to_string(to.join("same")).unwrap(), "content");
        assert_eq!(stat("same").ino(), stat("sub/file").ino());
        assert_eq!(fs::read_link(to.join("link")).unwrap(), Path::new("/etc/passwd"));
        assert_eq!(stat("same").mode() & 0o7777, 0o640);
        assert_eq!(stat("").mode() & 0o7777, 0o750);
        assert_eq!(stat("sub").mtime(), 0);
        assert_eq!((stat("sparse").size(), stat("sparse").blocks() < 1000), (1 << 40, true));
        let (copy, mut text) = (File::open(to.join("sparse")).unwrap(), [0; 4]);
        std::os::unix::fs::FileExt::read_exact_at(&copy, &mut text, 1 << 39).unwrap();
        assert_eq!(&text, b"late");
    }

    /// When run as root, also covers file capabilities and devices.
    #[test]
    fn non_private_copy_drops_privileges() {
        let dir = tempfile::tempdir().unwrap();
        let (from, to) = (dir.path().join("from"), dir.path().join("to"));
        fs::create_dir_all(from.join("sub")).unwrap();
        fs::create_dir(&to).unwrap();
        let program = from.join("sub/program");
        fs::write(&program, "").unwrap();
        if !shoal_prereq::lacks_root() {
            // CAP_DAC_OVERRIDE with the effective bit (capabilities(7), "File capability extended
            // attribute versioning").
            let value = [0x0200_0001_u32, 1 << 1, 0, 0, 0].map(u32::to_le_bytes).concat();
            setxattr(&program, CAPABILITY, &value, XattrFlags::empty()).unwrap();
            let null = rustix::fs::makedev(1, 3);
            let (kind, mode) = (FileType::CharacterDevice, Mode::from_raw_mode(0o666));
            mknodat(CWD, from.join("device"), kind, mode, null).unwrap();
            fs::hard_link(from.join("device"), from.join("same")).unwrap();
        }
        let mode = |path: &Path, mode| fs::set_permissions(path, PermissionsExt::from_mode(mode));
        for (path, bits) in [(&program, 0o6755), (&from.join("sub"), 0o2775), (&from, 0o3777)] {
            mode(path, bits).unwrap();
        }
        copy(&SafeDir::from_path(&from).unwrap(), &SafeDir::from_path(&to).unwrap(), false, None)
            .unwrap();
        let modes = ["", "sub", "sub/program"]
            .map(|path| fs::metadata(to.join(path)).unwrap().mode() & 0o7777);
        assert_eq!(modes, [0o1777, 0o775, 0o755]);
        let capability = getxattr(to.join("sub/program"), CAPABILITY, &mut [0; 64]);
        assert!(capability.is_err(), "{capability:?}");
        assert_eq!(fs::read_dir(&to).unwrap().count(), 1, "devices");
    }

    #[test]
    fn dir_swapped_for_symlink_is_not_followed() {
        let dir = tempfile::tempdir().unwrap();
        let (from, outside) = (dir.path().join("from"), dir.path().join("outside"));
        fs::create_dir_all(from.join("sub")).unwrap();
        fs::create_dir(&outside).unwrap();
        fs::set_permissions(&outside, fs::Permissions::from_mode(0o711)).unwrap();
        for number in 0..500 {
            fs::write(from.join(format!("sub/{number}")), "").unwrap();
        }
        let mut swaps = 0;
        // On a busy host, the attacker may not run during many copies.
        for round in 0..500 {
            if round >= 20 && swaps > 0 {
                break;
            }
            let to = dir.path().join(format!("to-{round}"));
            fs::create_dir(&to).unwrap();
            // Simulate an attacker that shares the volume.
            let swap = || {
                let (sub, own) = (to.join("sub"), to.join("own"));
                while fs::rename(&sub, &own).is_err() {}
                symlink(&outside, &sub).unwrap();
                // Count now, because the copy goes on in the renamed directory.
                fs::read_dir(&own).unwrap().count()
            };
            let copied_before_swap = thread::scope(|scope| {
                let swapping = scope.spawn(swap);
                let _ = copy(
                    &SafeDir::from_path(&from).unwrap(),
                    &SafeDir::from_path(&to).unwrap(),
                    true,
                    None,
                );
                swapping.join().unwrap()
            });
            swaps += usize::from(copied_before_swap < 500);
            assert_eq!(fs::read_dir(&outside).unwrap().count(), 0, "files landed outside");
            assert_eq!(fs::metadata(&outside).unwrap().mode() & 0o7777, 0o711);
        }
        assert!(swaps > 0, "no swap happened during a copy");
    }
}
