//! Path resolution confined to a directory, for systems without openat2(2).

use std::io;
use std::os::fd::{AsFd, OwnedFd};
use std::path::{Component, Path};

use rustix::fs::{Mode, OFlags, openat};
use rustix::io::Errno;

/// Opens `path` below `dir` one component at a time, refusing symlinks and `..`. An empty path
/// opens the directory itself.
pub(crate) fn open_beneath(dir: impl AsFd, path: &Path, flags: OFlags) -> io::Result<OwnedFd> {
    let path = if path.as_os_str().is_empty() { Path::new(".") } else { path };
    let mut current = dir.as_fd().try_clone_to_owned()?;
    let mut names = path.components().peekable();
    while let Some(name) = names.next() {
        if !matches!(name, Component::Normal(_) | Component::CurDir) {
            return Err(Errno::XDEV.into());
        }
        let flags = if names.peek().is_some() { OFlags::DIRECTORY } else { flags };
        let flags = flags | OFlags::NOFOLLOW | OFlags::CLOEXEC;
        current = openat(&current, name.as_os_str(), flags, Mode::empty())?;
    }
    Ok(current)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn stays_inside_the_directory() {
        let dir = tempfile::tempdir().unwrap();
        std::fs::create_dir_all(dir.path().join("a/b")).unwrap();
        std::os::unix::fs::symlink("/", dir.path().join("link")).unwrap();
        let dir = std::fs::File::open(dir.path()).unwrap();
        let opens = |path: &str| open_beneath(&dir, path.as_ref(), OFlags::RDONLY).is_ok();
        assert!(["", "./a", "a/b"].into_iter().all(opens));
        assert!(!["/", "a/../..", "link", "link/tmp"].into_iter().any(opens));
    }
}
