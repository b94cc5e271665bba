//! Reads the small text files of procfs and cgroupfs.

use std::fs::File;
use std::io::Read;
use std::path::Path;

/// Initial buffer size in bytes, which fits most of these files.
const BUFFER_SIZE: usize = 4096;

/// Returns the text of a file, or an empty string on error. Invalid UTF-8 is replaced.
///
/// These files report no size, so [`std::fs::read`] would start with 32 bytes and need up to three
/// times as many system calls.
#[must_use]
pub fn read_lossy(path: impl AsRef<Path>) -> String {
    let mut bytes = Vec::with_capacity(BUFFER_SIZE);
    // `take` bypasses the size query of `File::read_to_end`.
    match File::open(path).and_then(|file| file.take(u64::MAX).read_to_end(&mut bytes)) {
        Ok(_) => String::from_utf8_lossy(&bytes).into_owned(),
        Err(_) => String::new(),
    }
}
