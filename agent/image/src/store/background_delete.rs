//! Deletes in the background: taking a large tree apart can take longer than unpacking it.

use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::mpsc::{Receiver, RecvTimeoutError, Sender, channel};
use std::sync::{Arc, Weak};
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use shoal_files::remove_tree;

use super::Inner;
use super::layout::{Layout, names};
use crate::error::ImageError;

/// Between tries at what could not be deleted.
const AGAIN: Duration = Duration::from_secs(60);
/// Numbers that make names in the trash unique within a run.
static NEXT: AtomicU64 = AtomicU64::new(0);

/// Hands things to the thread that deletes. It ends when the last of these is gone.
#[derive(Debug, Clone)]
pub(crate) struct Janitor {
    trash: PathBuf,
    jobs: Sender<Job>,
    /// It is to collect, and has not begun to.
    collects: Arc<AtomicBool>,
}

#[derive(Debug)]
enum Job {
    Delete(PathBuf),
    Collect(Weak<Inner>),
    Tell(Sender<()>),
}

impl Janitor {
    /// Starts the thread and has it delete what an earlier run left in the trash.
    pub(crate) fn start(layout: &Layout) -> Result<Self, ImageError> {
        let trash = layout.trash();
        let ((jobs, queue), collects) = (channel(), Arc::<AtomicBool>::default());
        let is_asked = Arc::clone(&collects);
        std::thread::Builder::new()
            .name("image-janitor".to_owned())
            .spawn(move || work(&queue, &is_asked))
            .map_err(|error| ImageError::io("start a thread for", &trash, error))?;
        let janitor = Self { trash, jobs, collects };
        for name in names(&janitor.trash)? {
            janitor.send(Job::Delete(janitor.trash.join(name)));
        }
        Ok(janitor)
    }

    /// Takes a file or folder out of sight at once and deletes it soon. What isn't there is gone
    /// already.
    pub(crate) fn discard(&self, path: &Path) -> Result<(), ImageError> {
        let time = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default().as_nanos();
        let number = NEXT.fetch_add(1, Ordering::Relaxed);
        let place = self.trash.join(format!("{time:x}-{number:x}"));
        match std::fs::rename(path, &place) {
            Ok(()) => {
                self.send(Job::Delete(place));
                Ok(())
            }
            Err(error) if error.kind() == std::io::ErrorKind::NotFound => Ok(()),
            Err(error) => Err(ImageError::io("remove", path, error)),
        }
    }

    /// Has a store's unneeded content collected soon: once for all who ask before it begins, as a build does for each
    /// of its layers.
    pub(crate) fn collect(&self, store: Weak<Inner>) {
        if !self.collects.swap(true, Ordering::AcqRel) {
            self.send(Job::Collect(store));
        }
    }

    /// Waits until all is deleted that it was given before.
    pub(crate) fn finish(&self) {
        let (done, wait) = channel();
        self.send(Job::Tell(done));
        // Without its thread, nothing more is deleted.
        let _ = wait.recv();
    }

    fn send(&self, job: Job) {
        // Without its thread, the trash waits for the next run.
        let _ = self.jobs.send(job);
    }
}

fn work(queue: &Receiver<Job>, is_asked: &AtomicBool) {
    // Another container may write to a layer still, by a descriptor that it was sent.
    let mut left: Vec<PathBuf> = Vec::new();
    let mut again = Instant::now();
    loop {
        let job = match left.is_empty() {
            true => queue.recv().map_err(RecvTimeoutError::from),
            false => queue.recv_timeout(again.saturating_duration_since(Instant::now())),
        };
        if matches!(job, Err(RecvTimeoutError::Timeout) | Ok(Job::Tell(_))) {
            left.retain(|path| delete(path).is_err());
            again = Instant::now() + AGAIN;
        }
        let job = match job {
            Ok(job) => job,
            Err(RecvTimeoutError::Timeout) => continue,
            Err(RecvTimeoutError::Disconnected) => return,
        };
        match job {
            Job::Delete(path) => {
                if let Err(error) = delete(&path) {
                    tracing::warn!(path = %path.display(), %error, "can't delete from the trash yet");
                    left.push(path);
                }
            }
            Job::Collect(store) => {
                // From now on there may be more that is not needed.
                is_asked.swap(false, Ordering::AcqRel);
                if let Some(store) = store.upgrade() {
                    store.collect();
                }
            }
            Job::Tell(done) => drop(done.send(())),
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
    fn what_could_not_be_deleted_is_tried_again() {
        let dir = tempfile::tempdir().unwrap();
        let (jobs, queue) = channel();
        let janitor = Janitor { trash: dir.path().into(), jobs, collects: Arc::default() };
        std::thread::spawn(move || work(&queue, &AtomicBool::default()));
        let (folder, layer) = (dir.path().join("folder"), dir.path().join("folder/layer"));
        // It can't be reached while that is a file.
        fs::write(&folder, "").unwrap();
        janitor.send(Job::Delete(layer.clone()));
        janitor.finish();
        fs::remove_file(&folder).unwrap();
        fs::create_dir_all(&layer).unwrap();
        janitor.finish();
        assert!(!layer.exists());
    }
}
