//! Small files that an agent goes on from when it starts anew: one each for what it has to remember.
//!
//! Whenever the agent ends, the old one or the new one is there. A power cut can leave one empty, so
//! whoever reads takes nothing for granted. What finds no room on the disk goes to the run folder, which
//! is memory, until there is room again: without it, what has ended would run once more.

use std::collections::BTreeSet;
use std::fs::{self, DirBuilder};
use std::io::{self, Write};
use std::os::unix::fs::{DirBuilderExt, MetadataExt};
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::thread;
use std::time::Duration;

use shoal_files::atomic;
use shoal_files::fsync::sync_entry;

/// Between two tries to save.
pub(super) const AGAIN: Duration = Duration::from_millis(200);

/// Clones are of the same files.
#[derive(Debug, Clone)]
pub(crate) struct Records {
    dir: PathBuf,
    spare: PathBuf,
    /// Whether a thread brings what is in the spare folder to the disk. Held while a file is written.
    is_catching_up: Arc<Mutex<bool>>,
}

impl Records {
    /// # Errors
    /// A folder can't be made or read.
    pub(crate) fn open(dir: PathBuf, spare: PathBuf) -> io::Result<Self> {
        for folder in [&dir, &spare] {
            // Specs hold what is nobody else's to read.
            DirBuilder::new().recursive(true).mode(0o700).create(folder)?;
            for entry in fs::read_dir(folder)? {
                let path = entry?.path();
                // Not finished when an agent before this one ended.
                if path.extension().is_some_and(|ending| ending == atomic::PARTIAL_EXTENSION) {
                    fs::remove_file(&path)?;
                }
            }
        }
        let records = Self { dir, spare, is_catching_up: Arc::default() };
        if fs::read_dir(&records.spare)?.next().is_some() {
            records.catch_up(&mut records.lock());
        }
        Ok(records)
    }

    /// # Errors
    /// There is room for it nowhere.
    pub(crate) fn save(&self, name: &str, bytes: &[u8]) -> io::Result<()> {
        let mut is_catching_up = self.lock();
        let Err(error) = atomic::replace_unsynced(&self.dir.join(name), bytes) else {
            return remove(&self.spare.join(name));
        };
        atomic::replace_unsynced(&self.spare.join(name), bytes).map_err(|_| error)?;
        // For a reboot before there is room. Where it fails, the spare one counts until then.
        let _ = overwrite(&self.dir.join(name), bytes);
        self.catch_up(&mut is_catching_up);
        Ok(())
    }

    /// Whether all that was saved outlives a reboot.
    pub(crate) fn is_on_disk(&self) -> bool {
        !*self.lock()
    }

    /// Has what is in the spare folder go to the disk as soon as that takes it.
    fn catch_up(&self, is_catching_up: &mut bool) {
        let this = self.clone();
        let work = move || {
            loop {
                thread::sleep(AGAIN);
                let mut is_catching_up = this.lock();
                if this.move_spare().is_ok() {
                    *is_catching_up = false;
                    return;
                }
            }
        };
        // Without a thread, the next that is saved tries again.
        *is_catching_up = *is_catching_up
            || thread::Builder::new().name("records".to_owned()).spawn(work).is_ok();
    }

    fn move_spare(&self) -> io::Result<()> {
        for entry in fs::read_dir(&self.spare)? {
            let entry = entry?;
            if entry.file_type()?.is_file() {
                atomic::replace_unsynced(
                    &self.dir.join(entry.file_name()),
                    fs::read(entry.path())?,
                )?;
                remove(&entry.path())?;
            }
        }
        Ok(())
    }

    fn lock(&self) -> MutexGuard<'_, bool> {
        self.is_catching_up.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// The same, and a power cut changes nothing about it. Waits for the disk.
    pub(crate) fn save_for_good(&self, name: &str, bytes: &[u8]) -> io::Result<()> {
        atomic::replace(&self.dir.join(name), |file| file.write_all(bytes))
    }

    /// Waits until the disk has what was saved last, or that it was removed.
    ///
    /// # Errors
    /// It has found no room there so far, or the disk can't be written.
    pub(crate) fn sync(&self, name: &str) -> io::Result<()> {
        let path = self.dir.join(name);
        {
            let _writing = self.lock();
            let spare = fs::read(self.spare.join(name)).ok();
            if spare.is_some() && spare != fs::read(&path).ok() {
                return Err(io::ErrorKind::StorageFull.into());
            }
        }
        sync_entry(&path)
    }

    /// The newest; none when there is none. One that can't be read is as one that a power cut has emptied.
    pub(crate) fn read(&self, name: &str) -> Option<Vec<u8>> {
        [&self.spare, &self.dir].into_iter().find_map(|dir| match fs::read(dir.join(name)) {
            Ok(bytes) => Some(bytes),
            Err(error) if error.kind() == io::ErrorKind::NotFound => None,
            // An agent that is out of descriptors hears of that first.
            Err(_) if matches!(dir.join(name).try_exists(), Ok(false)) => None,
            Err(error) => {
                tracing::error!(path = %dir.join(name).display(), %error, "a record can't be read");
                Some(Vec::new())
            }
        })
    }

    /// Fine when there is none.
    pub(crate) fn remove(&self, name: &str) -> io::Result<()> {
        let _writing = self.lock();
        remove(&self.spare.join(name))?;
        remove(&self.dir.join(name))
    }

    /// # Errors
    /// The folder can't be read.
    pub(crate) fn names(&self) -> io::Result<BTreeSet<String>> {
        let mut names = BTreeSet::new();
        for dir in [&self.dir, &self.spare] {
            for entry in fs::read_dir(dir)? {
                let entry = entry?;
                if entry.file_type()?.is_file() {
                    names.extend(entry.file_name().into_string().ok());
                }
            }
        }
        names.retain(|name| !name.contains('.'));
        Ok(names)
    }
}

/// In the room that the old one has, if that is enough.
fn overwrite(path: &Path, bytes: &[u8]) -> io::Result<()> {
    let mut file = fs::File::options().write(true).open(path)?;
    // In blocks of 512 bytes (stat(2)).
    if bytes.len() as u64 > file.metadata()?.blocks() * 512 {
        return Err(io::ErrorKind::StorageFull.into());
    }
    file.write_all(bytes)?;
    file.set_len(bytes.len() as u64)
}

fn remove(path: &Path) -> io::Result<()> {
    match fs::remove_file(path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        other => other,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_finds_no_room_is_kept_in_memory_until_there_is_some() {
        let dir = tempfile::tempdir().unwrap();
        let (disk, spare) = (dir.path().join("disk"), dir.path().join("run"));
        let records = Records::open(disk.clone(), spare.clone()).unwrap();
        records.save("a", b"old").unwrap();
        // As good as full: nothing can be made there.
        fs::rename(&disk, dir.path().join("away")).unwrap();
        fs::write(&disk, "").unwrap();
        records.save("a", b"new").unwrap();
        fs::remove_file(&disk).unwrap();
        fs::rename(dir.path().join("away"), &disk).unwrap();
        assert_eq!(records.read("a").unwrap(), b"new", "the disk has the old one");
        while !records.is_on_disk() {
            thread::sleep(AGAIN / 10);
        }
        assert_eq!(fs::read(disk.join("a")).unwrap(), b"new", "it outlives a reboot");
        records.save("a", b"newer").unwrap();
        assert_eq!(fs::read(disk.join("a")).unwrap(), b"newer");
        assert!(!spare.join("a").exists());
        assert_eq!(records.names().unwrap().len(), 1);
        records.remove("a").unwrap();
        assert_eq!(records.read("a"), None);
        fs::create_dir(disk.join("a")).unwrap();
        assert_eq!(records.read("a"), Some(Vec::new()), "it is there, and can't be read");
    }
}
