//! Flushes a copy to disk while it is being written, so that the final sync is short.

use std::sync::mpsc::{self, RecvTimeoutError};
use std::time::Duration;
use std::{io, panic, thread};

use rustix::fs::syncfs;

use crate::SafeDir;

const SYNC_INTERVAL: Duration = Duration::from_millis(200);

/// Runs `write` and returns once everything that it wrote under `root` is on disk.
pub(super) fn with_writeback(
    root: &SafeDir,
    write: impl FnOnce() -> io::Result<()>,
) -> io::Result<()> {
    thread::scope(|scope| {
        let (running, finished) = mpsc::channel::<()>();
        let flusher = thread::Builder::new().spawn_scoped(scope, move || -> io::Result<()> {
            while finished.recv_timeout(SYNC_INTERVAL) == Err(RecvTimeoutError::Timeout) {
                syncfs(root)?;
            }
            Ok(())
        })?;
        write()?;
        drop(running);
        syncfs(root)?;
        // The kernel reports a writeback error to only one of the calls.
        flusher.join().unwrap_or_else(|panic| panic::resume_unwind(panic))
    })
}
