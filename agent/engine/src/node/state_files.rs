//! Small state files from which the agent resumes after a restart.
//!
//! Writes are atomic if the agent crashes, but a power failure can leave a file empty, and readers
//! must handle that. While the disk is full, files go to the memory-backed run directory. Otherwise
//! finished containers would run again after an agent restart.

use std::collections::BTreeSet;
use std::fs::{self, DirBuilder};
use std::io::{self, Write};
use std::os::unix::fs::{DirBuilderExt, MetadataExt};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::thread;
use std::time::Duration;

use shoal_files::fsync::sync_entry;
use shoal_files::{atomic, reclaim};
use shoal_lock::{Mutex, MutexGuard};

/// Interval between attempts to write to a full disk.
pub(super) const SAVE_RETRY_INTERVAL: Duration = Duration::from_millis(200);

/// A directory of state files with an in-memory fallback. Clones share the files.
#[derive(Debug, Clone)]
pub(crate) struct StateFiles {
    dir: PathBuf,
    fallback: PathBuf,
    /// Whether a thread is moving fallback files to the disk. The lock also serializes writes.
    is_catching_up: Arc<Mutex<bool>>,
}

impl StateFiles {
    /// Opens the state directory and its fallback, creating them if needed.
    ///
    /// # Errors
    ///
    /// Returns an error if a directory cannot be created or read.
    pub(crate) fn open(dir: PathBuf, fallback: PathBuf) -> io::Result<Self> {
        for directory in [&dir, &fallback] {
            // Specs can contain sensitive data.
            DirBuilder::new().recursive(true).mode(0o700).create(directory)?;
            for entry in fs::read_dir(directory)? {
                let path = entry?.path();
                // Remove writes that a previous run did not finish.
                if path.extension().is_some_and(|ending| ending == atomic::PARTIAL_EXTENSION) {
                    fs::remove_file(&path)?;
                }
            }
        }
        let files = Self { dir, fallback, is_catching_up: Arc::default() };
        if fs::read_dir(&files.fallback)?.next().is_some() {
            files.catch_up(&mut files.lock());
        }
        Ok(files)
    }

    /// Saves a file atomically, without fsync.
    ///
    /// # Errors
    ///
    /// Returns an error if neither the disk nor the fallback directory can be written.
    pub(crate) fn save(&self, name: &str, bytes: &[u8]) -> io::Result<()> {
        let mut is_catching_up = self.lock();
        let path = self.dir.join(name);
        let Err(error) = reclaim::file(&path, || atomic::replace_unsynced(&path, bytes)) else {
            // The disk now has the latest content, so a fallback copy is outdated.
            return remove(&self.fallback.join(name));
        };

        atomic::replace_unsynced(&self.fallback.join(name), bytes).map_err(|_| error)?;
        // Try to overwrite in place, in case the host reboots before space is freed. Until then the
        // fallback copy is authoritative.
        let _ = overwrite(&path, bytes);
        self.catch_up(&mut is_catching_up);
        Ok(())
    }

    /// Appends to a saved file, without fsync.
    ///
    /// # Errors
    ///
    /// Returns an error if the disk is or was recently full. A part of `bytes` may have been written,
    /// so the caller must then replace the file with [`Self::save`].
    pub(crate) fn append(&self, name: &str, bytes: &[u8]) -> io::Result<()> {
        let _writing = self.lock();
        if self.fallback.join(name).try_exists()? {
            return Err(io::ErrorKind::StorageFull.into());
        }
        fs::File::options().append(true).open(self.dir.join(name))?.write_all(bytes)
    }

    /// Returns whether all saved files are on disk and would survive a reboot.
    pub(crate) fn is_on_disk(&self) -> bool {
        !*self.lock()
    }

    /// Starts a thread that moves the fallback files to the disk once it has space.
    fn catch_up(&self, is_catching_up: &mut bool) {
        let this = self.clone();
        let work = move || {
            loop {
                thread::sleep(SAVE_RETRY_INTERVAL);
                let mut is_catching_up = this.lock();
                if this.flush_fallback().is_ok() {
                    *is_catching_up = false;
                    return;
                }
            }
        };
        // If the thread cannot be started, the next save tries again.
        if !*is_catching_up {
            *is_catching_up = thread::Builder::new().name("records".to_owned()).spawn(work).is_ok();
        }
    }

    fn flush_fallback(&self) -> io::Result<()> {
        for entry in fs::read_dir(&self.fallback)? {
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
        self.is_catching_up.lock()
    }

    /// Saves a file atomically and durably (fsync).
    pub(crate) fn save_durably(&self, name: &str, bytes: &[u8]) -> io::Result<()> {
        let path = self.dir.join(name);
        reclaim::file(&path, || atomic::replace(&path, |file| file.write_all(bytes)))
    }

    /// Syncs the last save or removal of a file to disk.
    ///
    /// # Errors
    ///
    /// Returns an error if the file is only in the fallback directory or the sync fails.
    pub(crate) fn sync(&self, name: &str) -> io::Result<()> {
        let path = self.dir.join(name);
        {
            let _writing = self.lock();
            let fallback = fs::read(self.fallback.join(name)).ok();
            if fallback.is_some() && fallback != fs::read(&path).ok() {
                return Err(io::ErrorKind::StorageFull.into());
            }
        }
        sync_entry(&path)
    }

    /// Returns a file's latest content, or `None` if it does not exist. An unreadable file is
    /// returned as empty, like one lost in a power failure.
    pub(crate) fn read(&self, name: &str) -> Option<Vec<u8>> {
        [&self.fallback, &self.dir].into_iter().find_map(|dir| match fs::read(dir.join(name)) {
            Ok(bytes) => Some(bytes),
            Err(error) if error.kind() == io::ErrorKind::NotFound => None,
            // `EMFILE` is reported even if the file does not exist.
            Err(_) if matches!(dir.join(name).try_exists(), Ok(false)) => None,
            Err(error) => {
                tracing::error!(path = %dir.join(name).display(), %error, "cannot read the state file");
                Some(Vec::new())
            }
        })
    }

    /// Removes a file if it exists.
    pub(crate) fn remove(&self, name: &str) -> io::Result<()> {
        let _writing = self.lock();
        remove(&self.fallback.join(name))?;
        let path = self.dir.join(name);
        reclaim::file(&path, || remove(&path))
    }

    /// Returns the names of all state files.
    ///
    /// # Errors
    ///
    /// Returns an error if a directory cannot be read.
    pub(crate) fn names(&self) -> io::Result<BTreeSet<String>> {
        let mut names = BTreeSet::new();
        for dir in [&self.dir, &self.fallback] {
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

/// Overwrites a file in place if the data fits in its allocated blocks.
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
    fn falls_back_to_memory_while_disk_is_full() {
        let dir = tempfile::tempdir().unwrap();
        let (disk, fallback) = (dir.path().join("disk"), dir.path().join("run"));
        let records = StateFiles::open(disk.clone(), fallback.clone()).unwrap();
        records.save("a", b"old").unwrap();
        // Simulate a full disk by making the directory unusable.
        fs::rename(&disk, dir.path().join("away")).unwrap();
        fs::write(&disk, "").unwrap();
        records.save("a", b"new").unwrap();
        fs::remove_file(&disk).unwrap();
        fs::rename(dir.path().join("away"), &disk).unwrap();
        assert_eq!(records.read("a").unwrap(), b"new", "the fallback copy takes precedence");
        while !records.is_on_disk() {
            thread::sleep(SAVE_RETRY_INTERVAL / 10);
        }
        assert_eq!(fs::read(disk.join("a")).unwrap(), b"new", "the file should reach the disk");
        records.save("a", b"newer").unwrap();
        assert_eq!(fs::read(disk.join("a")).unwrap(), b"newer");
        assert!(!fallback.join("a").exists());
        assert_eq!(records.names().unwrap().len(), 1);
        records.remove("a").unwrap();
        assert_eq!(records.read("a"), None);
        fs::create_dir(disk.join("a")).unwrap();
        assert_eq!(records.read("a"), Some(Vec::new()), "an unreadable file reads as empty");
    }
}
