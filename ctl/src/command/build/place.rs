//! Paths that whoever builds has named: for a result, a secret, a socket, a context. They may lie in a folder that is the
//! Dockerfile's people's: a context, or one that a build writes to. No link there leads such a path out of it, or the
//! Dockerfile would read what is there, or say what is written.

use std::fs::File;
use std::io;
use std::os::fd::{AsRawFd, OwnedFd};
use std::path::{Path, PathBuf};

use anyhow::Context;
use shoal_files::Folder;
use shoal_files::shared::{Shared, is_hosts_own, leads_out, volume_on_the_way};

/// Those folders; some may be yet to be made.
#[derive(Debug, Default)]
pub(in crate::command) struct Foreign(Vec<PathBuf>);

impl Foreign {
    pub(in crate::command) fn of<P: Into<PathBuf>>(folders: impl IntoIterator<Item = P>) -> Self {
        Self(folders.into_iter().map(Into::into).filter(|one| !is_hosts_own(one)).collect())
    }

    /// # Errors
    /// There is such a link on the way.
    pub(in crate::command) fn check(&self, path: &Path) -> anyhow::Result<()> {
        match self.find(path) {
            Err(error) if leads_out(&error) => {
                Err(in_words(error)).with_context(|| path.display().to_string())
            }
            _ => Ok(()),
        }
    }

    /// A file to read.
    pub(in crate::command) fn file(&self, path: &str) -> io::Result<File> {
        self.on_the_way(Path::new(path)).open(Path::new(path)).map_err(in_words)
    }

    pub(super) fn folder(&self, path: &Path) -> io::Result<Folder> {
        match self.find(path).map_err(in_words)? {
            Some(found) => Folder::at(format!("/proc/self/fd/{}", found.as_raw_fd()).as_ref()),
            None => Folder::at(path),
        }
    }

    /// The same path without any link, as of one moment.
    pub(super) fn real(&self, path: &Path) -> io::Result<PathBuf> {
        match self.find(path).map_err(in_words)? {
            Some(found) => std::fs::read_link(format!("/proc/self/fd/{}", found.as_raw_fd())),
            None => path.canonicalize(),
        }
    }

    /// With one more, whatever that is.
    pub(super) fn and(&self, folder: &Path) -> Self {
        Self(self.0.iter().cloned().chain([folder.to_owned()]).collect())
    }

    /// None where it lies in none of them.
    fn find(&self, path: &Path) -> io::Result<Option<OwnedFd>> {
        self.on_the_way(path).find(path)
    }

    /// With the volume that the path is in.
    pub(super) fn on_the_way(&self, path: &Path) -> Shared {
        Shared::of(&self.0.iter().cloned().chain(volume_on_the_way(path)).collect::<Vec<_>>())
    }
}

fn in_words(error: io::Error) -> io::Error {
    match leads_out(&error) {
        true => io::Error::other(
            "a link leads out of a folder that a build has or a service writes to; if it is yours, name what it leads to",
        ),
        false => error,
    }
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    #[test]
    fn no_link_of_the_contexts_says_where_a_result_goes() {
        let dir = tempfile::tempdir().unwrap();
        let context = dir.path().join("context");
        let foreign = Foreign::of([&context]);
        fs::create_dir(&context).unwrap();
        std::os::unix::fs::symlink("../host", context.join("out")).unwrap();
        let is_taken = |path: &str| foreign.check(&context.join(path)).is_ok();
        assert_eq!(
            ["new/bin", "../host", "out", "out/bin"].map(is_taken),
            [true, true, false, false]
        );
    }
}
