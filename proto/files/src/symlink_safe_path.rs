//! Resolves host paths in which an attacker may have placed a symlink (CVE-2017-1002101). A path is
//! resolved once. The caller validates the symlinks encountered, then uses only the resolved path
//! without following symlinks.

use std::ffi::OsStr;
use std::io;
use std::os::fd::{AsFd, OwnedFd};
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};

use rustix::fs::{
    CWD, FileType, Mode, OFlags, PROC_SUPER_MAGIC, ResolveFlags, fstat, fstatfs, mkdirat, openat,
    readlinkat,
};
use rustix::io::Errno;

use crate::path_walk::{PathWalk, Step};
use crate::{is_planted, kind, resolve};

/// Mount flag that disables following symlinks (statfs(2)).
const ST_NOSYMFOLLOW: u64 = 0x2000;

/// A resolved path and the symlinks followed to reach it (path_resolution(7)).
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct TracedPath {
    /// The resolved absolute path. It contains no symlinks unless [`Self::is_magic`] is set.
    /// Trailing components may not exist.
    pub resolved: PathBuf,
    /// The symlinks encountered, in order.
    pub links: Vec<Symlink>,
    /// Whether resolution stopped at a /proc link, whose real target cannot be read. The resolved
    /// path then includes that link and the remaining components.
    pub is_magic: bool,
}

/// A symbolic link.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Symlink {
    /// The path of the symlink, with its parent directories resolved.
    pub path: PathBuf,
    /// The symlink target, or an empty path for a /proc link.
    pub target: PathBuf,
}

impl TracedPath {
    /// Resolves `path` and records the symlinks it passes through.
    ///
    /// # Errors
    ///
    /// Fails like kernel path resolution, except that missing components are allowed. Another
    /// user's symlink in a sticky world-writable directory such as /tmp is rejected anywhere in the
    /// path, regardless of `fs.protected_symlinks`.
    pub fn trace(path: &Path) -> io::Result<Self> {
        let mut traced = Self { resolved: PathBuf::new(), links: Vec::new(), is_magic: false };
        let mut walk = PathWalk::new(&std::path::absolute(path)?);
        // `None` once a component does not exist.
        let mut current = None;
        while let Some(step) = walk.next() {
            match step {
                Step::Root => {
                    traced.resolved = PathBuf::from("/");
                    current = Some(open_no_symlinks(&traced.resolved)?);
                }
                Step::Parent => {
                    // As in the kernel, `..` after a missing component is an error.
                    current.ok_or(Errno::NOENT)?;
                    traced.resolved.pop();
                    current = Some(open_no_symlinks(&traced.resolved)?);
                }
                Step::Name(name) => match lookup(current.as_ref(), &name)? {
                    Lookup::Other(found) => {
                        traced.resolved.push(name);
                        current = found;
                    }
                    Lookup::Symlink(target) => {
                        walk.follow(&target)?;
                        traced.links.push(Symlink { path: traced.resolved.join(name), target });
                    }
                    Lookup::MagicLink => {
                        traced.resolved.push(name);
                        let path = traced.resolved.clone();
                        traced.links.push(Symlink { path, target: PathBuf::new() });
                        walk.for_each(|step| traced.resolved.push(step.as_os_str()));
                        return Ok(Self { is_magic: true, ..traced });
                    }
                },
            }
        }
        Ok(traced)
    }

    /// Returns the ancestors of the resolved path and of each symlink, possibly with duplicates.
    pub fn dirs(&self) -> impl Iterator<Item = &Path> {
        let links = self.links.iter().map(|link| &link.path);
        links.chain([&self.resolved]).flat_map(|path| path.ancestors().skip(1))
    }

    /// Opens the resolved path with `O_PATH`.
    ///
    /// # Errors
    ///
    /// Fails in the same cases as [`open_no_symlinks`].
    pub fn open(&self) -> io::Result<OwnedFd> {
        match self.is_magic {
            true => Ok(openat(CWD, &self.resolved, OFlags::PATH | OFlags::CLOEXEC, Mode::empty())?),
            false => open_no_symlinks(&self.resolved),
        }
    }

    /// Creates a directory at the resolved path, including missing parents.
    ///
    /// # Errors
    ///
    /// Returns any error from [`open_no_symlinks`] or mkdir(2).
    pub fn create_dirs(&self) -> io::Result<()> {
        let mut created = Self { resolved: PathBuf::from("/"), ..self.clone() };
        for name in self.resolved.iter().skip(1) {
            match mkdirat(created.open()?, name, Mode::from_raw_mode(0o777)) {
                Ok(()) | Err(Errno::EXIST) => created.resolved.push(name),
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
pub fn open_no_symlinks(path: &Path) -> io::Result<OwnedFd> {
    let open = |flags| resolve(CWD, path, OFlags::PATH | flags, ResolveFlags::NO_SYMLINKS);
    // Try O_DIRECTORY first, because O_PATH alone does not trigger automounts.
    open(OFlags::DIRECTORY).or_else(|_| open(OFlags::empty()))
}

/// How a symlink has to be followed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum SymlinkKind {
    /// By resolving its text.
    Plain,
    /// By the kernel, because it is in /proc and its text may not be a usable path.
    Magic,
}

impl SymlinkKind {
    /// Classifies a symlink that was opened with `O_PATH` and `O_NOFOLLOW`.
    ///
    /// # Errors
    ///
    /// Returns ELOOP, as the kernel does, if the symlink is on a `nosymfollow` mount.
    pub fn of(link: impl AsFd) -> Result<Self, Errno> {
        let mount = fstatfs(link)?;
        if mount.f_type == PROC_SUPER_MAGIC {
            Ok(Self::Magic)
        } else if mount.f_flags as u64 & ST_NOSYMFOLLOW != 0 {
            Err(Errno::LOOP)
        } else {
            Ok(Self::Plain)
        }
    }
}

enum Lookup {
    Symlink(PathBuf),
    MagicLink,
    /// Any other file type, or `None` if the name does not exist.
    Other(Option<OwnedFd>),
}

fn lookup(dir: Option<&OwnedFd>, name: &OsStr) -> io::Result<Lookup> {
    let Some(dir) = dir else { return Ok(Lookup::Other(None)) };
    let flags = OFlags::PATH | OFlags::NOFOLLOW | OFlags::CLOEXEC;
    let open = |extra| openat(dir, name, flags | extra, Mode::empty());
    let found = match open(OFlags::DIRECTORY).or_else(|_| open(OFlags::empty())) {
        Err(Errno::NOENT) => return Ok(Lookup::Other(None)),
        found => found?,
    };
    let stat = fstat(&found)?;
    if kind(&stat) != FileType::Symlink {
        return Ok(Lookup::Other(Some(found)));
    }
    if SymlinkKind::of(&found)? == SymlinkKind::Magic {
        return Ok(Lookup::MagicLink);
    }
    if is_planted(&stat, &fstat(dir)?) {
        let name = name.display();
        let message = format!("{name} is another user's symlink in a world-writable directory");
        return Err(io::Error::new(io::ErrorKind::PermissionDenied, message));
    }
    Ok(Lookup::Symlink(OsStr::from_bytes(readlinkat(&found, c"", Vec::new())?.as_bytes()).into()))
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
                let own = TracedPath::trace(&path).ok().filter(|traced| traced.open().is_ok());
                prop_assert_eq!(own.map(|traced| traced.resolved), path.canonicalize().ok(), "{:?}", path);
            }
        }
    }

    #[test]
    fn records_symlinks_by_resolved_path() {
        let (_dir, top) = host();
        symlink("d", top.join("current")).unwrap();
        symlink("../d/d", top.join("d/inner")).unwrap();
        let traced = TracedPath::trace(&top.join("current/inner/new/er")).unwrap();
        let link =
            |(path, target): (&str, &str)| Symlink { path: top.join(path), target: target.into() };
        assert_eq!(traced.links, [("current", "d"), ("d/inner", "../d/d")].map(link));
        assert_eq!(traced.resolved, top.join("d/d/new/er"));
    }

    #[test]
    fn does_not_follow_symlink_created_after_resolution() {
        let (_dir, top) = host();
        let traced = TracedPath::trace(&top.join("a/b")).unwrap();
        symlink("d", top.join("a")).unwrap();
        assert!(traced.create_dirs().is_err() && !top.join("d/b").exists());
        fs::create_dir(top.join("d/b")).unwrap();
        assert!(traced.open().is_err());
        fs::remove_file(top.join("a")).unwrap();
        traced.create_dirs().unwrap();
        traced.open().unwrap();
    }

    #[test]
    fn leaves_proc_links_unresolved() {
        let traced = TracedPath::trace(Path::new("/proc/self/ns/net")).unwrap();
        assert!(traced.is_magic && traced.open().is_ok());
        assert!(!TracedPath::trace(Path::new("/proc/version")).unwrap().is_magic);
    }
}
