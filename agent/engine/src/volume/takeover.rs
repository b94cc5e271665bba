//! Moves the data of an anonymous volume into the named volume that replaces it.
//!
//! The entries are renamed one by one, because other containers may have the named volume mounted. A
//! journal beside its data lets any later task finish an interrupted move.

use std::ffi::{OsStr, OsString};
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};
use std::{fs, io};

use rustix::fs::{Dir, Mode, Stat};
use rustix::io::Errno;
use serde::{Deserialize, Serialize};
use shoal_files::fsync::{sync, sync_entry};
use shoal_files::{Metadata, SafeDir, remove_at, split};

use super::{VolumeError, Volumes, is_anonymous};

const JOURNAL: &str = "takeover.json";

/// A move that has begun.
#[derive(Serialize, Deserialize)]
struct Journal {
    source: String,
    /// The directory to move, relative to the source's data.
    from: PathBuf,
    /// Its new place, relative to the named volume's data.
    to: PathBuf,
    /// Whether the files that an image has put at the new place are gone.
    is_cleared: bool,
}

impl Volumes {
    /// Returns whether [`Self::take_over`] would move the data of `source` into the volume `name`.
    pub(crate) fn will_take_over(&self, name: &str, source: &str) -> bool {
        let has_begun = self.journal(name).is_some_and(|journal| journal.source == source);
        let is_vacant = || !self.has_volume(name) || !self.holds_data(name);
        let is_current =
            || is_anonymous(source) && self.has_volume(source) && !self.identity(source).stale;
        has_begun || (is_current() && self.holds_data(source) && is_vacant())
    }

    /// Moves what a container saw of the anonymous volume `source` at `target` into the volume `name`,
    /// unless that has data of its own.
    ///
    /// # Errors
    ///
    /// Returns an error if a file cannot be moved. Another call continues the move.
    pub(crate) fn take_over(
        &self,
        name: &str,
        target: &Path,
        source: &str,
    ) -> Result<(), VolumeError> {
        let Some(mut journal) = self.journal(name).or_else(|| self.plan(name, target, source))
        else {
            return Ok(());
        };
        let from = SafeDir::from_path(&self.path(&journal.source))
            .and_then(|root| root.open_dir_nofollow(&journal.from));
        let from = match from {
            // The anonymous volume had no directory at the target.
            Err(error) if is_no_directory(&error) && self.journal(name).is_none() => return Ok(()),
            opened => opened.map_err(self.failed(&journal.source))?,
        };
        let to = create_dirs(&self.path(name), &journal.to).map_err(self.failed(name))?;

        if !journal.is_cleared {
            if names(&from).map_err(self.failed(&journal.source))?.is_empty() {
                return Ok(());
            }
            self.write(name, JOURNAL, &journal)?;
            clear(&to).map_err(self.failed(name))?;
            journal.is_cleared = true;
            self.write(name, JOURNAL, &journal)?;
            sync_entry(&self.dir(name).join(JOURNAL)).map_err(self.failed(name))?;
        }

        move_entries(&from, &to).map_err(self.failed(name))?;
        self.forget_image_files(name);
        self.forget_image_files(&journal.source);
        self.examine_again(&journal.source);
        let file = self.dir(name).join(JOURNAL);
        fs::remove_file(&file).and_then(|()| sync_entry(&file)).map_err(self.failed(name))
    }

    /// Creates the directory `path` in a volume unless it exists. It gets the owner and the mode of
    /// `template`, or else those of its parent.
    pub(crate) fn create_subdir(
        &self,
        name: &str,
        path: &Path,
        template: Option<&Stat>,
    ) -> io::Result<()> {
        let root = self.path(name);
        if SafeDir::from_path(&root)?.open_dir_nofollow(path).is_ok() {
            return Ok(());
        }
        let parent = create_dirs(&root, split(path).0)?.stat()?;
        Metadata::from_stat(template.unwrap_or(&parent)).apply(create_dirs(&root, path)?)
    }

    fn plan(&self, name: &str, target: &Path, source: &str) -> Option<Journal> {
        if !self.will_take_over(name, source) {
            return None;
        }
        let old_target = PathBuf::from(self.anonymous_target(source)?);
        let (from, to) = match old_target.strip_prefix(target) {
            Ok(below) => (PathBuf::new(), below.to_owned()),
            Err(_) => (target.strip_prefix(&old_target).ok()?.to_owned(), PathBuf::new()),
        };
        Some(Journal { source: source.to_owned(), from, to, is_cleared: false })
    }

    fn journal(&self, name: &str) -> Option<Journal> {
        serde_json::from_slice(&fs::read(self.dir(name).join(JOURNAL)).ok()?).ok()
    }
}

fn is_no_directory(error: &io::Error) -> bool {
    matches!(Errno::from_io_error(error), Some(Errno::NOENT | Errno::NOTDIR | Errno::LOOP))
}

/// Opens `path` below `root`, creating its directories. Follows no symlink.
fn create_dirs(root: &Path, path: &Path) -> io::Result<SafeDir> {
    let mut dir = SafeDir::from_path(root)?.open_dir_nofollow(Path::new(""))?;
    for name in path {
        match rustix::fs::mkdirat(&dir, name, Mode::from_raw_mode(0o755)) {
            Ok(()) | Err(Errno::EXIST) => dir = dir.open_dir_nofollow(Path::new(name))?,
            Err(error) => return Err(error.into()),
        }
    }
    Ok(dir)
}

fn names(dir: &SafeDir) -> io::Result<Vec<OsString>> {
    let mut names = Vec::new();
    for entry in Dir::read_from(dir)? {
        names.push(OsStr::from_bytes(entry?.file_name().to_bytes()).to_owned());
    }
    names.retain(|name| name != "." && name != "..");
    Ok(names)
}

fn clear(dir: &SafeDir) -> io::Result<()> {
    names(dir)?.iter().try_for_each(|name| remove_at(dir, name))
}

/// Moves the entries of `from` into `to`, which gets the owner and the mode of `from`.
fn move_entries(from: &SafeDir, to: &SafeDir) -> io::Result<()> {
    for name in names(from)? {
        rustix::fs::renameat(from, &name, to, &name)?;
    }
    Metadata::from_stat(&from.stat()?).apply(to)?;
    sync(to)?;
    sync(from)
}

#[cfg(test)]
mod tests {
    use shoal_proto::v1::Mount;

    use super::*;

    /// Returns a store with `rows` in an anonymous volume at /db/data, and a new volume `named`.
    fn store(dir: &Path) -> (Volumes, String) {
        let volumes = Volumes::open(dir.join("v")).unwrap();
        let task = shoal_proto::TaskId::from_bits(7).to_string();
        let source = Volumes::anonymous(&task, "/db/data");
        let mount = Mount { target: "/db/data".to_owned(), ..Mount::default() };
        let data = volumes.acquire(&source, &mount, &task).unwrap();
        fs::create_dir(data.join("base")).unwrap();
        fs::write(data.join("base/rows"), "1").unwrap();

        let named = volumes.acquire("named", &Mount::default(), "next").unwrap();
        fs::write(named.join("seed"), "").unwrap();
        volumes.record_image_files("named", "next");
        (volumes, source)
    }

    #[test]
    fn container_finds_its_data_at_the_same_path() {
        for (target, rows, keeps_seed) in [
            ("/db/data", Some("base/rows"), false),
            ("/db", Some("data/base/rows"), true),
            ("/db/data/base", Some("rows"), false),
            ("/db/data/other", None, true),
            ("/elsewhere", None, true),
        ] {
            let dir = tempfile::tempdir().unwrap();
            let (volumes, source) = store(dir.path());
            for _ in 0..2 {
                volumes.take_over("named", Path::new(target), &source).unwrap();
            }

            let named = volumes.path("named");
            let place =
                rows.map_or(volumes.path(&source).join("base/rows"), |rows| named.join(rows));
            assert_eq!(fs::read_to_string(place).unwrap(), "1", "{target}");
            assert_eq!(named.join("seed").exists(), keeps_seed, "{target}");
            assert_eq!(volumes.holds_data("named"), rows.is_some(), "{target}");
            assert_eq!(volumes.holds_data(&source), rows.is_none(), "{target}");
        }
    }

    #[test]
    fn volume_with_data_takes_over_nothing() {
        let dir = tempfile::tempdir().unwrap();
        let (volumes, source) = store(dir.path());
        fs::write(volumes.path("named").join("own"), "2").unwrap();

        volumes.take_over("named", Path::new("/db/data"), &source).unwrap();
        assert!(volumes.path("named").join("own").exists());
        assert!(volumes.path(&source).join("base/rows").exists());
    }

    #[test]
    fn interrupted_move_is_finished() {
        let dir = tempfile::tempdir().unwrap();
        let (volumes, source) = store(dir.path());
        let (from, to) = (PathBuf::new(), PathBuf::new());
        let journal = Journal { source: source.clone(), from, to, is_cleared: true };
        volumes.write("named", JOURNAL, &journal).unwrap();
        fs::write(volumes.path("named").join("moved"), "2").unwrap();

        volumes.take_over("named", Path::new("/db/data"), &source).unwrap();
        for file in ["moved", "base/rows"] {
            assert!(volumes.path("named").join(file).exists(), "{file}");
        }
    }
}
