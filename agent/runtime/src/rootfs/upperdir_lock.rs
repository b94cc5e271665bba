//! Prevents a container's writable layer from being mounted twice, which can lose or corrupt files
//! (overlayfs.rst, "Changes to underlying filesystems").
//!
//! Every user of the mount holds a shared flock(2) on the upper directory. Before mounting, a
//! process takes an exclusive lock to verify that there are no users. Locks follow the inode, so
//! they survive the rename when the next task attempt reuses the layer.

use std::io;
use std::path::Path;
use std::thread;
use std::time::{Duration, Instant};

use rustix::fs::{FlockOperation, flock};
use rustix::io::Errno;
use shoal_files::Folder;

use crate::init_config::Rootfs;

/// Interval for polling a locked layer.
const PAUSE: Duration = Duration::from_millis(5);

/// A guard that marks the layer as mounted until this process and its forked children have dropped
/// it.
#[derive(Debug)]
pub(crate) struct Mounted {
    _lock: Folder,
}

/// Returns the container's upper directory.
pub(crate) fn of(rootfs: &Rootfs) -> &Path {
    let Rootfs::Overlay { upper, .. } = rootfs;
    upper
}

/// Waits until the layer is unused and then locks it for mounting.
///
/// # Errors
///
/// Returns [`io::ErrorKind::TimedOut`] if it is still in use after `patience`.
pub(crate) fn claim(layer: &Path, patience: Duration) -> io::Result<Mounted> {
    let folder = Folder::at(layer)?;
    let deadline = Instant::now() + patience;
    // Downgrading a flock is not atomic, so retry if another process gets in between.
    while !take(&folder, FlockOperation::NonBlockingLockExclusive)?
        || !take(&folder, FlockOperation::NonBlockingLockShared)?
    {
        if Instant::now() >= deadline {
            return Err(io::ErrorKind::TimedOut.into());
        }
        thread::sleep(PAUSE);
    }
    Ok(Mounted { _lock: folder })
}

/// Takes a shared lock in order to use an existing mount. The caller must then check that the mount
/// still exists.
pub(crate) fn share(layer: &Path) -> io::Result<Mounted> {
    let folder = Folder::at(layer)?;
    // Blocking is fine, because exclusive locks are held only briefly.
    flock(&folder, FlockOperation::LockShared)?;
    Ok(Mounted { _lock: folder })
}

/// Returns whether the layer is not mounted.
pub(crate) fn is_free(layer: &Path) -> io::Result<bool> {
    take(&Folder::at(layer)?, FlockOperation::NonBlockingLockExclusive)
}

fn take(folder: &Folder, how: FlockOperation) -> io::Result<bool> {
    match flock(folder, how) {
        Ok(()) => Ok(true),
        Err(Errno::WOULDBLOCK) => Ok(false),
        Err(error) => Err(error.into()),
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicUsize, Ordering};

    use super::*;

    #[test]
    fn layer_can_be_claimed_only_when_unused() {
        let layer = tempfile::tempdir().unwrap();
        let layer = layer.path();
        let claim_now = || claim(layer, Duration::ZERO);
        let mounted = claim_now().unwrap();
        let seen = share(layer).unwrap();
        let refused = claim_now().unwrap_err();
        assert_eq!(refused.kind(), io::ErrorKind::TimedOut);
        drop(mounted);
        assert!(!is_free(layer).unwrap() && claim_now().is_err(), "the shared lock is still held");
        drop(seen);
        assert!(is_free(layer).unwrap());
        let holders = AtomicUsize::new(0);
        thread::scope(|scope| {
            for _ in 0..8 {
                scope.spawn(|| {
                    let mounted = claim(layer, Duration::from_secs(20)).unwrap();
                    assert_eq!(holders.fetch_add(1, Ordering::SeqCst), 0, "two threads hold the claim");
                    thread::yield_now();
                    holders.fetch_sub(1, Ordering::SeqCst);
                    drop(mounted);
                });
            }
        });
    }
}
