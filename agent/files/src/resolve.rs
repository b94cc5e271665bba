//! Path resolution confined to a directory (openat2(2)), with a fallback for busy hosts.
//!
//! The kernel fails a confined lookup of `..` with EAGAIN if any rename or mount happens on the
//! host at the same time, so one container could stop all others from starting. The fallback
//! resolves symlinks and `..` in user space and passes the result to openat2. The kernel therefore
//! always enforces the confinement.

use std::io;
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::os::unix::ffi::OsStrExt;
use std::path::Path;

use rustix::fs::{FileType, Mode, OFlags, ResolveFlags, fstat, openat2, readlinkat};
use rustix::io::Errno;

use crate::kind;

/// Maximum path length in bytes, excluding the terminating NUL (limits.h).
pub const MAX_PATH: usize = 4095;
/// Maximum number of symlinks followed in one lookup (path_resolution(7)).
pub(crate) const MAX_LINKS: usize = 40;
/// Maximum number of components resolved in user space, including those of symlink targets. Equals
/// the most that a single path can have.
const MAX_NAMES: usize = MAX_PATH.div_ceil(2);

/// Opens `path` relative to `folder` with the resolve flags `how` and `O_CLOEXEC`. An empty path
/// opens the directory itself.
///
/// # Errors
///
/// Returns any error from openat2(2). EAGAIN occurs only if a directory on this path is moved or
/// the file has a lease.
pub fn resolve(
    folder: impl AsFd,
    path: &Path,
    flags: OFlags,
    how: ResolveFlags,
) -> io::Result<OwnedFd> {
    let folder = folder.as_fd();
    let path = if path.as_os_str().is_empty() { b"." } else { path.as_os_str().as_bytes() };
    match open(folder, path, flags, how) {
        Err(Errno::AGAIN) if how.intersects(ResolveFlags::BENEATH | ResolveFlags::IN_ROOT) => {
            open_spelled_out(folder, path, flags, how)
        }
        opened => Ok(opened?),
    }
}

fn open(
    folder: impl AsFd,
    path: &[u8],
    flags: OFlags,
    how: ResolveFlags,
) -> rustix::io::Result<OwnedFd> {
    openat2(folder, path, flags | OFlags::CLOEXEC, Mode::empty(), how)
}

fn open_spelled_out(
    top: BorrowedFd<'_>,
    path: &[u8],
    flags: OFlags,
    how: ResolveFlags,
) -> io::Result<OwnedFd> {
    let here = top.try_clone_to_owned()?;
    let mut way = Way { top, how, here, behind: Vec::new(), ahead: Vec::new(), links: 0 };
    way.lead_to(path)?;
    for _ in 0..=MAX_NAMES {
        let Some(name) = way.ahead.pop() else {
            return Ok(open(top, &way.path(), flags, how | ResolveFlags::NO_SYMLINKS)?);
        };
        match &name[..] {
            b"" if kind(&fstat(&way.here)?) == FileType::Directory => {}
            b"" | b"." => drop(way.look(b".")?),
            b".." => way.go_up()?,
            _ => way.go_down(name, !flags.contains(OFlags::NOFOLLOW))?,
        }
    }
    Err(io::Error::other("too many path components after resolving symlinks"))
}

/// The state of a component-by-component path lookup (path_resolution(7)).
struct Way<'a> {
    top: BorrowedFd<'a>,
    how: ResolveFlags,
    here: OwnedFd,
    /// The resolved components, each with the device and inode of its parent directory.
    behind: Vec<(Vec<u8>, (u64, u64))>,
    /// The remaining components in reverse order.
    ahead: Vec<Vec<u8>>,
    /// The number of symlinks followed so far.
    links: usize,
}

impl Way<'_> {
    fn path(&self) -> Vec<u8> {
        let names: Vec<&[u8]> = self.behind.iter().map(|(name, _)| &name[..]).collect();
        if names.is_empty() { b".".to_vec() } else { names.join(&b'/') }
    }

    fn lead_to(&mut self, path: &[u8]) -> io::Result<()> {
        if path.starts_with(b"/") {
            self.here = open(self.top, b"/", OFlags::PATH, self.how)?;
            self.behind.clear();
        }
        self.ahead.extend(path.rsplit(|byte| *byte == b'/').map(<[u8]>::to_vec));
        Ok(())
    }

    fn look(&self, name: &[u8]) -> io::Result<OwnedFd> {
        let flags = OFlags::PATH | OFlags::NOFOLLOW;
        Ok(open(&self.here, name, flags, self.how & ResolveFlags::NO_XDEV)?)
    }

    fn go_up(&mut self) -> io::Result<()> {
        let Some((_, parent)) = self.behind.pop() else {
            // A root is its own parent.
            return self.lead_to(b"/");
        };
        self.here = self.look(b"..")?;
        if identity(&self.here)? == parent { Ok(()) } else { Err(Errno::AGAIN.into()) }
    }

    fn go_down(&mut self, name: Vec<u8>, follows_last: bool) -> io::Result<()> {
        let found = self.look(&name)?;
        if kind(&fstat(&found)?) == FileType::Symlink && (follows_last || !self.ahead.is_empty()) {
            self.check_link(name)?;
            return self.lead_to(readlinkat(&found, c"", Vec::new())?.as_bytes());
        }
        self.behind.push((name, identity(&self.here)?));
        self.here = found;
        Ok(())
    }

    /// Checks that the kernel would follow this symlink. It refuses magic links, symlinks on
    /// `nosymfollow` mounts, and trailing symlinks restricted by `fs.protected_symlinks`.
    fn check_link(&mut self, mut name: Vec<u8>) -> io::Result<()> {
        self.links += 1;
        if self.links > MAX_LINKS {
            return Err(Errno::LOOP.into());
        }
        if self.ahead.iter().any(|name| !name.is_empty()) {
            name.extend(b"/.");
        }
        let refused = (self.how - ResolveFlags::IN_ROOT) | ResolveFlags::NO_MAGICLINKS;
        match open(&self.here, &name, OFlags::PATH, ResolveFlags::BENEATH | refused) {
            Err(error @ (Errno::LOOP | Errno::ACCESS)) => Err(error.into()),
            _ => Ok(()),
        }
    }
}

fn identity(folder: &OwnedFd) -> io::Result<(u64, u64)> {
    let found = fstat(folder)?;
    Ok((found.st_dev, found.st_ino))
}

#[cfg(test)]
mod tests {
    use std::fs::{self, File};
    use std::os::unix::fs::symlink;

    use proptest::prelude::*;
    use proptest::sample::select;

    use super::*;

    fn outcome(opened: io::Result<OwnedFd>) -> Result<(u64, u64), Option<Errno>> {
        opened.and_then(|opened| identity(&opened)).map_err(|error| Errno::from_io_error(&error))
    }

    fn paths() -> impl Strategy<Value = String> {
        let name = select(&["", ".", "..", "..", "d", "d", "file", "none", "l", "l", "m"]);
        let path = prop::collection::vec(name, 1..5).prop_map(|names| names.join("/"));
        path.prop_map(|path| if path.is_empty() { "/".to_owned() } else { path })
    }

    proptest! {
        #[test]
        fn userspace_resolution_matches_kernel(
            targets in prop::collection::vec(paths(), 4),
            paths in prop::collection::vec(paths(), 20),
            flags in select(&[OFlags::RDONLY, OFlags::DIRECTORY, OFlags::PATH]),
            last in select(vec![OFlags::empty(), OFlags::NOFOLLOW]),
            scope in select(&[ResolveFlags::BENEATH, ResolveFlags::IN_ROOT]),
            links in select(&[ResolveFlags::NO_MAGICLINKS, ResolveFlags::NO_SYMLINKS]),
        ) {
            let dir = tempfile::tempdir().unwrap();
            fs::create_dir_all(dir.path().join("d/d")).unwrap();
            fs::write(dir.path().join("file"), "").unwrap();
            for (target, link) in targets.iter().zip(["l", "m", "d/l", "d/d/m"]) {
                symlink(target, dir.path().join(link)).unwrap();
            }
            let (top, flags, how) = (File::open(dir.path()).unwrap(), flags | last, scope | links);
            for path in paths {
                let kernels = outcome(open(&top, path.as_bytes(), flags, how).map_err(Into::into));
                let own = outcome(open_spelled_out(top.as_fd(), path.as_bytes(), flags, how));
                let is_disturbed = kernels == Err(Some(Errno::AGAIN));
                prop_assert!(is_disturbed || own == kernels, "{path}: {own:?}, not {kernels:?}");
            }
        }
    }

    #[test]
    fn userspace_resolution_rejects_magic_links_and_mounts() {
        let top = File::open("/").unwrap();
        let walk = |path: &str, refused| {
            let how = ResolveFlags::IN_ROOT | refused;
            outcome(open_spelled_out(top.as_fd(), path.as_bytes(), OFlags::PATH, how))
        };
        assert!(walk("/proc/self/../version", ResolveFlags::NO_MAGICLINKS).is_ok());
        assert_eq!(
            walk("/proc/self/root/etc", ResolveFlags::NO_MAGICLINKS),
            Err(Some(Errno::LOOP))
        );
        assert_eq!(walk("/proc/..", ResolveFlags::NO_XDEV), Err(Some(Errno::XDEV)));
    }
}
