//! Opens and rotates the access log for the proxy, which cannot open files.

use std::fs::{self, File, OpenOptions};
use std::io;
use std::os::unix::fs::OpenOptionsExt;
use std::path::Path;

/// Size at which the log replaces the previous one.
const MAX_BYTES: u64 = 50 << 20;

/// Returns the file to write to, unless the proxy can keep the file that it has.
pub(super) fn reopen(path: &Path, is_open: bool) -> io::Result<Option<File>> {
    match fs::metadata(path) {
        Ok(file) if file.len() >= MAX_BYTES => fs::rename(path, path.with_extension("log.1"))?,
        Ok(_) if is_open => return Ok(None),
        _ => {}
    }
    OpenOptions::new().append(true).create(true).mode(0o600).open(path).map(Some)
}
