//! The logical working directory (`$PWD`), as shells and Docker Compose see it. Behind a symlink
//! such as `current`, every release therefore gets the same stack name.

use std::io;
use std::path::{Component, Path, PathBuf};

pub(crate) struct WorkingDir {
    pub(crate) dir: PathBuf,
    is_symlinked: bool,
}

impl WorkingDir {
    pub(crate) fn find() -> io::Result<Self> {
        let real = std::env::current_dir()?;
        let named = std::env::var_os("PWD").map(PathBuf::from).filter(|named| named.is_absolute());
        let is_current =
            |named: &PathBuf| std::fs::canonicalize(named).is_ok_and(|found| found == real);
        let dir = named.filter(is_current).unwrap_or_else(|| real.clone());
        Ok(Self { is_symlinked: dir != real, dir })
    }

    /// Resolves `path` lexically against the working directory, without following symlinks.
    pub(crate) fn absolute(&self, path: &Path) -> PathBuf {
        let mut absolute = PathBuf::new();
        for part in self.dir.join(path).components() {
            match part {
                Component::ParentDir => _ = absolute.pop(),
                part => absolute.push(part),
            }
        }
        absolute
    }

    /// Resolves `..` in `files` against the logical working directory. The kernel would resolve it
    /// against the symlink's target.
    pub(crate) fn resolve_logical(&self, files: &[PathBuf]) -> Vec<PathBuf> {
        let goes_up = |file: &Path| file.components().any(|part| part == Component::ParentDir);
        let resolve = |file: &PathBuf| match self.is_symlinked && goes_up(file) {
            true => self.absolute(file),
            false => file.clone(),
        };
        files.iter().map(resolve).collect()
    }
}
