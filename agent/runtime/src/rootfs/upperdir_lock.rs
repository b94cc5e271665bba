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
use shoal_files::SafeDir;

use crate::init_config::Rootfs;

/// Interval for polling a locked layer.
const POLL_INTERVAL: Duration = Duration::from_millis(5);

/// A guard that marks the layer as mounted until this process and its forked children have dropped
/// it.
#[derive(Debug)]
pub(crate) struct UpperdirLock {
    _lock: SafeDir,
}

/// Returns the container's upper directory.
pub(crate) fn upper_dir(rootfs: &Rootfs) -> &Path {
    let Rootfs::Overlay { upper, .. } = rootfs;
    upper
}

/// Waits until the layer is unused and then locks it for mounting.
///
/// # Errors
///
/// Returns [`io::ErrorKind::TimedOut`] if it is still in use after `timeout`.
pub(crate) fn claim(layer: &Path, timeout: Duration) -> io::Result<UpperdirLock> {
    let dir = SafeDir::from_path(layer)?;
    let deadline = Instant::now() + timeout;
    // Downgrading a flock is not atomic, so retry if another process gets in between.
    while !try_lock(&dir, FlockOperation::NonBlockingLockExclusive)?
        || !try_lock(&dir, FlockOperation::NonBlockingLockShared)?
    {
        if Instant::now() >= deadline {
            return Err(io::ErrorKind::TimedOut.into());
        }
        thread::sleep(POLL_INTERVAL);
    }
    Ok(UpperdirLock { _lock: dir })
}

/// Takes a shared lock in order to use an existing mount. The caller must then check that the mount
/// still exists.
pub(crate) fn share(layer: &Path) -> io::Result<UpperdirLock> {
    let dir = SafeDir::from_path(layer)?;
    // Blocking is fine, because exclusive locks are held only briefly.
    flock(&dir, FlockOperation::LockShared)?;
    Ok(UpperdirLock { _lock: dir })
}

/// Returns whether the layer is not mounted.
pub(crate) fn is_free(layer: &Path) -> io::Result<bool> {
    try_lock(&SafeDir::from_path(layer)?, FlockOperation::NonBlockingLockExclusive)
}

fn try_lock(dir: &SafeDir, how: FlockOperation) -> io::Result<bool> {
    match flock(dir, how) {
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
        let shared = share(layer).unwrap();
        let refused = claim_now().unwrap_err();
        assert_eq!(refused.kind(), io::ErrorKind::TimedOut);
        drop(mounted);
        assert!(!is_free(layer).unwrap() && claim_now().is_err(), "the shared lock is still held");
        drop(shared);
        assert!(is_free(layer).unwrap());
        let holders = AtomicUsize::new(0);
        thread::scope(|scope| {
            for _ in 0..8 {
                scope.spawn(|| {
                    let mounted = claim(layer, Duration::from_secs(20)).unwrap();
                    assert_eq!(
                        holders.fetch_add(1, Ordering::SeqCst),
                        0,
                        "two threads hold the claim"
                    );
                    thread::yield_now();
                    holders.fetch_sub(1, Ordering::SeqCst);
                    drop(mounted);
                });
            }
        });
    }
}
