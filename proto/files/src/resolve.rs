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
use crate::path_walk::MAX_SYMLINKS;

/// Maximum path length in bytes, excluding the terminating NUL (limits.h).
pub const MAX_PATH: usize = 4095;
/// Maximum number of components resolved in user space, including those of symlink targets. Equals
/// the most that a single path can have.
const MAX_COMPONENTS: usize = MAX_PATH.div_ceil(2);

/// Opens `path` relative to `dir` with the resolve flags `how` and `O_CLOEXEC`. An empty path
/// opens the directory itself.
///
/// # Errors
///
/// Returns any error from openat2(2). EAGAIN occurs only if a directory on this path is moved or
/// the file has a lease.
pub fn resolve(
    dir: impl AsFd,
    path: &Path,
    flags: OFlags,
    how: ResolveFlags,
) -> io::Result<OwnedFd> {
    let dir = dir.as_fd();
    let path = if path.as_os_str().is_empty() { b"." } else { path.as_os_str().as_bytes() };
    match open(dir, path, flags, how) {
        Err(Errno::AGAIN) if how.intersects(ResolveFlags::BENEATH | ResolveFlags::IN_ROOT) => {
            resolve_in_userspace(dir, path, flags, how)
        }
        opened => Ok(opened?),
    }
}

fn open(
    dir: impl AsFd,
    path: &[u8],
    flags: OFlags,
    how: ResolveFlags,
) -> rustix::io::Result<OwnedFd> {
    openat2(dir, path, flags | OFlags::CLOEXEC, Mode::empty(), how)
}

fn resolve_in_userspace(
    root: BorrowedFd<'_>,
    path: &[u8],
    flags: OFlags,
    how: ResolveFlags,
) -> io::Result<OwnedFd> {
    let current = root.try_clone_to_owned()?;
    let mut resolver =
        Resolver { root, how, current, resolved: Vec::new(), pending: Vec::new(), links: 0 };
    resolver.push_path(path)?;
    for _ in 0..=MAX_COMPONENTS {
        let Some(name) = resolver.pending.pop() else {
            return Ok(open(root, &resolver.path(), flags, how | ResolveFlags::NO_SYMLINKS)?);
        };
        match &name[..] {
            // An empty name comes from an extra slash and requires a directory.
            b"" if kind(&fstat(&resolver.current)?) == FileType::Directory => {}
            // Opening `.` fails unless the current file is a searchable directory.
            b"" | b"." => drop(resolver.open_component(b".")?),
            b".." => resolver.go_up()?,
            _ => resolver.go_down(name, !flags.contains(OFlags::NOFOLLOW))?,
        }
    }
    Err(io::Error::other("too many path components after resolving symlinks"))
}

/// The state of a component-by-component path lookup (path_resolution(7)).
struct Resolver<'a> {
    root: BorrowedFd<'a>,
    how: ResolveFlags,
    current: OwnedFd,
    /// The resolved components, each with the device and inode of its parent directory.
    resolved: Vec<(Vec<u8>, (u64, u64))>,
    /// The remaining components in reverse order.
    pending: Vec<Vec<u8>>,
    /// The number of symlinks followed so far.
    links: usize,
}

impl Resolver<'_> {
    fn path(&self) -> Vec<u8> {
        let names: Vec<&[u8]> = self.resolved.iter().map(|(name, _)| &name[..]).collect();
        if names.is_empty() { b".".to_vec() } else { names.join(&b'/') }
    }

    fn push_path(&mut self, path: &[u8]) -> io::Result<()> {
        if path.starts_with(b"/") {
            self.current = open(self.root, b"/", OFlags::PATH, self.how)?;
            self.resolved.clear();
        }
        self.pending.extend(path.rsplit(|byte| *byte == b'/').map(<[u8]>::to_vec));
        Ok(())
    }

    fn open_component(&self, name: &[u8]) -> io::Result<OwnedFd> {
        let flags = OFlags::PATH | OFlags::NOFOLLOW;
        Ok(open(&self.current, name, flags, self.how & ResolveFlags::NO_XDEV)?)
    }

    fn go_up(&mut self) -> io::Result<()> {
        let Some((_, parent)) = self.resolved.pop() else {
            // A root is its own parent.
            return self.push_path(b"/");
        };
        self.current = self.open_component(b"..")?;
        // Another parent means that the directory was moved during the lookup.
        if identity(&self.current)? == parent { Ok(()) } else { Err(Errno::AGAIN.into()) }
    }

    fn go_down(&mut self, name: Vec<u8>, follows_last: bool) -> io::Result<()> {
        let found = self.open_component(&name)?;
        if kind(&fstat(&found)?) == FileType::Symlink && (follows_last || !self.pending.is_empty())
        {
            self.check_link(name)?;
            return self.push_path(readlinkat(&found, c"", Vec::new())?.as_bytes());
        }
        self.resolved.push((name, identity(&self.current)?));
        self.current = found;
        Ok(())
    }

    /// Checks that the kernel would follow this symlink. It refuses magic links, symlinks on
    /// `nosymfollow` mounts, and trailing symlinks restricted by `fs.protected_symlinks`.
    fn check_link(&mut self, mut name: Vec<u8>) -> io::Result<()> {
        self.links += 1;
        if self.links > MAX_SYMLINKS {
            return Err(Errno::LOOP.into());
        }
        // Append `/.` so that the kernel does not treat an inner symlink as a trailing one.
        if self.pending.iter().any(|name| !name.is_empty()) {
            name.extend(b"/.");
        }
        let refused = (self.how - ResolveFlags::IN_ROOT) | ResolveFlags::NO_MAGICLINKS;
        match open(&self.current, &name, OFlags::PATH, ResolveFlags::BENEATH | refused) {
            Err(error @ (Errno::LOOP | Errno::ACCESS)) => Err(error.into()),
            _ => Ok(()),
        }
    }
}

fn identity(dir: &OwnedFd) -> io::Result<(u64, u64)> {
    let found = fstat(dir)?;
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
            let (root, flags, how) = (File::open(dir.path()).unwrap(), flags | last, scope | links);
            for path in paths {
                let kernels = outcome(open(&root, path.as_bytes(), flags, how).map_err(Into::into));
                let own = outcome(resolve_in_userspace(root.as_fd(), path.as_bytes(), flags, how));
                let is_disturbed = kernels == Err(Some(Errno::AGAIN));
                prop_assert!(is_disturbed || own == kernels, "{path}: {own:?}, not {kernels:?}");
            }
        }
    }

    #[test]
    fn userspace_resolution_rejects_magic_links_and_mounts() {
        let root = File::open("/").unwrap();
        let walk = |path: &str, refused| {
            let how = ResolveFlags::IN_ROOT | refused;
            outcome(resolve_in_userspace(root.as_fd(), path.as_bytes(), OFlags::PATH, how))
        };
        assert!(walk("/proc/self/../version", ResolveFlags::NO_MAGICLINKS).is_ok());
        assert_eq!(
            walk("/proc/self/root/etc", ResolveFlags::NO_MAGICLINKS),
            Err(Some(Errno::LOOP))
        );
        assert_eq!(walk("/proc/..", ResolveFlags::NO_XDEV), Err(Some(Errno::XDEV)));
    }
}
