//! Tracks the helper processes that access container filesystems. Starting a container waits for
//! them, but with a timeout, because a client may stall a copy indefinitely.

use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::sync::{Arc, Weak};
use std::thread;
use std::time::{Duration, Instant};

use shoal_lock::Mutex;

use crate::rootfs::upperdir_lock::{self, UpperdirLock};
use crate::sys::Process;

/// How long a container start waits for active copies.
const WAIT_TIMEOUT: Duration = Duration::from_secs(10);
const POLL_INTERVAL: Duration = Duration::from_millis(5);

/// A layer's device and inode. The next task attempt may use the same layer under another path.
type Layer = (u64, u64);

#[derive(Default)]
pub(crate) struct ActiveCopies(Mutex<Vec<(Layer, Weak<Copier>)>>);

/// A helper process, tracked for as long as its owner holds it.
#[derive(Debug)]
pub(super) struct Copier {
    process: Process,
    /// The mount claim. It is held for the whole copy, because the helper does not report when it
    /// has mounted the files.
    claim: Mutex<Option<UpperdirLock>>,
}

impl ActiveCopies {
    /// Tracks a helper process until the returned handle is dropped.
    pub(super) fn add(
        &self,
        layer: &Path,
        process: Process,
        claim: Option<UpperdirLock>,
    ) -> io::Result<Arc<Copier>> {
        let layer = identify(layer)?;
        let copier = Arc::new(Copier { process, claim: Mutex::new(claim) });
        let mut copies = self.0.lock();
        copies.retain(|(_, copier)| copier.strong_count() > 0);
        copies.push((layer, Arc::downgrade(&copier)));
        Ok(copier)
    }

    /// Waits until the layer is no longer mounted, and terminates its helpers on timeout.
    pub(crate) fn wait_until_free(&self, layer: &Path) -> io::Result<()> {
        let deadline = Instant::now() + WAIT_TIMEOUT;
        while !upperdir_lock::is_free(layer)? {
            if Instant::now() >= deadline {
                return self.terminate(layer);
            }
            thread::sleep(POLL_INTERVAL);
        }
        Ok(())
    }

    /// Sends SIGTERM to the helpers that use the layer.
    pub(crate) fn terminate(&self, layer: &Path) -> io::Result<()> {
        let layer = identify(layer)?;
        let copies = self.0.lock();
        let of_layer = copies.iter().filter(|(of, _)| *of == layer);
        for copier in of_layer.filter_map(|(_, copier)| copier.upgrade()) {
            // The process may already have exited.
            let _ = copier.process.signal(libc::SIGTERM);
            *copier.claim.lock() = None;
        }
        Ok(())
    }
}

fn identify(layer: &Path) -> io::Result<Layer> {
    let found = std::fs::metadata(layer)?;
    Ok((found.dev(), found.ino()))
}
