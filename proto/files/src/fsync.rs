//! Helpers that make changes survive a power failure.

use std::fs::File;
use std::io;
use std::os::fd::AsFd;
use std::path::Path;

use rustix::io::Errno;

/// Flushes a file or directory to disk with fsync(2). Succeeds if the filesystem does not support
/// it, as with directories on some network filesystems.
///
/// # Errors
///
/// Returns an error if the data cannot be written.
pub fn sync(open: impl AsFd) -> io::Result<()> {
    match rustix::fs::fsync(open) {
        Err(Errno::INVAL | Errno::OPNOTSUPP) => Ok(()),
        synced => Ok(synced?),
    }
}

/// Flushes `path` and its parent directory to disk. If `path` was removed, this makes the removal
/// durable. Only use it on paths that the agent alone can modify.
///
/// # Errors
///
/// Returns an error if either cannot be opened or flushed.
pub fn sync_entry(path: &Path) -> io::Result<()> {
    path.ancestors().take(2).try_for_each(|path| match File::open(path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        open => sync(open?),
    })
}
