//! Frees the disk blocks of deleted files in the background.
//!
//! The call that drops the last reference to a deleted file waits for its writeback and, on some
//! filesystems, for a discard request. This module holds a reference during the deletion and closes
//! it on another thread. The name is gone immediately, and the kernel frees the blocks even if the
//! process is killed.

use std::os::fd::OwnedFd;
use std::path::{Path, PathBuf};
use std::sync::LazyLock;
use std::sync::mpsc::{SyncSender, sync_channel};
use std::{fs, thread};

use rustix::fs::{Mode, OFlags};

/// Maximum number of descriptors that wait to be closed. Beyond it, callers close their own.
const MAX_QUEUED: usize = 128;
/// Maximum number of a directory's entries that are freed in the background.
const MAX_ENTRIES: usize = 8;

static QUEUE: LazyLock<SyncSender<OwnedFd>> = LazyLock::new(|| {
    let (queue, files) = sync_channel(MAX_QUEUED);
    // Without the thread, sending fails and callers close their own descriptors.
    let _ = thread::Builder::new()
        .name("reclaim".to_owned())
        .spawn(move || files.into_iter().for_each(drop));
    queue
});

/// Runs `delete`, which removes or replaces the file at `path`, and frees the old file later.
pub fn file<T>(path: &Path, delete: impl FnOnce() -> T) -> T {
    holding([path.to_owned()].into_iter(), delete)
}

/// Runs `delete`, which removes the small directory at `path`, and frees it and its entries later.
pub fn dir<T>(path: &Path, delete: impl FnOnce() -> T) -> T {
    let entries = fs::read_dir(path).into_iter().flatten().take(MAX_ENTRIES).flatten();
    holding(entries.map(|entry| entry.path()).chain([path.to_owned()]), delete)
}

fn holding<T>(paths: impl Iterator<Item = PathBuf>, delete: impl FnOnce() -> T) -> T {
    let flags = OFlags::PATH | OFlags::NOFOLLOW | OFlags::CLOEXEC;
    let held: Vec<OwnedFd> =
        paths.filter_map(|path| rustix::fs::open(path, flags, Mode::empty()).ok()).collect();
    let result = delete();
    for file in held {
        // The error owns the descriptor and closes it.
        let _ = QUEUE.try_send(file);
    }
    result
}

#[cfg(test)]
mod tests {
    use std::time::{Duration, Instant};

    use super::*;

    #[test]
    fn name_is_reusable_at_once_and_no_descriptor_leaks() {
        let root = tempfile::tempdir().unwrap();
        let path = root.path().join("dir");
        for _ in 0..3 {
            fs::create_dir(&path).unwrap();
            for name in 0..2 * MAX_ENTRIES {
                fs::write(path.join(name.to_string()), "text").unwrap();
            }
            dir(&path, || fs::remove_dir_all(&path)).unwrap();
        }
        let is_held = |fd: fs::DirEntry| {
            fs::read_link(fd.path()).is_ok_and(|target| target.starts_with(root.path()))
        };
        let deadline = Instant::now() + Duration::from_secs(20);
        while fs::read_dir("/proc/self/fd").unwrap().flatten().any(is_held) {
            assert!(Instant::now() < deadline, "a deleted file is still open");
            thread::sleep(Duration::from_millis(1));
        }
    }
}
