//! Folders of the host's that containers are given. A folder is known by what it is, however a path spells it.

use std::fs;
use std::os::fd::AsFd;
use std::os::unix::fs::MetadataExt;
use std::path::Path;

use rustix::fs::fstat;

use crate::traced_path::Way;

/// A device, and an inode of it.
type Identity = (u64, u64);

/// Folders that somebody else can write to.
#[derive(Debug, Default)]
pub struct Shared(Vec<Identity>);

impl Shared {
    /// Those of the paths that lead to a folder.
    pub fn of<P: AsRef<Path>>(folders: impl IntoIterator<Item = P>) -> Self {
        Self(folders.into_iter().filter_map(|path| identity(path.as_ref())).collect())
    }

    /// Whether a path leads to one of them.
    #[must_use]
    pub fn has(&self, folder: &Path) -> bool {
        !self.0.is_empty() && identity(folder).is_some_and(|one| self.0.contains(&one))
    }

    /// Those for which [`is_hosts_own`] holds, as this process sees them now.
    #[must_use]
    pub fn hosts_own() -> Self {
        Self::of(HOSTS_OWN)
    }

    /// Whether a folder that is held is one of them.
    #[must_use]
    pub fn holds(&self, folder: impl AsFd) -> bool {
        fstat(folder).is_ok_and(|found| self.0.contains(&(found.st_dev, found.st_ino)))
    }

    /// Whether a way ends at one of them, or passes through it.
    #[must_use]
    pub fn is_on(&self, way: &Way) -> bool {
        way.folders().chain([&*way.place]).any(|folder| self.has(folder))
    }
}

/// Whether a path is of that folder, or passes through it.
#[must_use]
pub fn is_within(path: &Path, folder: &Path) -> bool {
    let folder = Shared::of([folder]);
    // As far as it leads anywhere.
    path.ancestors().find_map(|part| Way::of(part).ok()).is_some_and(|way| folder.is_on(&way))
}

/// The folders that are full of the host's own links. Who can write to one has the host anyway.
const HOSTS_OWN: [&str; 8] = ["/", "/dev", "/etc", "/proc", "/run", "/sys", "/usr", "/var"];

/// Whether a path without links is one of those. It is not walked: a container may have put a link to one in its place since.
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
    fn a_folder_is_entered_however_it_is_spelled() {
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
