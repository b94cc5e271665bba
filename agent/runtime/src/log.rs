//! Container logs: rotating files of JSON lines in the format of Docker's `json-file` driver.

pub(crate) mod appender;
mod blocks;
pub(crate) mod cursor;
pub(crate) mod lines;
pub(crate) mod query;
pub(crate) mod reader;
mod record;
mod rotated_files;
pub(crate) mod sink;
mod tail;
pub(crate) mod time;
pub(crate) mod writer;

use std::fs::File;
use std::path::{Path, PathBuf};

/// Returns the path of the log file with rotation number `age`. The active file is 0.
fn rotated(path: &Path, age: u32) -> PathBuf {
    if age == 0 {
        return path.to_owned();
    }
    let mut name = path.as_os_str().to_owned();
    name.push(format!(".{age}"));
    name.into()
}

/// Returns the path of the marker that exists while lines are being dropped and the disk is too
/// full to record that in the log.
fn loss_mark(path: &Path) -> PathBuf {
    path.with_extension("lost")
}

/// Returns whether a reader has the log open. Deleting it now would lose the lines that have not
/// been read.
#[must_use]
pub fn is_log_read(path: &Path) -> bool {
    let count = (0..).take_while(|age| rotated(path, *age).exists()).count() as u32;
    // Go in the readers' direction. Otherwise a reader could move to a file that was just checked.
    let mut files = (0..count).rev().filter_map(|age| File::open(rotated(path, age)).ok());
    files.any(|file| file.try_lock().is_err())
}

#[cfg(test)]
mod property_tests;
#[cfg(test)]
mod tests;
