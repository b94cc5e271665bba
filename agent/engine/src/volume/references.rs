//! Tracks which containers and copy operations currently use each volume. References are also
//! stored as files in the volume's directory, because containers outlive the agent.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};

use shoal_lock::Mutex;

#[derive(Debug)]
pub(super) struct VolumeRefs {
    /// Root directory of all volumes.
    dir: PathBuf,
    /// Name of the references subdirectory in each volume.
    name: &'static str,
    /// Holders by volume. No set is empty.
    by_volume: Mutex<BTreeMap<String, BTreeSet<String>>>,
}

impl VolumeRefs {
    /// Loads the references recorded by a previous run.
    pub(super) fn open(dir: &Path, name: &'static str) -> io::Result<Self> {
        let mut found: BTreeMap<String, BTreeSet<String>> = BTreeMap::new();
        for volume in super::entries(dir)? {
            match super::entries(&dir.join(&volume).join(name)) {
                Err(error) if error.kind() == ErrorKind::NotFound => {}
                holders => {
                    found.insert(volume, holders?);
                }
            }
        }
        // Skip hidden entries such as symlinks to inherited volumes.
        found.retain(|volume, holders| !super::is_hidden(volume) && !holders.is_empty());
        Ok(Self { dir: dir.to_owned(), name, by_volume: Mutex::new(found) })
    }

    /// Adds a reference.
    ///
    /// # Errors
    ///
    /// Returns an error if it cannot be saved. It is still recorded in memory.
    pub(super) fn add(&self, volume: &str, holder: &str) -> io::Result<()> {
        self.by_volume.lock().entry(volume.to_owned()).or_default().insert(holder.to_owned());
        let dir = self.dir.join(volume).join(self.name);
        fs::create_dir_all(&dir)?;
        fs::write(dir.join(holder), "")
    }

    /// Removes a holder's references and returns the volumes that are now unused.
    pub(super) fn remove(&self, holder: &str) -> Vec<String> {
        let mut free = Vec::new();
        self.by_volume.lock().retain(|volume, holders| {
            if holders.remove(holder) {
                // Stale references are cleaned up at the next start.
                let _ = fs::remove_file(self.dir.join(volume).join(self.name).join(holder));
            }
            if holders.is_empty() {
                free.push(volume.clone());
            }
            !holders.is_empty()
        });
        free
    }

    pub(super) fn get(&self, volume: &str) -> BTreeSet<String> {
        self.by_volume.lock().get(volume).cloned().unwrap_or_default()
    }

    pub(super) fn all(&self) -> BTreeSet<String> {
        self.by_volume.lock().values().flatten().cloned().collect()
    }
}
