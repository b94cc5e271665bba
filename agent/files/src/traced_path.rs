//! Resolves host paths in which an attacker may have placed a symlink (CVE-2017-1002101). A path is
//! resolved once. The caller validates the symlinks encountered, then uses only the resolved path
//! without following symlinks.

use std::ffi::OsStr;
use std::io;
use std::os::fd::OwnedFd;
use std::os::unix::ffi::OsStrExt;
use std::path::{Component, Path, PathBuf};

use rustix::fs::{
    CWD, FileType, Mode, OFlags, PROC_SUPER_MAGIC, ResolveFlags, Stat, fstat, fstatfs, mkdirat,
    openat, readlinkat,
};
use rustix::io::Errno;

use crate::resolve::MAX_LINKS;
use crate::{kind, resolve};

/// Mount flag that disables following symlinks (statfs(2)).
const ST_NOSYMFOLLOW: u64 = 0x2000;

/// A resolved path and the symlinks followed to reach it (path_resolution(7)).
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Way {
    /// The resolved absolute path. It contains no symlinks unless [`Self::is_magic`] is set.
    /// Trailing components may not exist.
    pub place: PathBuf,
    /// The symlinks encountered, in order.
    pub links: Vec<Link>,
    /// Whether resolution stopped at a /proc link, whose real target cannot be read. The resolved
    /// path then includes that link and the remaining components.
    pub is_magic: bool,
}

/// A symbolic link.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Link {
    /// The path of the symlink, with its parent directories resolved.
    pub path: PathBuf,
    /// The symlink target, or an empty path for a /proc link.
    pub target: PathBuf,
}

impl Way {
    /// Resolves `path` and records the symlinks it passes through.
    ///
    /// # Errors
    ///
    /// Fails like kernel path resolution, except that missing components are allowed. Another
    /// user's symlink in a sticky world-writable directory such as /tmp is rejected anywhere in the
    /// path, regardless of `fs.protected_symlinks`.
    pub fn of(path: &Path) -> io::Result<Self> {
        let mut way = Self { place: PathBuf::new(), links: Vec::new(), is_magic: false };
        let mut rest = std::path::absolute(path)?;
        // `None` once a component does not exist.
        let mut here = None;
        loop {
            let mut parts = rest.components();
            let Some(next) = parts.next() else { return Ok(way) };
            let mut after = parts.as_path().to_owned();
            match next {
                Component::CurDir | Component::Prefix(_) => {}
                Component::RootDir => {
                    way.place = PathBuf::from("/");
                    here = Some(open_plain(&way.place)?);
                }
                Component::ParentDir => {
                    here.ok_or(Errno::NOENT)?;
                    way.place.pop();
                    here = Some(open_plain(&way.place)?);
                }
                Component::Normal(name) => match look(here.as_ref(), name)? {
                    Found::Other(found) => {
                        way.place.push(name);
                        here = found;
                    }
                    Found::Link(_) if way.links.len() == MAX_LINKS => {
                        return Err(Errno::LOOP.into());
                    }
                    Found::Link(target) => {
                        after = target.components().chain(after.components()).collect();
                        way.links.push(Link { path: way.place.join(name), target });
                    }
                    Found::MagicLink => {
                        way.links.push(Link { path: way.place.join(name), target: PathBuf::new() });
                        return Ok(Self { place: way.place.join(rest), is_magic: true, ..way });
                    }
                },
            }
            rest = after;
        }
    }

    /// Returns the ancestors of the resolved path and of each symlink, possibly with duplicates.
    pub fn folders(&self) -> impl Iterator<Item = &Path> {
        let links = self.links.iter().map(|link| &link.path);
        links.chain([&self.place]).flat_map(|path| path.ancestors().skip(1))
    }

    /// Opens the resolved path with `O_PATH`.
    ///
    /// # Errors
    ///
    /// Fails in the same cases as [`open_plain`].
    pub fn open(&self) -> io::Result<OwnedFd> {
        match self.is_magic {
            true => Ok(openat(CWD, &self.place, OFlags::PATH | OFlags::CLOEXEC, Mode::empty())?),
            false => open_plain(&self.place),
        }
    }

    /// Creates a directory at the resolved path, including missing parents.
    ///
    /// # Errors
    ///
    /// Returns any error from [`open_plain`] or mkdir(2).
    pub fn make_folders(&self) -> io::Result<()> {
        let mut made = Self { place: PathBuf::from("/"), ..self.clone() };
        for name in self.place.iter().skip(1) {
            match mkdirat(made.open()?, name, Mode::from_raw_mode(0o777)) {
                Ok(()) | Err(Errno::EXIST) => made.place.push(name),
                Err(error) => return Err(error.into()),
            }
        }
        Ok(())
    }
}

/// Opens `path` with `O_PATH` without following symlinks.
///
/// # Errors
///
/// Returns any error from open(2), or ELOOP if the path contains a symlink.
pub fn open_plain(path: &Path) -> io::Result<OwnedFd> {
    let open = |flags| resolve(CWD, path, OFlags::PATH | flags, ResolveFlags::NO_SYMLINKS);
    // Try O_DIRECTORY first, because O_PATH alone does not trigger automounts.
    open(OFlags::DIRECTORY).or_else(|_| open(OFlags::empty()))
}

enum Found {
    Link(PathBuf),
    MagicLink,
    /// Any other file type, or `None` if the name does not exist.
    Other(Option<OwnedFd>),
}

fn look(folder: Option<&OwnedFd>, name: &OsStr) -> io::Result<Found> {
    let Some(folder) = folder else { return Ok(Found::Other(None)) };
    let flags = OFlags::PATH | OFlags::NOFOLLOW | OFlags::CLOEXEC;
    let open = |further| openat(folder, name, flags | further, Mode::empty());
    let found = match open(OFlags::DIRECTORY).or_else(|_| open(OFlags::empty())) {
        Err(Errno::NOENT) => return Ok(Found::Other(None)),
        found => found?,
    };
    let itself = fstat(&found)?;
    if kind(&itself) != FileType::Symlink {
        return Ok(Found::Other(Some(found)));
    }
    let mount = fstatfs(&found)?;
    if mount.f_type == PROC_SUPER_MAGIC {
        return Ok(Found::MagicLink);
    }
    if mount.f_flags as u64 & ST_NOSYMFOLLOW != 0 {
        return Err(Errno::LOOP.into());
    }
    if is_planted(&itself, &fstat(folder)?) {
        let name = name.display();
        let words = format!("{name} is another user's symlink in a world-writable directory");
        return Err(io::Error::new(io::ErrorKind::PermissionDenied, words));
    }
    Ok(Found::Link(OsStr::from_bytes(readlinkat(&found, c"", Vec::new())?.as_bytes()).into()))
}

/// Returns whether `entry` is in a sticky world-writable directory and is owned by neither the
/// current user nor the directory's owner (the `fs.protected_symlinks` rule).
#[must_use]
pub fn is_planted(entry: &Stat, folder: &Stat) -> bool {
    let is_public = Mode::from_raw_mode(folder.st_mode).contains(Mode::SVTX | Mode::WOTH);
    is_public && ![folder.st_uid, rustix::process::geteuid().as_raw()].contains(&entry.st_uid)
}

#[cfg(test)]
mod tests {
    use std::fs;
    use std::os::unix::fs::symlink;

    use proptest::prelude::*;
    use proptest::sample::select;

    use super::*;

    fn host() -> (tempfile::TempDir, PathBuf) {
        let dir = tempfile::tempdir().unwrap();
        let top = dir.path().canonicalize().unwrap();
        fs::create_dir_all(top.join("d/d")).unwrap();
        (dir, top)
    }

    fn paths() -> impl Strategy<Value = String> {
        let name = select(&[".", "..", "d", "d", "none", "l", "l", "m"]);
        prop::collection::vec(name, 1..5).prop_map(|names| names.join("/"))
    }

    proptest! {
        #[test]
        fn resolution_matches_kernel(
            targets in prop::collection::vec(paths(), 4),
            paths in prop::collection::vec(paths(), 20),
        ) {
            let (_dir, top) = host();
            for (target, link) in targets.iter().zip(["l", "m", "d/l", "d/d/m"]) {
                symlink(target, top.join(link)).unwrap();
            }
            for path in paths.iter().map(|path| top.join(path)) {
                let own = Way::of(&path).ok().filter(|way| way.open().is_ok());
                prop_assert_eq!(own.map(|way| way.place), path.canonicalize().ok(), "{:?}", path);
            }
        }
    }

    #[test]
    fn records_symlinks_by_resolved_path() {
        let (_dir, top) = host();
        symlink("d", top.join("current")).unwrap();
        symlink("../d/d", top.join("d/inner")).unwrap();
        let way = Way::of(&top.join("current/inner/new/er")).unwrap();
        let link =
            |(path, target): (&str, &str)| Link { path: top.join(path), target: target.into() };
        assert_eq!(way.links, [("current", "d"), ("d/inner", "../d/d")].map(link));
        assert_eq!(way.place, top.join("d/d/new/er"));
    }

    #[test]
    fn does_not_follow_symlink_created_after_resolution() {
        let (_dir, top) = host();
        let way = Way::of(&top.join("a/b")).unwrap();
        symlink("d", top.join("a")).unwrap();
        assert!(way.make_folders().is_err() && !top.join("d/b").exists());
        fs::create_dir(top.join("d/b")).unwrap();
        assert!(way.open().is_err());
        fs::remove_file(top.join("a")).unwrap();
        way.make_folders().unwrap();
        way.open().unwrap();
    }

    #[test]
    fn leaves_proc_links_unresolved() {
        let way = Way::of(Path::new("/proc/self/ns/net")).unwrap();
        assert!(way.is_magic && way.open().is_ok());
        assert!(!Way::of(Path::new("/proc/version")).unwrap().is_magic);
    }
}
