//! The processes that have containers' files mounted or in view. A container's start waits for them, but not
//! for ever: whoever they work for may take an archive slowly, or not at all.

use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};
use std::thread;
use std::time::{Duration, Instant};

use crate::rootfs::upperdir_lock::{self, Mounted};
use crate::sys::Process;

/// How long a start waits for them.
const PATIENCE: Duration = Duration::from_secs(10);
const PAUSE: Duration = Duration::from_millis(5);

/// Device and inode: the next attempt has the same layer by another path.
type Layer = (u64, u64);

#[derive(Default)]
pub(crate) struct Copies(Mutex<Vec<(Layer, Weak<Copier>)>>);

/// A process, for as long as somebody waits for its end.
#[derive(Debug)]
pub(super) struct Copier {
    process: Process,
    /// Until the process has the files in view itself, and longer: nobody hears when that is.
    claim: Mutex<Option<Mounted>>,
}

impl Copies {
    /// Remembers a process, by its handle, for as long as what is returned is there.
    pub(super) fn add(
        &self,
        layer: &Path,
        process: Process,
        claim: Option<Mounted>,
    ) -> io::Result<Arc<Copier>> {
        let layer = identify(layer)?;
        let copier = Arc::new(Copier { process, claim: Mutex::new(claim) });
        let mut copies = locked(&self.0);
        copies.retain(|(_, copier)| copier.strong_count() > 0);
        copies.push((layer, Arc::downgrade(&copier)));
        Ok(copier)
    }

    /// Waits until nobody has the layer mounted; ends those that take too long.
    pub(crate) fn make_way(&self, layer: &Path) -> io::Result<()> {
        let deadline = Instant::now() + PATIENCE;
        while !upperdir_lock::is_free(layer)? {
            if Instant::now() >= deadline {
                return self.end(layer);
            }
            thread::sleep(PAUSE);
        }
        Ok(())
    }

    /// Tells those to end that have the layer.
    pub(crate) fn end(&self, layer: &Path) -> io::Result<()> {
        let layer = identify(layer)?;
        let copies = locked(&self.0);
        let of_layer = copies.iter().filter(|(of, _)| *of == layer);
        for copier in of_layer.filter_map(|(_, copier)| copier.upgrade()) {
            // One that has ended by itself is as good.
            let _ = copier.process.signal(libc::SIGTERM);
            *locked(&copier.claim) = None;
        }
        Ok(())
    }
}

fn locked<T>(what: &Mutex<T>) -> MutexGuard<'_, T> {
    what.lock().unwrap_or_else(PoisonError::into_inner)
}

fn identify(layer: &Path) -> io::Result<Layer> {
    let found = std::fs::metadata(layer)?;
    Ok((found.dev(), found.ino()))
}
