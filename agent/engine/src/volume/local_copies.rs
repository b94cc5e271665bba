//! The local copies from which backups are uploaded.
//!
//! A copy is kept for the next backup, so that neither the capture nor restic reads unchanged files
//! again. This is only a cache: it gives way when the disk fills, and ends with the agent's process.

use std::collections::BTreeMap;
use std::fs::{self, DirBuilder};
use std::io;
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant, SystemTime};

use shoal_files::SafeDir;
use shoal_files::tree_sync::LocalSync;
use shoal_lock::Mutex;
use tokio_util::task::AbortOnDropHandle;

use super::Volumes;
use crate::directory_size::dir_size;

/// The parent of all copies, in the data directory.
const DIR: &str = "captures";
/// Copies are kept only while this share of the disk and of its inodes is free.
const MIN_FREE_PERCENT: u64 = 25;
const EVICTION_INTERVAL: Duration = Duration::from_secs(1);

/// A copy of a volume, which is deleted on drop.
pub(crate) struct LocalCopy {
    pub(crate) dir: PathBuf,
    pub(crate) sync: LocalSync,
}

impl Drop for LocalCopy {
    fn drop(&mut self) {
        let dir = std::mem::take(&mut self.dir);
        // Without a runtime, the agent is exiting.
        if tokio::runtime::Handle::try_current().is_ok() {
            shoal_spawn::blocking(move || remove(&dir));
        }
    }
}

struct Kept {
    copy: LocalCopy,
    _eviction: AbortOnDropHandle<()>,
}

/// The copies that no backup is using. Clones share their state.
#[derive(Clone)]
pub(crate) struct LocalCopies {
    dir: PathBuf,
    /// By the identity of the volume's current copy.
    kept: Arc<Mutex<BTreeMap<String, Kept>>>,
}

impl LocalCopies {
    /// Starts deleting the copies of an earlier agent.
    pub(crate) fn new(data_dir: &Path) -> Self {
        let dir = data_dir.join(DIR);
        let entries = fs::read_dir(&dir).into_iter().flatten().flatten();
        let leftovers: Vec<PathBuf> = entries.map(|entry| entry.path()).collect();
        if !leftovers.is_empty() {
            shoal_spawn::blocking(move || leftovers.iter().for_each(|dir| remove(dir)));
        }
        Self { dir, kept: Arc::default() }
    }

    /// Takes the kept copy of a volume, or creates an empty copy.
    pub(crate) fn take(&self, copy_id: &str) -> io::Result<LocalCopy> {
        if let Some(kept) = self.kept.lock().remove(copy_id) {
            return Ok(kept.copy);
        }
        // The copies can contain setuid files.
        DirBuilder::new().recursive(true).mode(0o700).create(&self.dir)?;
        // An earlier copy may still be being deleted.
        let now = SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default().as_nanos();
        let dir = self.dir.join(format!("{copy_id}.{now}"));
        fs::create_dir(&dir)?;
        Ok(LocalCopy { sync: LocalSync::new(SafeDir::from_path(&dir)?)?, dir })
    }

    /// Keeps a copy for `period`, while its volume is on this node and the disk has room.
    pub(crate) fn keep(&self, volumes: &Volumes, copy_id: &str, copy: LocalCopy, period: Duration) {
        let all = self.clone();
        let id = copy_id.to_owned();
        let records = volumes.records();
        let started = Instant::now();
        let evict = async move {
            while started.elapsed() < period
                && has_room(&all.dir)
                && records.borrow().values().any(|record| record.copy_id == id)
            {
                tokio::time::sleep(EVICTION_INTERVAL).await;
            }
            all.kept.lock().remove(&id);
        };
        // The lock keeps the task from running before the entry exists.
        let mut kept = self.kept.lock();
        let _eviction = AbortOnDropHandle::new(shoal_spawn::task(evict));
        kept.insert(copy_id.to_owned(), Kept { copy, _eviction });
    }

    /// Deletes a kept copy, if there is one, and returns its size in bytes. Blocks.
    pub(crate) fn evict_one(&self) -> Option<u64> {
        let (_, kept) = self.kept.lock().pop_first()?;
        let bytes = dir_size(&kept.copy.dir, || true);
        remove(&kept.copy.dir);
        Some(bytes)
    }

    /// Deletes all kept copies, and returns their size in bytes.
    pub(crate) async fn prune(&self) -> u64 {
        let all = self.clone();
        let evict = move || std::iter::from_fn(|| all.evict_one()).sum::<u64>();
        shoal_spawn::blocking(evict).await.unwrap_or_default()
    }

    /// Returns the size of all copies in bytes, including blocks that are shared through reflinks.
    pub(crate) async fn size(&self) -> u64 {
        let dir = self.dir.clone();
        shoal_spawn::blocking(move || dir_size(&dir, || true)).await.unwrap_or_default()
    }
}

fn has_room(dir: &Path) -> bool {
    rustix::fs::statvfs(dir).is_ok_and(|disk| {
        let usable = disk.f_blocks.saturating_sub(disk.f_bfree) + disk.f_bavail;
        disk.f_bavail >= usable / 100 * MIN_FREE_PERCENT
            && disk.f_favail >= disk.f_files / 100 * MIN_FREE_PERCENT
    })
}

fn remove(dir: &Path) {
    if let Err(error) = shoal_files::remove_tree(dir)
        && error.kind() != io::ErrorKind::NotFound
    {
        tracing::warn!(path = %dir.display(), %error, "cannot delete the local copy of a volume");
    }
}
