//! Sets of host directories shared with containers. Directories are identified by device and inode,
//! not by path.

use std::fs;
use std::os::fd::AsFd;
use std::os::unix::fs::MetadataExt;
use std::path::Path;

use rustix::fs::fstat;

use crate::traced_path::Way;

/// A `(device, inode)` pair.
type Identity = (u64, u64);

/// A set of directories that another party, such as a container, can write to.
#[derive(Debug, Default)]
pub struct Shared(Vec<Identity>);

impl Shared {
    /// Creates a set from `folders`, skipping paths that do not resolve to a directory.
    pub fn of<P: AsRef<Path>>(folders: impl IntoIterator<Item = P>) -> Self {
        Self(folders.into_iter().filter_map(|path| identity(path.as_ref())).collect())
    }

    /// Returns whether `folder` resolves to a directory in the set.
    #[must_use]
    pub fn has(&self, folder: &Path) -> bool {
        !self.0.is_empty() && identity(folder).is_some_and(|one| self.0.contains(&one))
    }

    /// Returns the host system directories (see [`is_hosts_own`]) as this process currently sees
    /// them.
    #[must_use]
    pub fn hosts_own() -> Self {
        Self::of(HOSTS_OWN)
    }

    /// Returns whether the open directory is in the set.
    #[must_use]
    pub fn holds(&self, folder: impl AsFd) -> bool {
        fstat(folder).is_ok_and(|found| self.0.contains(&(found.st_dev, found.st_ino)))
    }

    /// Returns whether the traced path ends at or passes through a directory in the set.
    #[must_use]
    pub fn is_on(&self, way: &Way) -> bool {
        way.folders().chain([&*way.place]).any(|folder| self.has(folder))
    }
}

/// Returns whether `path` resolves to `folder` or passes through it.
#[must_use]
pub fn is_within(path: &Path, folder: &Path) -> bool {
    let folder = Shared::of([folder]);
    // Use the longest prefix that can be resolved.
    path.ancestors().find_map(|part| Way::of(part).ok()).is_some_and(|way| folder.is_on(&way))
}

/// Host system directories, which contain many legitimate symlinks. Write access to any of them
/// already gives control of the host.
const HOSTS_OWN: [&str; 8] = ["/", "/dev", "/etc", "/proc", "/run", "/sys", "/usr", "/var"];

/// Returns whether a symlink-free path is a host system directory. The path is not resolved,
/// because a container may have replaced it with a symlink to such a directory.
#[must_use]
pub fn is_hosts_own(place: &Path) -> bool {
    HOSTS_OWN.iter().any(|own| place == Path::new(own))
}

fn identity(path: &Path) -> Option<Identity> {
    let found = fs::metadata(path).ok().filter(fs::Metadata::is_dir)?;
    Some((found.dev(), found.ino()))
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::symlink;

    use super::*;

    #[test]
    fn is_within_ignores_path_spelling() {
        let dir = tempfile::tempdir().unwrap();
        let at = |path: &str| dir.path().join(path);
        for folder in ["app/data", "other"] {
            fs::create_dir_all(at(folder)).unwrap();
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
