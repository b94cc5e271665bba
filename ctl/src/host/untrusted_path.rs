//! Opens the host files that `ctl` reads or writes for containers, images and builds.
//!
//! A path may pass through an untrusted directory: a volume, a build context or a build's output. A symlink in such a
//! directory is followed only while it stays inside. Otherwise its author could choose which host file is accessed.

mod walk;

use std::fs::{self, File};
use std::io::{self, Read};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use shoal_files::Folder;
use shoal_files::shared_dirs::is_hosts_own;

pub(crate) use walk::{Found, How, leads_out, planted};
use walk::{Identity, Rules};

/// Bytes of the largest text: whoever writes it says how long it is.
const MOST_TEXT: u64 = 10 << 20;

/// The untrusted directories: all volumes, plus the directories that a command adds.
#[derive(Debug, Default, Clone)]
pub(crate) struct Foreign {
    /// Some may be yet to be made.
    named: Vec<PathBuf>,
    /// Those of the compose file. Who can write to one, or to a folder around it, asks for what he likes: those are none.
    trusted: Vec<PathBuf>,
}

impl Foreign {
    /// With these too.
    pub(crate) fn and<P: Into<PathBuf>>(&self, folders: impl IntoIterator<Item = P>) -> Self {
        let named = self.named.iter().cloned().chain(folders.into_iter().map(Into::into));
        Self { named: named.collect(), trusted: self.trusted.clone() }
    }

    /// Those that no agent here may have listed, as far as they are there; without links.
    pub(crate) fn named(&self) -> Vec<PathBuf> {
        self.named.iter().filter_map(|folder| folder.canonicalize().ok()).collect()
    }

    /// For what a compose file names, whose path is absolute; none: it is standard input.
    pub(crate) fn of_project(compose_file: Option<PathBuf>) -> Self {
        let real = compose_file.as_ref().and_then(|file| file.canonicalize().ok());
        let folders = compose_file.iter().chain(&real).filter_map(|file| file.parent());
        Self { named: Vec::new(), trusted: folders.map(Path::to_owned).collect() }
    }

    /// Holds what the path means, or the place for it.
    ///
    /// # Errors
    /// A link leads out ([`leads_out`]), or a folder on the way can't be entered.
    pub(crate) fn find(&self, path: &Path, how: How) -> io::Result<Found> {
        let around = self.trusted.iter().flat_map(|folder| folder.ancestors());
        let known = Known {
            named: self.named.iter().filter_map(|folder| identity(folder)).collect(),
            trusted: around.filter_map(identity).collect(),
        };
        walk::walk(path, how, &known)
    }

    /// Tells early what would be refused later.
    ///
    /// # Errors
    /// A link leads out.
    pub(crate) fn check(&self, path: &Path) -> io::Result<()> {
        self.find(path, How::Follow).err().filter(leads_out).map_or(Ok(()), Err)
    }

    /// A file to read. In such a folder it is a regular one: to open another kind may do something.
    ///
    /// # Errors
    /// As [`Self::find`], or it can't be opened.
    pub(crate) fn file(&self, path: impl AsRef<Path>) -> io::Result<File> {
        self.find(path.as_ref(), How::Follow)?.read()
    }

    /// The same of one that is taken because it is there: no stranger's, in a folder such as /tmp.
    ///
    /// # Errors
    /// As [`Self::file`], or it is one.
    pub(crate) fn unnamed_file(&self, path: &Path) -> io::Result<File> {
        let found = self.find(path, How::Follow)?;
        if found.is_planted { Err(planted(path)) } else { found.read() }
    }

    /// All of such a file.
    ///
    /// # Errors
    /// As [`Self::file`], or it is no UTF-8, or too large.
    pub(crate) fn text(&self, path: impl AsRef<Path>) -> io::Result<String> {
        io::read_to_string(read_text(self.file(path)?)?.as_slice())
    }

    /// # Errors
    /// As [`Self::find`], or it is no folder.
    pub(crate) fn folder(&self, path: &Path) -> io::Result<Folder> {
        Folder::at(&self.find(path, How::Follow)?.itself()?)
    }
}

/// All that it has; none where that is more than `most` bytes. It may be no regular file, and have no end.
pub(crate) fn read_all(file: impl Read, most: u64) -> io::Result<Option<Vec<u8>>> {
    let mut bytes = Vec::new();
    file.take(most + 1).read_to_end(&mut bytes)?;
    Ok(Some(bytes).filter(|bytes| bytes.len() as u64 <= most))
}

/// The same for a text, in whatever encoding; one that is too large is an error.
pub(crate) fn read_text(file: impl Read) -> io::Result<Vec<u8>> {
    let too_large = || io::Error::other(format!("it has more than {} MiB", MOST_TEXT >> 20));
    read_all(file, MOST_TEXT)?.ok_or_else(too_large)
}

fn identity(folder: &Path) -> Option<Identity> {
    fs::metadata(folder).ok().map(|found| (found.dev(), found.ino()))
}

/// What holds for one walk.
struct Known {
    named: Vec<Identity>,
    trusted: Vec<Identity>,
}

impl Rules for Known {
    fn is_foreign(&self, folder: &Path, identity: Identity) -> bool {
        let is_written = self.named.contains(&identity)
            || is_volume(folder)
            // With `--ipc host`, which is no mount of theirs.
            || folder == Path::new("/dev/shm");
        let is_hosts = || {
            folder.starts_with("/proc") || folder == Path::new("/dev/pts") || is_hosts_own(folder)
        };
        is_written && !self.trusted.contains(&identity) && !is_hosts()
    }
}

/// Of a path without links.
pub(crate) fn is_in_volume(path: &Path) -> bool {
    path.ancestors().any(is_volume)
}

/// Whether it has the files of a volume, an agent's or Docker's.
fn is_volume(folder: &Path) -> bool {
    folder.ends_with("_data")
        && folder.ancestors().nth(2).is_some_and(|all| all.ends_with("volumes"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_text_without_an_end_is_refused() {
        let error = Foreign::default().text("/dev/zero").unwrap_err();
        assert_eq!(error.to_string(), "it has more than 10 MiB");
    }
}
