//! Container logs: JSON lines as Docker's `json-file` driver writes them, in files that rotate.

pub(crate) mod lines;
pub(crate) mod reader;
mod rotated_files;
pub(crate) mod sink;
pub(crate) mod time;
pub(crate) mod writer;

use std::fs::File;
use std::path::{Path, PathBuf};

/// The rotated file of that age; 0 is the one being written.
fn rotated(path: &Path, age: u32) -> PathBuf {
    if age == 0 {
        return path.to_owned();
    }
    let mut name = path.as_os_str().to_owned();
    name.push(format!(".{age}"));
    name.into()
}

/// There while the newest lines are lost to a full disk, and the log itself has no room to say so.
fn loss_mark(path: &Path) -> PathBuf {
    path.with_extension("lost")
}

/// Whether somebody reads the log of a container that has ended. What he has not come to yet is lost to him when
/// it is deleted.
#[must_use]
pub fn is_log_read(path: &Path) -> bool {
    let files = (0..).map_while(|age| File::open(rotated(path, age)).ok());
    files.into_iter().any(|file| file.try_lock().is_err())
}

#[cfg(test)]
mod tests;
