//! Splits container output into lines, and writes them to the log file.

use std::io;
use std::path::Path;
use std::time::SystemTime;

use super::lines::Lines;
use super::time;
use super::writer::{Stream, Writer};

/// The destination of a container's output.
pub(crate) struct Sink {
    /// The file that `logs` reads, or `None` with the `none` driver.
    file: Option<Writer>,
    /// The line splitters for stdout and stderr.
    lines: [Lines; 2],
}

impl Sink {
    /// Opens the sink. If the path `file` is empty, output is discarded.
    pub(crate) fn open(file: &Path, max_size: u64, max_files: u32) -> io::Result<Self> {
        let writer = match file.as_os_str().is_empty() {
            true => None,
            false => Some(Writer::open(file, max_size, max_files)?),
        };
        Ok(Self { file: writer, lines: Default::default() })
    }

    pub(crate) fn write(&mut self, stream: Stream, bytes: &[u8]) {
        self.lines[stream as usize].add(bytes, line_writer(&mut self.file, stream));
    }

    /// Writes the unterminated last line of a stream.
    pub(crate) fn flush_partial(&mut self, stream: Stream) {
        self.lines[stream as usize].flush(line_writer(&mut self.file, stream));
    }

    /// Returns whether the caller should stop reading output. See [`Writer::is_blocked`].
    pub(crate) fn is_blocked(&self) -> bool {
        self.file.as_ref().is_some_and(Writer::is_blocked)
    }

    pub(crate) fn try_unblock(&mut self) {
        if let Some(file) = &mut self.file {
            file.try_unblock();
        }
    }
}

fn line_writer(file: &mut Option<Writer>, stream: Stream) -> impl FnMut(&[u8]) + '_ {
    let now = time::format(SystemTime::now());
    move |line| {
        if let Some(file) = file {
            file.append(stream, line, &now);
        }
    }
}
