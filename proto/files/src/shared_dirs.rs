//! Sets of host directories shared with containers. Directories are identified by device and inode,
//! not by path.

use std::fs;
use std::os::fd::AsFd;
use std::os::unix::fs::MetadataExt;
use std::path::Path;

use rustix::fs::fstat;

#[cfg(target_os = "linux")]
use crate::symlink_safe_path::TracedPath;

/// A `(device, inode)` pair.
type Identity = (u64, u64);

/// A set of directories that another party, such as a container, can write to.
#[derive(Debug, Default)]
pub struct SharedDirs(Vec<Identity>);

impl SharedDirs {
    /// Creates a set from `dirs`, skipping paths that do not resolve to a directory.
    pub fn from_paths<P: AsRef<Path>>(dirs: impl IntoIterator<Item = P>) -> Self {
        Self(dirs.into_iter().filter_map(|path| identity(path.as_ref())).collect())
    }

    /// Returns whether `dir` resolves to a directory in the set.
    #[must_use]
    pub fn contains(&self, dir: &Path) -> bool {
        !self.0.is_empty() && identity(dir).is_some_and(|found| self.0.contains(&found))
    }

    /// Returns the host system directories (see [`is_system_dir`]) as this process currently sees
    /// them.
    #[must_use]
    pub fn system_dirs() -> Self {
        Self::from_paths(SYSTEM_DIRS)
    }

    /// Returns whether the open directory is in the set.
    #[must_use]
    pub fn contains_fd(&self, dir: impl AsFd) -> bool {
        fstat(dir).is_ok_and(|stat| self.0.contains(&crate::platform::file_id(&stat)))
    }

    /// Returns whether the traced path ends at or passes through a directory in the set.
    #[must_use]
    #[cfg(target_os = "linux")]
    pub fn is_traversed_by(&self, traced: &TracedPath) -> bool {
        traced.dirs().chain([&*traced.resolved]).any(|dir| self.contains(dir))
    }
}

/// Returns whether `path` resolves to `dir` or passes through it.
#[must_use]
pub fn is_within(path: &Path, dir: &Path) -> bool {
    let dir = SharedDirs::from_paths([dir]);
    // Use the longest prefix that can be resolved.
    #[cfg(target_os = "linux")]
    let is_inside = |part: &Path| Some(dir.is_traversed_by(&TracedPath::trace(part).ok()?));
    #[cfg(not(target_os = "linux"))]
    let is_inside = |part: &Path| {
        Some(
            part.canonicalize()
                .ok()?
                .ancestors()
                .chain(part.ancestors())
                .any(|ancestor| dir.contains(ancestor)),
        )
    };
    path.ancestors().find_map(is_inside).unwrap_or(false)
}

/// Host system directories, which contain many legitimate symlinks. Write access to any of them
/// already gives control of the host.
const SYSTEM_DIRS: [&str; 8] = ["/", "/dev", "/etc", "/proc", "/run", "/sys", "/usr", "/var"];

/// Returns whether a symlink-free path is a host system directory. The path is not resolved,
/// because a container may have replaced it with a symlink to such a directory.
#[must_use]
pub fn is_system_dir(path: &Path) -> bool {
    SYSTEM_DIRS.iter().any(|own| path == Path::new(own))
}

fn identity(path: &Path) -> Option<Identity> {
    let stat = fs::metadata(path).ok().filter(fs::Metadata::is_dir)?;
    Some((stat.dev(), stat.ino()))
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::symlink;

    use super::*;

    #[test]
    fn is_within_ignores_path_spelling() {
        let dir = tempfile::tempdir().unwrap();
        let at = |path: &str| dir.path().join(path);
        for directory in ["app/data", "other"] {
            fs::create_dir_all(at(directory)).unwrap();
        }
        for (link, target) in
            [("current", "app"), ("short", "app/data"), ("app/out", "/"), ("app/loop", "loop")]
        {
            symlink(target, at(link)).unwrap();
        }
        for path in ["app", "app/data/x", "other/../app/./data", "short/x", "app/out", "app/loop"] {
            assert!(is_within(&at(path), &at("current")), "{path}");
        }
        for path in ["current/../other", "missing/app/x", "app/data/../../other/x"] {
            assert!(!is_within(&at(path), &at("current")), "{path}");
        }
    }
}
