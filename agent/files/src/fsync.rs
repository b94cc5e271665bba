//! What is to outlast a power cut.

use std::fs::File;
use std::io;
use std::os::fd::AsFd;
use std::path::Path;

use rustix::io::Errno;

/// Waits until the disk has a file's contents, or a folder's names and links (fsync(2)). Fine where its file system has no
/// such call, as some of the network's for folders.
///
/// # Errors
/// The disk can't be written.
pub fn sync(open: impl AsFd) -> io::Result<()> {
    match rustix::fs::fsync(open) {
        Err(Errno::INVAL | Errno::OPNOTSUPP) => Ok(()),
        synced => Ok(synced?),
    }
}

/// The same for a path that nobody but the agent changes, and for its name in the folder above. Fine when it has gone: it
/// stays gone then.
///
/// # Errors
/// The disk can't be written.
pub fn sync_entry(path: &Path) -> io::Result<()> {
    path.ancestors().take(2).try_for_each(|path| match File::open(path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        open => sync(open?),
    })
}
