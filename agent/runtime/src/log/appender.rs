//! Writes a log that has no container, in the format that the readers of container logs expect.

use std::io;
use std::path::Path;
use std::time::SystemTime;

use super::time;
use super::writer::{Stream, Writer};

/// The writer of a rotated log. It keeps no extra files for slow readers, who delay a rotation by at
/// most ten seconds.
pub struct LogAppender(Writer);

impl LogAppender {
    /// Opens or creates a log of `max_files` files with `max_size` bytes each.
    ///
    /// # Errors
    ///
    /// Fails if the file cannot be opened.
    pub fn open(path: &Path, max_size: u64, max_files: u32) -> io::Result<Self> {
        Ok(Self(Writer::open(path, max_size, max_files)?.without_backlog()))
    }

    /// Appends `line` and a newline. On a full disk, the line is counted, and the count is logged
    /// before the next line that fits.
    pub fn append(&mut self, line: &[u8], written_at: SystemTime) {
        self.0.append(Stream::Stdout, &[line, b"\n"].concat(), &time::format(written_at));
    }
}
