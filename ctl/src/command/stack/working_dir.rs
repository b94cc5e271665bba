//! The logical working directory (`$PWD`), as shells and Docker Compose see it. Behind a symlink
//! such as `current`, every release therefore gets the same stack name.

use std::io;
use std::path::{Component, Path, PathBuf};

pub(super) struct Here {
    pub(super) folder: PathBuf,
    is_link: bool,
}

impl Here {
    pub(super) fn find() -> io::Result<Self> {
        let real = std::env::current_dir()?;
        let named = std::env::var_os("PWD").map(PathBuf::from).filter(|named| named.is_absolute());
        let is_it = |named: &PathBuf| std::fs::canonicalize(named).is_ok_and(|found| found == real);
        let folder = named.filter(is_it).unwrap_or_else(|| real.clone());
        Ok(Self { is_link: folder != real, folder })
    }

    /// Resolves `path` lexically against the working directory, without following symlinks.
    pub(super) fn absolute(&self, path: &Path) -> PathBuf {
        let mut absolute = PathBuf::new();
        for part in self.folder.join(path).components() {
            match part {
                Component::ParentDir => _ = absolute.pop(),
                part => absolute.push(part),
            }
        }
        absolute
    }

    /// Resolves `..` in `files` against the logical working directory. The kernel would resolve it
    /// against the symlink's target.
    pub(super) fn meant(&self, files: &[PathBuf]) -> Vec<PathBuf> {
        let goes_up = |file: &Path| file.components().any(|part| part == Component::ParentDir);
        let meant = |file: &PathBuf| match self.is_link && goes_up(file) {
            true => self.absolute(file),
            false => file.clone(),
        };
        files.iter().map(meant).collect()
    }
}
