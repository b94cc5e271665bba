//! How `ctl` comes to a file of this host's that it reads or writes for containers, images and builds. The path may pass a folder
//! that is somebody else's to write to: a container's, or that of a Dockerfile's people. No link there leads out of it, or they
//! would say what is read for them, and where is written what they have made (docs/decisions/0034).

mod walk;

use std::fs::{self, File};
use std::io::{self, Read};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::{Mutex, PoisonError};

use shoal_files::Folder;
use shoal_files::shared_dirs::is_hosts_own;
use shoal_files::writable_dirs::{self, Written};

pub(crate) use walk::{Found, How, leads_out, planted};
use walk::{Identity, Rules};

/// That of the socket which is used where none is named.
const USUAL_RUN_DIR: &str = "/run/shoal";

/// Bytes of the largest text: whoever writes it says how long it is.
const MOST_TEXT: u64 = 10 << 20;

static RUN_DIR: Mutex<Option<PathBuf>> = Mutex::new(None);

/// Says which agent is asked, by the URL of its socket.
pub(crate) fn ask(host: &str) {
    let socket =
        host.strip_prefix("unix://").map(|path| fs::canonicalize(path).unwrap_or(path.into()));
    *RUN_DIR.lock().unwrap_or_else(PoisonError::into_inner) =
        socket.as_deref().and_then(Path::parent).map(Path::to_owned);
}

/// Those folders: all that this host's agent has listed, volumes, and those that a command knows of.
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

    /// For the files that say which project it is: by the nearest that the agent lists around each folder (docs/decisions/0035).
    ///
    /// # Errors
    /// The list can't be read.
    pub(crate) fn of_listed_projects(folders: &[&Path]) -> io::Result<Self> {
        let projects = listed()?.projects;
        let nearest = |folder: &&Path| {
            let real = folder.canonicalize().ok()?;
            real.ancestors().find(|folder| projects.contains(*folder)).map(Path::to_owned)
        };
        Ok(Self { named: Vec::new(), trusted: folders.iter().filter_map(nearest).collect() })
    }

    /// Holds what the path means, or the place for it.
    ///
    /// # Errors
    /// A link leads out ([`leads_out`]), or a folder on the way can't be entered.
    pub(crate) fn find(&self, path: &Path, how: How) -> io::Result<Found> {
        let around = self.trusted.iter().flat_map(|folder| folder.ancestors());
        let known = Known {
            written: listed()?,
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

/// Read anew each time: a container may have begun since.
fn listed() -> io::Result<Written> {
    let read = |dir: &Path| {
        let file = dir.join(writable_dirs::FILE);
        match Written::read(&file) {
            // Nor may he use that agent's socket.
            Err(error) if error.kind() == io::ErrorKind::PermissionDenied => Ok(Written::default()),
            read => read.map_err(|error| io::Error::other(format!("{}: {error}", file.display()))),
        }
    };
    // The socket may be one that is forwarded from another host.
    let mut written = read(Path::new(USUAL_RUN_DIR))?;
    let asked = RUN_DIR.lock().unwrap_or_else(PoisonError::into_inner).clone();
    if let Some(dir) = asked.filter(|dir| dir != Path::new(USUAL_RUN_DIR)) {
        let mut more = read(&dir)?;
        // In a folder such as /tmp it may be a stranger's.
        if !fs::metadata(&dir).is_ok_and(|dir| dir.mode() & 0o002 == 0) {
            more.projects.clear();
        }
        written.extend(more);
    }
    Ok(written)
}

fn identity(folder: &Path) -> Option<Identity> {
    fs::metadata(folder).ok().map(|found| (found.dev(), found.ino()))
}

/// What holds for one walk.
struct Known {
    written: Written,
    named: Vec<Identity>,
    trusted: Vec<Identity>,
}

impl Rules for Known {
    fn is_foreign(&self, folder: &Path, identity: Identity) -> bool {
        let is_written = self.written.folders.contains(folder)
            || self.named.contains(&identity)
            || is_volume(folder)
            // With `--ipc host`, which is no mount of theirs.
            || folder == Path::new("/dev/shm");
        let is_hosts = || {
            folder.starts_with("/proc") || folder == Path::new("/dev/pts") || is_hosts_own(folder)
        };
        is_written && !self.trusted.contains(&identity) && !is_hosts()
    }

    fn is_guarded(&self, path: &Path) -> bool {
        self.written.guarded.contains(path)
    }

    fn has_guarded_part(&self, folder: &Path) -> bool {
        let mut from = self.written.guarded.range(folder.to_owned()..);
        from.next().is_some_and(|part| part.starts_with(folder))
    }
}

/// Whether a container has had that very file mounted, to write to. Of a path without links.
pub(crate) fn is_written_file(path: &Path) -> io::Result<bool> {
    Ok(listed()?.files.contains(path))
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
