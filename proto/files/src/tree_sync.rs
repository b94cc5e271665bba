//! Incremental copy of a directory tree over a byte stream, for moving volumes between nodes.
//!
//! In each pass, [`send`] compares the tree with the index that [`receive`] wrote in the previous
//! pass and emits the differences. The tree and the index are both in path order, so neither is
//! held in memory, and the sender writes nothing to its own disk. A pass over a tree that is not
//! being modified leaves an exact copy, whatever happened during earlier passes.
//!
//! Neither side trusts the other. The sender opens only the files that it finds by walking the
//! tree, and the receiver never follows a symlink.
//!
//! [`LocalSync`] applies the same differences to a copy on the same host, for backups and clones.

mod devices;
mod diff;
mod extract;
mod local;
mod patch;
mod receiver;
mod sender;
mod stamp;
mod wire;
mod writeback;
mod writer;

use std::io;
use std::os::unix::ffi::OsStrExt;
use std::path::Path;

pub use devices::neutralize_devices;
pub use extract::extract;
pub use local::{LocalSync, Survey};
pub use receiver::receive;
pub use sender::send;
pub use stamp::Pass;

use crate::truncate_text::excerpt_bytes;

/// Returns a function that adds an untrusted path to an error.
fn at(path: &Path) -> impl FnOnce(io::Error) -> io::Error {
    move |error| {
        let path = excerpt_bytes(path.as_os_str().as_bytes());
        io::Error::new(error.kind(), format!("{path:?}: {error}"))
    }
}

fn invalid(message: &'static str) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, message)
}

#[cfg(test)]
mod tests;
