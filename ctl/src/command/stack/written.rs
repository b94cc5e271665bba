//! Files that a project names in folders which its services write to. A container may have put a link to anything of this
//! host's in their place, which the next deploy would hand it.

use std::fs::File;
use std::io;
use std::path::{Path, PathBuf};

use shoal_compose::Stack;
use shoal_files::shared::{Shared, is_hosts_own, is_within, leads_out};

use crate::command::build::place::Foreign;

/// Those folders.
#[derive(Debug, Default)]
pub(super) struct Written {
    /// Each with a service that does.
    folders: Vec<(String, String)>,
    /// Without those that have the compose file: who can write that asks for what he likes.
    watched: Shared,
    compose_file: Option<PathBuf>,
}

impl Written {
    pub(super) fn of(stack: &Stack) -> Self {
        Self::among(stack.written_paths(), stack.first_file())
    }

    /// Of the paths that services mount to write to, each with the service's name.
    pub(super) fn among(mut folders: Vec<(String, String)>, compose_file: &str) -> Self {
        folders.retain(|(path, _)| {
            let is_file = std::fs::metadata(path).is_ok_and(|found| !found.is_dir());
            !is_file && !is_hosts_own(Path::new(path))
        });
        let compose_file = Some(compose_file).filter(|file| *file != "-").map(PathBuf::from);
        let mut written = Self { folders, watched: Shared::default(), compose_file };
        written.watched = Shared::of(&written.watched_with([]));
        written
    }

    /// For builds: with their contexts.
    pub(super) fn with(&self, contexts: impl IntoIterator<Item = String>) -> Foreign {
        Foreign::of(self.watched_with(contexts))
    }

    fn watched_with(&self, more: impl IntoIterator<Item = String>) -> Vec<String> {
        let has_file = |path: &String| {
            self.compose_file.as_ref().is_some_and(|file| is_within(file, Path::new(path)))
        };
        let paths = self.folders.iter().map(|(path, _)| path.clone()).chain(more);
        paths.filter(|path| !has_file(path)).collect()
    }

    /// A service that writes to what is at the path, to a folder around it or to one in it.
    pub(super) fn by(&self, path: &Path) -> Option<&str> {
        // By its name where it is yet to be made.
        let is_in =
            |inner: &Path, outer: &Path| inner.starts_with(outer) || is_within(inner, outer);
        let mut folders = self.folders.iter().map(|(folder, service)| (Path::new(folder), service));
        let found = folders.find(|(folder, _)| is_in(path, folder) || is_in(folder, path));
        found.map(|(_, service)| service.as_str())
    }

    /// Whether a link on its way may be a container's.
    pub(super) fn has(&self, path: &str) -> bool {
        !matches!(self.watched.entrance(Path::new(path)), Ok(None))
    }

    /// A file to read, by no such link that leads out of its folder.
    pub(super) fn open(&self, path: &str) -> io::Result<File> {
        self.watched.open(Path::new(path)).map_err(|error| match leads_out(&error) {
            true => io::Error::other(
                "a link leads out of a folder that a service writes to; if it is yours, name what it leads to",
            ),
            false => error,
        })
    }
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::symlink;

    use super::*;

    #[test]
    fn a_folder_is_written_to_by_whatever_name() {
        let dir = tempfile::tempdir().unwrap();
        let at = |name: &str| dir.path().join(name);
        std::fs::create_dir_all(at("srv/data")).unwrap();
        symlink("srv", at("current")).unwrap();
        symlink("/etc", at("srv/data/conf")).unwrap();
        let folders = vec![(at("srv/data").display().to_string(), "db".to_owned())];
        let written = Written { folders, ..Written::default() };
        for path in ["current", "current/data", "current/data/conf"] {
            assert_eq!(written.by(&at(path)), Some("db"), "{path}");
        }
        assert_eq!(written.by(&at("current/other")), None);
    }
}
