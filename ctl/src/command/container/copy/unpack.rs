//! Unpacks what a container has sent. The container's owner is not this machine's: an archive makes what was
//! asked for and nothing beside it, goes through no link, and leaves nothing that gives rights to whoever
//! finds it, unless it was asked to keep those.

use std::collections::{BTreeSet, HashSet};
use std::ffi::{OsStr, OsString};
use std::fs;
use std::hash::{BuildHasher, RandomState};
use std::io::{self, BufRead, BufReader, Read};
use std::os::fd::{AsFd, AsRawFd};
use std::os::unix::fs::{OpenOptionsExt, PermissionsExt, chown};
use std::path::{Component, Path, PathBuf};

use anyhow::{Context, bail};
use rustix::fs::{
    AtFlags, FileType, Gid, Mode, OFlags, ResolveFlags, Timestamps, Uid, fchmod, fchown,
    fcntl_setfl, fstat, futimens, makedev, mkdirat, mknodat, open, symlinkat, utimensat,
};
use rustix::io::Errno;
use shoal_files::archive::{Archive, Entry, Kind};
use shoal_files::{Folder, split};

use crate::host::atomic_file::{self, Part};
use crate::host::untrusted_path::{Foreign, Found, How};
use crate::ui::output;

/// Set-user-ID and set-group-ID.
const RAISING: u32 = 0o6000;
/// Bytes that are read at once.
const PIECE: usize = 256 << 10;

/// Unpacks an archive of one entry, or of a folder's contents.
#[derive(Debug)]
pub(in crate::command) struct Unpack {
    top: Folder,
    /// As people know that.
    folder: PathBuf,
    /// It was made for this.
    is_new: bool,
    /// What all entries begin with; none: they are a folder's contents.
    asked: Option<OsString>,
    /// Its name here.
    name: OsString,
    /// Somebody has typed that name, and the next copy to it would write through a link or to a device there.
    is_named: bool,
    /// A pipe or a device, which takes what is in the one file and stays what it is.
    special: Option<Found>,
    /// Owners, all of the modes, and devices, as tar(1) has it for root.
    keep_all: bool,
}

/// What was not made as the archive has it.
#[derive(Debug, Default, PartialEq, Eq)]
struct LeftOut {
    devices: BTreeSet<PathBuf>,
    /// Files that would run as their owner or group.
    raising: usize,
}

/// A name in a folder that is open. Whoever owns one of the folders on the way may put a link in the place of the
/// next, and is not to get what root copies, nor to have it changed for him what that leads to.
struct Place {
    folder: Folder,
    name: OsString,
    /// As people know it.
    path: PathBuf,
}

impl Place {
    /// The name by way of what is open.
    fn at(&self) -> PathBuf {
        Path::new("/proc/self/fd")
            .join(self.folder.as_fd().as_raw_fd().to_string())
            .join(&self.name)
    }

    /// Without a name it is the folder whose contents these are, and `is_top_new` says whether that was made for them.
    /// Returns whether it is to be as its entry says.
    fn make_folder(&self, entry: &Entry, keep_all: bool, is_top_new: bool) -> io::Result<bool> {
        let is_new = match self.name.is_empty() {
            true => is_top_new,
            false => match mkdirat(&self.folder, &self.name, Mode::RWXU) {
                Ok(()) => true,
                Err(Errno::EXIST) => false,
                Err(error) => return Err(error.into()),
            },
        };
        let made = self.folder.plain(Path::new(&self.name))?;
        if keep_all {
            let (uid, gid) = owner(entry);
            fchown(&made, Some(uid), Some(gid))?;
        }
        // One that was there may hold what is not for everybody.
        if is_new || keep_all {
            fchmod(&made, Mode::from_raw_mode(rights(entry, keep_all)))?;
        }
        Ok(is_new || keep_all)
    }

    /// A pipe or a device; for devices one must be root.
    fn make_special(&self, entry: &Entry, keep_all: bool) -> io::Result<()> {
        let kind = match entry.kind {
            Kind::CharDevice => FileType::CharacterDevice,
            Kind::BlockDevice => FileType::BlockDevice,
            _ => FileType::Fifo,
        };
        let device = makedev(entry.device.0, entry.device.1);
        let mode = rights(entry, keep_all);
        mknodat(&self.folder, &self.name, kind, Mode::from_raw_mode(mode), device)?;
        // Without what the umask takes away. To open it would wait for its other end, or do something.
        let (name, flags) = (Path::new(&self.name), OFlags::PATH | OFlags::NOFOLLOW);
        let made = self.folder.resolve(name, flags, ResolveFlags::BENEATH)?;
        let found = fstat(&made)?;
        if (shoal_files::kind(&found), found.st_rdev) != (kind, device) {
            return Err(Errno::NOENT.into());
        }
        let made = format!("/proc/self/fd/{}", made.as_raw_fd());
        if keep_all {
            chown(&made, Some(entry.uid), Some(entry.gid))?;
        }
        fs::set_permissions(made, fs::Permissions::from_mode(mode))
    }

    /// In the place of whatever is no folder.
    fn make_link(&self, entry: &Entry, keep_all: bool) -> io::Result<()> {
        let _ = fs::remove_file(self.at());
        symlinkat(entry.target(), &self.folder, &self.name)?;
        if keep_all {
            self.folder.give(&self.name, (FileType::Symlink, 0), owner(entry))?;
        }
        Ok(utimensat(&self.folder, &self.name, &entry.times(), AtFlags::SYMLINK_NOFOLLOW)?)
    }

    /// What was there stays until this is whole.
    fn make_file(
        &self,
        entry: &Entry,
        archive: &mut Archive<impl BufRead>,
        keep_all: bool,
    ) -> io::Result<()> {
        let part = Part::beside(&self.at());
        let file =
            fs::File::options().write(true).create_new(true).mode(0o600).open(part.path())?;
        archive.fill(entry, &file)?;
        if keep_all {
            let (uid, gid) = owner(entry);
            fchown(&file, Some(uid), Some(gid))?;
        }
        // After the owner, whose change takes the set-uid bit away.
        fchmod(&file, Mode::from_raw_mode(rights(entry, keep_all)))?;
        futimens(&file, &entry.times())?;
        part.finish(&self.at())
    }
}

fn owner(entry: &Entry) -> (Uid, Gid) {
    (Uid::from_raw(entry.uid), Gid::from_raw(entry.gid))
}

/// Those that an entry gets.
fn rights(entry: &Entry, keep_all: bool) -> u32 {
    entry.mode & if keep_all { 0o7777 } else { 0o777 }
}

impl Unpack {
    /// As cp(1): into a folder that is there, else under the target's name. `path`: what the container
    /// was asked for.
    pub(in crate::command) fn new(
        path: &str,
        target: &Path,
        is_folder: bool,
        keep_all: bool,
        foreign: &Foreign,
    ) -> anyhow::Result<Self> {
        let of_contents = path.ends_with("/.");
        let asked = Path::new(path).file_name().filter(|_| !of_contents).map(OsStr::to_owned);
        let wants_folder = target.as_os_str().to_string_lossy().ends_with('/');
        // Whoever names a link means what it leads to.
        let place = match foreign.find(target, How::Follow) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => {
                bail!("there is no folder {}", split(target).0.display())
            }
            place => place.with_context(|| format!("can't write {}", target.display()))?,
        };
        let is_special = atomic_file::is_special(&place)?;
        let open = |folder: &Path| {
            Folder::at(folder).with_context(|| format!("can't open {}", target.display()))
        };
        let within = |top, is_new| Self {
            top,
            folder: target.to_owned(),
            is_new,
            asked: asked.clone(),
            name: asked.clone().unwrap_or_default(),
            is_named: false,
            special: None,
            keep_all,
        };
        match place.stat().map(shoal_files::kind) {
            Some(FileType::Directory) => return Ok(within(open(&place.itself()?)?, false)),
            Some(_) if is_folder => bail!("{} is no folder", target.display()),
            _ if wants_folder && !is_folder => bail!("there is no folder {}", target.display()),
            _ => {}
        }
        let parent = open(&place.parent())?;
        if asked.is_none() {
            let made =
                fs::create_dir(place.place()).and_then(|()| parent.plain(place.name.as_ref()));
            return Ok(within(
                made.with_context(|| format!("can't make {}", target.display()))?,
                true,
            ));
        }
        Ok(Self {
            folder: split(&place.real).0.to_owned(),
            name: place.name.clone(),
            is_named: true,
            special: is_special.then_some(place),
            ..within(parent, false)
        })
    }

    /// `hint`: before what is told of what can't be as it was.
    pub(in crate::command) fn run(self, archive: impl Read, hint: &str) -> anyhow::Result<()> {
        let LeftOut { devices, raising } = self.unpack(archive)?;
        let devices = devices.len();
        if devices + raising > 0 {
            output::note(format_args!(
                "{hint}devices left out: {devices}, files that no longer run as their owner or group: {raising}"
            ));
        }
        Ok(())
    }

    fn unpack(&self, archive: impl Read) -> anyhow::Result<LeftOut> {
        let mut archive = Archive::new(BufReader::with_capacity(PIECE, archive));
        let mut left_out = LeftOut::default();
        let top = &self.top;
        // The hashes of what has been made. Another name of a file that was here before might be where others can read it.
        let (hasher, mut own) = (RandomState::new(), HashSet::new());
        // Each is in the one before, and gets its times when nothing more is made in it.
        let mut begun: Vec<(PathBuf, Timestamps)> = Vec::new();
        let date = |(path, times): (PathBuf, Timestamps)| {
            // It may be closed to whoever copies by now.
            let _ = top.plain(&path).map(|folder| futimens(folder, &times));
        };
        while let Some(entry) = archive.next()? {
            let within = self.within(entry.name())?;
            let is_left =
                |(path, _): &mut (PathBuf, _)| within == *path || !within.starts_with(path);
            while let Some(left) = begun.pop_if(is_left) {
                date(left);
            }
            if let Some(special) = &self.special {
                write_to(special, &entry, &mut archive)?;
                continue;
            }
            let place = self.place(&within)?;
            let is_named = self.is_named && within == Path::new(&self.name);
            let made = match entry.kind {
                Kind::Directory => {
                    let is_ours = place.make_folder(&entry, self.keep_all, self.is_new);
                    is_ours.map(|is_ours| begun.extend(is_ours.then(|| (within, entry.times()))))
                }
                Kind::Symlink if is_named => {
                    bail!(
                        "it is a link in the container: copy what it leads to with -L, or the link into a folder"
                    )
                }
                Kind::Symlink => place.make_link(&entry, self.keep_all),
                Kind::File => {
                    left_out.raising += usize::from(!self.keep_all && entry.mode & RAISING != 0);
                    place.make_file(&entry, &mut archive, self.keep_all)
                }
                Kind::HardLink => {
                    let first = self.place(&self.within(entry.target())?)?;
                    if left_out.devices.contains(&first.path) {
                        continue;
                    }
                    if !own.contains(&hasher.hash_one(&first.path)) {
                        bail!("the archive has a link to {:?}, which it lacks", entry.target());
                    }
                    let _ = fs::remove_file(place.at());
                    fs::hard_link(first.at(), place.at())
                }
                Kind::CharDevice | Kind::BlockDevice if !self.keep_all => {
                    left_out.devices.insert(place.path);
                    continue;
                }
                Kind::CharDevice | Kind::BlockDevice if is_named => {
                    bail!("it is a device in the container: copy it into a folder")
                }
                Kind::CharDevice | Kind::BlockDevice | Kind::Fifo => {
                    let _ = fs::remove_file(place.at());
                    place.make_special(&entry, self.keep_all)
                }
            };
            made.with_context(|| format!("can't write {}", place.path.display()))?;
            own.insert(hasher.hash_one(&place.path));
        }
        begun.into_iter().for_each(date);
        Ok(left_out)
    }

    /// Links, whoever made them, must not lead out of the folder.
    fn place(&self, within: &Path) -> anyhow::Result<Place> {
        let (above, name) = split(within);
        let path = self.folder.join(above);
        let folder = match self.top.plain(above) {
            Err(error) if Errno::from_io_error(&error) == Some(Errno::LOOP) => {
                bail!("{} is a link: nothing is copied through it", path.display())
            }
            folder => folder.with_context(|| format!("can't open {}", path.display()))?,
        };
        Ok(Place { folder, name: name.to_owned(), path: self.folder.join(within) })
    }

    /// Where in the folder an entry belongs.
    ///
    /// # Errors
    /// It is nothing that was asked for.
    fn within(&self, path: &Path) -> anyhow::Result<PathBuf> {
        let mut parts = path.components().filter(|part| *part != Component::CurDir).peekable();
        let mut within = PathBuf::new();
        if let Some(asked) = &self.asked {
            if parts.next() != Some(Component::Normal(asked)) {
                bail!("the archive has {path:?}, which was not asked for");
            }
            within.push(&self.name);
        }
        for part in parts {
            let Component::Normal(part) = part else {
                bail!("the archive has {path:?}, which leads elsewhere");
            };
            within.push(part);
        }
        Ok(within)
    }
}

/// Only a file has contents for a pipe or a device.
fn write_to(
    special: &Found,
    entry: &Entry,
    archive: &mut Archive<impl BufRead>,
) -> anyhow::Result<()> {
    let shown = special.real.display();
    if entry.kind != Kind::File {
        bail!("{shown} takes what is in a file, and this is none");
    }
    let kind = special.stat().map(shoal_files::kind);
    let is_device = matches!(kind, Some(FileType::BlockDevice | FileType::CharacterDevice));
    // Elsewhere it may have come with an earlier copy, and be the host's disk.
    if is_device && !special.is_descriptor && !special.real.starts_with("/dev") {
        bail!("{shown} is a device outside /dev: nothing is copied to it");
    }
    let written = open_special(special).and_then(|file| archive.copy(entry, file));
    written.with_context(|| format!("can't write {shown}"))
}

/// For writing. A pipe without a reader is waited for, and that is told.
fn open_special(special: &Found) -> io::Result<fs::File> {
    let (itself, flags) = (special.itself()?, OFlags::WRONLY | OFlags::NOCTTY | OFlags::CLOEXEC);
    let opened = match open(&itself, flags | OFlags::NONBLOCK, Mode::empty()) {
        Err(Errno::NXIO) => {
            output::note(format_args!("waiting for somebody to read {}", special.real.display()));
            open(&itself, flags, Mode::empty())
        }
        opened => opened,
    }?;
    fcntl_setfl(&opened, OFlags::empty())?;
    Ok(opened.into())
}

#[cfg(test)]
mod tests;
