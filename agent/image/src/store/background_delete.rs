//! Deletes files in the background. Removing a large tree can take longer than unpacking it.

use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::mpsc::{Receiver, RecvTimeoutError, Sender, channel};
use std::sync::{Arc, Weak};
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use shoal_files::remove_tree;

use super::Inner;
use super::layout::{Layout, names};
use crate::error::ImageError;

/// Interval between retries of failed deletions.
const RETRY_INTERVAL: Duration = Duration::from_secs(60);
/// A counter that makes trash names unique within a run.
static NEXT: AtomicU64 = AtomicU64::new(0);

/// A handle to the background deletion thread, which exits when the last handle is dropped.
#[derive(Debug, Clone)]
pub(crate) struct BackgroundDeleter {
    trash: PathBuf,
    jobs: Sender<Job>,
    /// Whether a garbage collection is queued and has not started.
    gc_queued: Arc<AtomicBool>,
}

#[derive(Debug)]
enum Job {
    Delete(PathBuf),
    Collect(Weak<Inner>),
    Notify(Sender<()>),
}

impl BackgroundDeleter {
    /// Starts the thread and queues the trash left by a previous run.
    pub(crate) fn start(layout: &Layout) -> Result<Self, ImageError> {
        let trash = layout.trash();
        let (jobs, queue) = channel();
        let gc_queued = Arc::<AtomicBool>::default();
        let gc_requested = Arc::clone(&gc_queued);
        std::thread::Builder::new()
            .name("image-deleter".to_owned())
            .spawn(move || work(&queue, &gc_requested))
            .map_err(|error| ImageError::io("start a thread for", &trash, error))?;
        let deleter = Self { trash, jobs, gc_queued };
        for name in names(&deleter.trash)? {
            deleter.send(Job::Delete(deleter.trash.join(name)));
        }
        Ok(deleter)
    }

    /// Moves a file or directory to the trash for background deletion. Succeeds if it does not
    /// exist.
    pub(crate) fn discard(&self, path: &Path) -> Result<(), ImageError> {
        let time = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default().as_nanos();
        let number = NEXT.fetch_add(1, Ordering::Relaxed);
        let target = self.trash.join(format!("{time:x}-{number:x}"));
        match std::fs::rename(path, &target) {
            Ok(()) => {
                self.send(Job::Delete(target));
                Ok(())
            }
            Err(error) if error.kind() == std::io::ErrorKind::NotFound => Ok(()),
            // The trash directory cannot grow on a full disk.
            Err(error) if error.kind() == std::io::ErrorKind::StorageFull => {
                delete(path).map_err(|error| ImageError::io("remove", path, error))
            }
            Err(error) => Err(ImageError::io("remove", path, error)),
        }
    }

    /// Schedules a garbage collection. Requests are coalesced until it starts, because a build
    /// makes one per layer.
    pub(crate) fn collect(&self, store: Weak<Inner>) {
        if !self.gc_queued.swap(true, Ordering::AcqRel) {
            self.send(Job::Collect(store));
        }
    }

    /// Waits until all queued deletions have been processed.
    pub(crate) fn finish(&self) {
        let (done, wait) = channel();
        self.send(Job::Notify(done));
        // If the thread has exited, there is nothing to wait for.
        let _ = wait.recv();
    }

    fn send(&self, job: Job) {
        // If the thread has exited, the next run empties the trash.
        let _ = self.jobs.send(job);
    }
}

fn work(queue: &Receiver<Job>, gc_requested: &AtomicBool) {
    // Deletions are retried, because another container may still write to a layer through a passed
    // descriptor.
    let mut failed: Vec<PathBuf> = Vec::new();
    let mut next_retry = Instant::now();

    loop {
        let job = match failed.is_empty() {
            true => queue.recv().map_err(RecvTimeoutError::from),
            false => queue.recv_timeout(next_retry.saturating_duration_since(Instant::now())),
        };
        // Also retry before a notification, because its receiver waits for the disk space.
        if matches!(job, Err(RecvTimeoutError::Timeout) | Ok(Job::Notify(_))) {
            failed.retain(|path| delete(path).is_err());
            next_retry = Instant::now() + RETRY_INTERVAL;
        }

        let job = match job {
            Ok(job) => job,
            Err(RecvTimeoutError::Timeout) => continue,
            Err(RecvTimeoutError::Disconnected) => return,
        };
        match job {
            Job::Delete(path) => {
                if let Err(error) = delete(&path) {
                    tracing::warn!(path = %path.display(), %error, "cannot delete from the trash; will retry");
                    failed.push(path);
                }
            }
            Job::Collect(store) => {
                // Clear the flag first so that later requests schedule another collection.
                gc_requested.swap(false, Ordering::AcqRel);
                if let Some(store) = store.upgrade() {
                    store.collect_garbage();
                }
            }
            Job::Notify(done) => drop(done.send(())),
        }
    }
}

fn delete(path: &Path) -> std::io::Result<()> {
    match path.symlink_metadata() {
        Ok(metadata) if metadata.is_dir() => remove_tree(path),
        Ok(_) => std::fs::remove_file(path),
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => Ok(()),
        Err(error) => Err(error),
    }
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    #[test]
    fn retries_failed_deletions() {
        let dir = tempfile::tempdir().unwrap();
        let (jobs, queue) = channel();
        let deleter =
            BackgroundDeleter { trash: dir.path().into(), jobs, gc_queued: Arc::default() };
        std::thread::spawn(move || work(&queue, &AtomicBool::default()));
        let (directory, layer) = (dir.path().join("directory"), dir.path().join("directory/layer"));
        // Deletion fails while the parent is a regular file.
        fs::write(&directory, "").unwrap();
        deleter.send(Job::Delete(layer.clone()));
        deleter.finish();
        fs::remove_file(&directory).unwrap();
        fs::create_dir_all(&layer).unwrap();
        deleter.finish();
        assert!(!layer.exists());
    }
}
