//! Who has a container's writable layer mounted. An overlay takes it for its own: mounted a second time, or
//! changed from elsewhere, files are lost or can't be changed any more ("Changes to underlying
//! filesystems", overlayfs.rst).
//!
//! Whoever has it mounted, or has that mount in view, holds a shared lock of its folder for as long
//! (flock(2)). Who is to mount it makes sure by an exclusive one that nobody has. Locks are the folder's and
//! not its path's: they hold when the next attempt takes it over.

use std::io;
use std::path::Path;
use std::thread;
use std::time::{Duration, Instant};

use rustix::fs::{FlockOperation, flock};
use rustix::io::Errno;
use shoal_files::Folder;

use crate::init_config::Rootfs;

/// Between two looks at a layer that somebody has mounted.
const PAUSE: Duration = Duration::from_millis(5);

/// The layer is mounted until this is dropped, in this process and in those that it has forked.
#[derive(Debug)]
pub(crate) struct Mounted {
    _lock: Folder,
}

/// The folder that a container writes to.
pub(crate) fn of(rootfs: &Rootfs) -> &Path {
    let Rootfs::Overlay { upper, .. } = rootfs;
    upper
}

/// Before it is mounted: waits until nobody has it.
///
/// # Errors
/// [`io::ErrorKind::TimedOut`] when that takes too long.
pub(crate) fn claim(layer: &Path, patience: Duration) -> io::Result<Mounted> {
    let folder = Folder::at(layer)?;
    let deadline = Instant::now() + patience;
    // A lock that changes its kind is let go of for a moment: another may have come in between, and
    // then all begins anew.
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

/// For who is to see what another has mounted. Whether that is still there is to be asked afterwards.
pub(crate) fn share(layer: &Path) -> io::Result<Mounted> {
    let folder = Folder::at(layer)?;
    // Exclusive ones are held for no time.
    flock(&folder, FlockOperation::LockShared)?;
    Ok(Mounted { _lock: folder })
}

/// Whether nobody has it mounted.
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
    fn a_layer_is_mounted_once_and_again_when_nobody_has_it_in_view() {
        let layer = tempfile::tempdir().unwrap();
        let layer = layer.path();
        let claim_now = || claim(layer, Duration::ZERO);
        let mounted = claim_now().unwrap();
        let seen = share(layer).unwrap();
        let refused = claim_now().unwrap_err();
        assert_eq!(refused.kind(), io::ErrorKind::TimedOut);
        drop(mounted);
        assert!(!is_free(layer).unwrap() && claim_now().is_err(), "it is still in view");
        drop(seen);
        assert!(is_free(layer).unwrap());
        let holders = AtomicUsize::new(0);
        thread::scope(|scope| {
            for _ in 0..8 {
                scope.spawn(|| {
                    let mounted = claim(layer, Duration::from_secs(20)).unwrap();
                    assert_eq!(holders.fetch_add(1, Ordering::SeqCst), 0, "two at once");
                    thread::yield_now();
                    holders.fetch_sub(1, Ordering::SeqCst);
                    drop(mounted);
                });
            }
        });
    }
}
