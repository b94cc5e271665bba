//! Extracts untrusted archives received from containers.
//!
//! Extraction creates only the requested path and never follows symlinks. Devices and setuid/setgid
//! bits, which would allow privilege escalation, are dropped unless the user asks to preserve them.

use std::collections::{BTreeSet, HashSet};
use std::ffi::{OsStr, OsString};
use std::fs;
use std::hash::{BuildHasher, RandomState};
use std::io::{self, BufRead, BufReader, Read};
use std::os::unix::fs::{MetadataExt, OpenOptionsExt};
use std::path::{Component, Path, PathBuf};

use anyhow::{Context, bail};
use rustix::fs::{
    AtFlags, FileType, Gid, Mode, OFlags, Timestamps, Uid, fcntl_setfl, futimens, mkdirat, open,
    symlinkat, utimensat,
};
use rustix::io::Errno;
use shoal_files::archive::{Archive, Entry, Kind};
use shoal_files::platform::{fd_path, mode_from_bits};
use shoal_files::{Metadata, SafeDir, split};

use crate::host::atomic_file::{self, TempPath};
use crate::host::untrusted_path::{ResolveMode, ResolvedPath, UntrustedDirs};
use crate::ui::output;

/// The setuid and setgid mode bits.
const SETID_BITS: u32 = 0o6000;
/// Nanoseconds in the modification time that mark a destination as a symlink copied from a
/// container. Symlinks cannot have `user` extended attributes (xattr(7)).
const COPIED_SYMLINK_NANOS: i32 = 1_002_100;
/// Size of the read buffer in bytes.
const READ_BUFFER_SIZE: usize = 256 << 10;

/// Extractor for an archive of one path or of a directory's contents.
#[derive(Debug)]
pub(in crate::command) struct Extractor {
    /// The directory that all entries are extracted into.
    top: SafeDir,
    /// Path of `top`, for messages.
    dir: PathBuf,
    /// Whether `top` was created for this extraction.
    is_new: bool,
    /// Required first component of every entry, or `None` for a directory's contents.
    requested: Option<OsString>,
    /// Local name that replaces that first component.
    name: OsString,
    /// Whether the user specified `name`. If so, it must not become a device or an unmarked
    /// symlink, which the next copy would write through.
    is_named: bool,
    /// An existing FIFO or device target, which receives the file's contents instead of being
    /// replaced.
    special: Option<ResolvedPath>,
    /// Whether to preserve owners, all mode bits and devices, as tar(1) does for root.
    keep_all: bool,
}

/// Devices and mode bits that were dropped during extraction.
#[derive(Debug, Default, PartialEq, Eq)]
struct Dropped {
    devices: BTreeSet<PathBuf>,
    /// Number of files whose setuid or setgid bit was cleared.
    setid_files: usize,
}

/// A name within an open directory. Using the descriptor prevents the owner of an ancestor from
/// redirecting root's writes by swapping in a symlink (TOCTOU).
struct Destination {
    dir: SafeDir,
    name: OsString,
    /// Full path, for messages.
    path: PathBuf,
}

impl Destination {
    /// Returns the path through the open directory.
    fn fd_path(&self) -> io::Result<PathBuf> {
        Ok(fd_path(&self.dir)?.join(&self.name))
    }

    /// Creates a directory and returns whether the entry's metadata applies to it. An empty name
    /// means the destination itself, and `is_top_new` is whether this extraction created it.
    fn create_dir(&self, entry: &Entry, keep_all: bool, is_top_new: bool) -> io::Result<bool> {
        let is_top = self.name.is_empty();
        // An existing destination keeps its owner and mode.
        if is_top && !is_top_new {
            return Ok(false);
        }

        let is_new = is_top
            || match mkdirat(&self.dir, &self.name, Mode::RWXU) {
                Ok(()) => true,
                Err(Errno::EXIST) => false,
                Err(error) => return Err(error.into()),
            };
        let created = self.dir.open_dir_nofollow(Path::new(&self.name))?;
        // Keep the mode of an existing directory, which may hold private files.
        if is_new || keep_all {
            Metadata { times: None, ..metadata(entry, keep_all) }.apply(&created)?;
        }
        Ok(is_new || keep_all)
    }

    #[cfg(not(target_os = "linux"))]
    fn create_special(&self, _: &Entry, _: bool) -> io::Result<()> {
        Err(io::ErrorKind::Unsupported.into())
    }

    /// Creates a FIFO or device node. Devices require root.
    #[cfg(target_os = "linux")]
    fn create_special(&self, entry: &Entry, keep_all: bool) -> io::Result<()> {
        use std::os::unix::fs::{PermissionsExt as _, chown};

        use rustix::fs::{ResolveFlags, fstat, makedev, mknodat};

        let kind = match entry.kind {
            Kind::CharDevice => FileType::CharacterDevice,
            Kind::BlockDevice => FileType::BlockDevice,
            _ => FileType::Fifo,
        };
        let device = makedev(entry.device.0, entry.device.1);
        let mode = entry_mode(entry, keep_all);
        mknodat(&self.dir, &self.name, kind, mode_from_bits(mode), device)?;

        // Restore the bits that the umask cleared. Use `O_PATH`, since a real open could block or
        // have side effects.
        let flags = OFlags::PATH | OFlags::NOFOLLOW;
        let created = self.dir.resolve(Path::new(&self.name), flags, ResolveFlags::BENEATH)?;
        let found = fstat(&created)?;
        // Refuse a file that has replaced the node since `mknodat`.
        if (shoal_files::kind(&found), found.st_rdev) != (kind, device) {
            return Err(Errno::NOENT.into());
        }

        let created = fd_path(&created)?;
        if keep_all {
            chown(&created, Some(entry.uid), Some(entry.gid))?;
        }
        fs::set_permissions(created, fs::Permissions::from_mode(mode))
    }

    /// Creates a symlink, replacing anything except a directory. If `is_named`, marks it for
    /// [`remove_copied_symlink`].
    fn create_symlink(&self, entry: &Entry, keep_all: bool, is_named: bool) -> io::Result<()> {
        let _ = fs::remove_file(self.fd_path()?);
        symlinkat(entry.target(), &self.dir, &self.name)?;
        if keep_all {
            #[cfg(target_os = "linux")]
            self.dir.chown_special(&self.name, (FileType::Symlink, 0), owner(entry))?;
            #[cfg(not(target_os = "linux"))]
            std::os::unix::fs::lchown(self.fd_path()?, Some(entry.uid), Some(entry.gid))?;
        }
        let mut times = entry.times();
        if is_named {
            times.last_modification.tv_nsec = COPIED_SYMLINK_NANOS.into();
        }
        Ok(utimensat(&self.dir, &self.name, &times, AtFlags::SYMLINK_NOFOLLOW)?)
    }

    /// Writes a regular file, atomically replacing any existing file.
    fn create_file(
        &self,
        entry: &Entry,
        archive: &mut Archive<impl BufRead>,
        keep_all: bool,
    ) -> io::Result<()> {
        let part = TempPath::next_to(&self.fd_path()?);
        let file =
            fs::File::options().write(true).create_new(true).mode(0o600).open(part.path())?;
        archive.write_file(entry, &file)?;
        metadata(entry, keep_all).apply(&file)?;
        part.finish(&self.fd_path()?)
    }
}

/// Removes `target` if an earlier copy created it as a symlink. Following it would let the
/// container choose where this copy writes (CVE-2019-1002101).
fn remove_copied_symlink(target: &Path, untrusted: &UntrustedDirs) -> io::Result<()> {
    let is_copied = target.symlink_metadata().is_ok_and(|found| {
        found.is_symlink() && found.mtime_nsec() == i64::from(COPIED_SYMLINK_NANOS)
    });
    if is_copied {
        fs::remove_file(untrusted.resolve(target, ResolveMode::NoFollow)?.entry_path())?;
    }
    Ok(())
}

fn owner(entry: &Entry) -> (Uid, Gid) {
    (Uid::from_raw(entry.uid), Gid::from_raw(entry.gid))
}

/// Returns the metadata of a file or directory. The owner is set only if `keep_all` is.
fn metadata(entry: &Entry, keep_all: bool) -> Metadata<'static> {
    Metadata {
        owner: keep_all.then(|| owner(entry)),
        mode: mode_from_bits(entry_mode(entry, keep_all)),
        xattrs: None,
        times: Some(entry.times()),
    }
}

/// Returns the entry's mode, without the special bits unless `keep_all` is set.
fn entry_mode(entry: &Entry, keep_all: bool) -> u32 {
    entry.mode & if keep_all { 0o7777 } else { 0o777 }
}

impl Extractor {
    /// Prepares to extract the container path `path`. As with cp(1), it goes into `target` if that
    /// is a directory and is otherwise named `target`.
    pub(in crate::command) fn new(
        path: &str,
        target: &Path,
        is_dir: bool,
        keep_all: bool,
        untrusted: &UntrustedDirs,
    ) -> anyhow::Result<Self> {
        let of_contents = path.ends_with("/.");
        let requested = Path::new(path).file_name().filter(|_| !of_contents).map(OsStr::to_owned);
        let wants_dir = target.as_os_str().to_string_lossy().ends_with('/');

        remove_copied_symlink(target, untrusted)
            .with_context(|| format!("cannot replace {}", target.display()))?;
        // Follow any other symlink that the user named explicitly.
        let dest = match untrusted.resolve(target, ResolveMode::Follow) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => {
                bail!("no such directory: {}", split(target).0.display())
            }
            dest => dest.with_context(|| format!("cannot write {}", target.display()))?,
        };
        let is_special = atomic_file::is_special(&dest)?;

        let open = |dir: &Path| {
            SafeDir::from_path(dir).with_context(|| format!("cannot open {}", target.display()))
        };
        let into_dir = |top, is_new| Self {
            top,
            dir: target.to_owned(),
            is_new,
            requested: requested.clone(),
            name: requested.clone().unwrap_or_default(),
            is_named: false,
            special: None,
            keep_all,
        };

        match dest.stat().map(shoal_files::kind) {
            Some(FileType::Directory) => return Ok(into_dir(open(&dest.fd_path()?)?, false)),
            Some(_) if is_dir => bail!("{} is not a directory", target.display()),
            _ if wants_dir && !is_dir => bail!("no such directory: {}", target.display()),
            _ => {}
        }

        let parent = open(&dest.parent())?;
        // A directory's contents go into a new directory named `target`.
        if requested.is_none() {
            let created = fs::create_dir(dest.entry_path())
                .and_then(|()| parent.open_dir_nofollow(dest.name.as_ref()));
            return Ok(into_dir(
                created.with_context(|| format!("cannot create {}", target.display()))?,
                true,
            ));
        }

        // Anything else is extracted into the parent directory, under the name of `target`.
        Ok(Self {
            dir: split(&dest.real).0.to_owned(),
            name: dest.name.clone(),
            is_named: true,
            special: is_special.then_some(dest),
            ..into_dir(parent, false)
        })
    }

    /// Extracts the archive and prints a note, prefixed with `hint`, if anything was dropped.
    pub(in crate::command) fn run(self, archive: impl Read, hint: &str) -> anyhow::Result<()> {
        let Dropped { devices, setid_files } = self.unpack(archive)?;
        let devices = devices.len();
        if devices + setid_files > 0 {
            output::note(format_args!(
                "{hint}devices skipped: {devices}, files with setuid/setgid bits cleared: \
                 {setid_files}"
            ));
        }
        Ok(())
    }

    fn unpack(&self, archive: impl Read) -> anyhow::Result<Dropped> {
        let mut archive = Archive::new(BufReader::with_capacity(READ_BUFFER_SIZE, archive));
        let mut dropped = Dropped::default();
        let top = &self.top;

        // Hashes of the extracted paths. Hard links may target only these, or they could expose an
        // existing file to other users.
        let hasher = RandomState::new();
        let mut extracted = HashSet::new();
        // Stack of nested directories whose timestamps are set once their contents are complete.
        let mut open_dirs: Vec<(PathBuf, Timestamps)> = Vec::new();
        let set_times = |(path, times): (PathBuf, Timestamps)| {
            // The new mode may deny access to the current user.
            let _ = top.open_dir_nofollow(&path).map(|dir| futimens(dir, &times));
        };

        while let Some(entry) = archive.next()? {
            let relative = self.relative_path(entry.name())?;
            // A directory is complete once an entry is not inside it.
            let is_complete =
                |(path, _): &mut (PathBuf, _)| relative == *path || !relative.starts_with(path);
            while let Some(complete) = open_dirs.pop_if(is_complete) {
                set_times(complete);
            }

            if let Some(special) = &self.special {
                write_to(special, &entry, &mut archive)?;
                continue;
            }

            let dest = self.open_destination(&relative)?;
            let is_named = self.is_named && relative == Path::new(&self.name);
            let created = match entry.kind {
                Kind::Directory => {
                    let applied = dest.create_dir(&entry, self.keep_all, self.is_new);
                    applied.map(|takes_metadata| {
                        if takes_metadata {
                            open_dirs.push((relative, entry.times()));
                        }
                    })
                }
                Kind::Symlink => dest.create_symlink(&entry, self.keep_all, is_named),
                Kind::File => {
                    dropped.setid_files +=
                        usize::from(!self.keep_all && entry.mode & SETID_BITS != 0);
                    dest.create_file(&entry, &mut archive, self.keep_all)
                }
                Kind::HardLink => {
                    let linked = self.open_destination(&self.relative_path(entry.target())?)?;
                    // A hard link to a skipped device is skipped too.
                    if dropped.devices.contains(&linked.path) {
                        continue;
                    }
                    if !extracted.contains(&hasher.hash_one(&linked.path)) {
                        bail!(
                            "the archive has a hard link to {:?}, which is not in the archive",
                            entry.target()
                        );
                    }
                    let _ = fs::remove_file(dest.fd_path()?);
                    fs::hard_link(linked.fd_path()?, dest.fd_path()?)
                }
                Kind::CharDevice | Kind::BlockDevice if !self.keep_all => {
                    dropped.devices.insert(dest.path);
                    continue;
                }
                Kind::CharDevice | Kind::BlockDevice if is_named => {
                    bail!("the source is a device in the container; copy it into a directory")
                }
                Kind::CharDevice | Kind::BlockDevice | Kind::Fifo => {
                    let _ = fs::remove_file(dest.fd_path()?);
                    dest.create_special(&entry, self.keep_all)
                }
            };

            created.with_context(|| format!("cannot write {}", dest.path.display()))?;
            extracted.insert(hasher.hash_one(&dest.path));
        }

        open_dirs.into_iter().for_each(set_times);
        Ok(dropped)
    }

    /// Opens an entry's parent directory without following symlinks, which could escape the
    /// destination.
    fn open_destination(&self, relative: &Path) -> anyhow::Result<Destination> {
        let (above, name) = split(relative);
        let path = self.dir.join(above);
        let dir = match self.top.open_dir_nofollow(above) {
            Err(error) if Errno::from_io_error(&error) == Some(Errno::LOOP) => {
                bail!("refusing to copy through symlink {}", path.display())
            }
            dir => dir.with_context(|| format!("cannot open {}", path.display()))?,
        };
        Ok(Destination { dir, name: name.to_owned(), path: self.dir.join(relative) })
    }

    /// Maps an entry's path to a path relative to the destination.
    ///
    /// # Errors
    ///
    /// Returns an error if the entry is outside the requested path.
    fn relative_path(&self, path: &Path) -> anyhow::Result<PathBuf> {
        let mut parts = path.components().filter(|part| *part != Component::CurDir).peekable();
        let mut relative = PathBuf::new();
        if let Some(requested) = &self.requested {
            if parts.next() != Some(Component::Normal(requested)) {
                bail!("the archive has an entry that was not requested: {path:?}");
            }
            relative.push(&self.name);
        }
        for part in parts {
            let Component::Normal(part) = part else {
                bail!("the archive has an entry that escapes the destination: {path:?}");
            };
            relative.push(part);
        }
        Ok(relative)
    }
}

/// Writes a regular file's contents to a FIFO or device. Other entry types are rejected.
fn write_to(
    special: &ResolvedPath,
    entry: &Entry,
    archive: &mut Archive<impl BufRead>,
) -> anyhow::Result<()> {
    let shown = special.real.display();
    if entry.kind != Kind::File {
        bail!("cannot copy to {shown}: the source is not a regular file");
    }
    let kind = special.stat().map(shoal_files::kind);
    let is_device = matches!(kind, Some(FileType::BlockDevice | FileType::CharacterDevice));
    // A device outside /dev may have been planted by an earlier copy and refer to the host's disk.
    if is_device && !special.is_descriptor && !special.real.starts_with("/dev") {
        bail!("refusing to write to {shown}: it is a device outside /dev");
    }
    let written = open_special(special).and_then(|file| archive.copy(entry, file));
    written.with_context(|| format!("cannot write {shown}"))
}

/// Opens a FIFO or device for writing. If a FIFO has no reader, prints a note and waits.
fn open_special(special: &ResolvedPath) -> io::Result<fs::File> {
    let (itself, flags) = (special.fd_path()?, OFlags::WRONLY | OFlags::NOCTTY | OFlags::CLOEXEC);
    let opened = match open(&itself, flags | OFlags::NONBLOCK, Mode::empty()) {
        Err(Errno::NXIO) => {
            output::note(format_args!("waiting for a reader on {}", special.real.display()));
            open(&itself, flags, Mode::empty())
        }
        opened => opened,
    }?;
    // Clear `O_NONBLOCK`, which served only to detect a missing reader.
    fcntl_setfl(&opened, OFlags::empty())?;
    Ok(opened.into())
}

#[cfg(test)]
mod tests;
