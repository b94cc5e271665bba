//! Reads a log from a saved position, for shipping to a collector.
//!
//! Unlike [`super::reader::LogReader`], this reader never delays rotation. It counts the lines
//! that it missed instead.

use std::io;
use std::path::{Path, PathBuf};
use std::time::SystemTime;

use serde::{Deserialize, Serialize};

use super::reader::LogEntry;
use super::record::parse;
use super::rotated_files::{self, LogFile, Next};

/// A position in a log that stays valid across rotations. The default is the start of the log.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct LogCursor {
    /// The time and line number of the file's first entry. Names and inodes are reused.
    file: Option<(SystemTime, u64)>,
    /// The offset in the file in bytes.
    offset: u64,
    /// The number of lines that the container's run had written at this position.
    line: u64,
    /// The number of entries that were read before this position.
    pub read: u64,
    /// The number of lines before this position that were deleted unread. It is a lower bound if
    /// the container restarted during a gap.
    pub missed: u64,
}

/// Follows a log from a [`LogCursor`].
pub struct CursorReader {
    path: PathBuf,
    cursor: LogCursor,
    current: Option<LogFile>,
    /// The file to switch to once the current, already rotated file is exhausted.
    next: Option<Next>,
    /// Whether files may be missing before the next entry.
    is_after_gap: bool,
}

/// Returns the number of lines before `entry` in its run, if the entry records it.
fn line_number(entry: &LogEntry) -> Option<u64> {
    entry.after.map(|[[stdout, _], [stderr, _]]| stdout + stderr)
}

fn file_identity(first: &LogEntry) -> (SystemTime, u64) {
    (first.time, line_number(first).unwrap_or(0))
}

fn read_entry(file: &mut LogFile) -> io::Result<Option<LogEntry>> {
    while let Some(line) = file.line()? {
        if let Some(entry) = parse(&line) {
            return Ok(Some(entry));
        }
    }
    Ok(None)
}

impl CursorReader {
    /// Creates a reader that starts at `cursor`, or at the oldest entry if that position has been
    /// deleted. Opens no file yet.
    #[must_use]
    pub fn new(path: &Path, cursor: LogCursor) -> Self {
        Self { path: path.to_owned(), cursor, current: None, next: None, is_after_gap: false }
    }

    /// Returns the position after the last entry that was read.
    #[must_use]
    pub fn cursor(&self) -> LogCursor {
        self.cursor
    }

    /// Returns whether there is certainly nothing to read, at the cost of one stat(2).
    #[must_use]
    pub fn is_at_end(&self) -> bool {
        let end = rotated_files::end(&self.path).ok().flatten();
        self.current.as_ref().zip(end).is_some_and(|(file, end)| file.is_at(end))
    }

    /// Returns the next entry, or `None` if no more are available yet.
    ///
    /// # Errors
    ///
    /// Fails if the log cannot be read.
    pub fn next_ready(&mut self) -> io::Result<Option<LogEntry>> {
        if self.current.is_none() {
            self.open()?;
        }
        while let Some(file) = &mut self.current {
            let is_first = file.offset() == 0;
            if let Some(entry) = read_entry(file)? {
                self.cursor.offset = file.offset();
                self.count(&entry, is_first);
                return Ok(Some(entry));
            }
            if let Some(next) = self.next.take() {
                *file = next.file;
                self.is_after_gap = next.missed;
                continue;
            }
            // Do not switch yet: the current file may have gained lines before it was rotated.
            let Some(next) = file.next(&self.path)? else { break };
            next.file.allow_deletion()?;
            self.next = Some(next);
        }
        Ok(None)
    }

    fn open(&mut self) -> io::Result<()> {
        let saved = self.find_saved_file()?;
        self.is_after_gap = saved.is_none();
        self.current = match saved {
            None => LogFile::oldest(&self.path)?,
            saved => saved,
        };
        self.current.as_ref().map_or(Ok(()), LogFile::allow_deletion)
    }

    fn find_saved_file(&self) -> io::Result<Option<LogFile>> {
        let Some(identity) = self.cursor.file else { return Ok(None) };
        let mut candidate = LogFile::oldest(&self.path)?;
        while let Some(mut file) = candidate {
            if read_entry(&mut file)?.is_some_and(|first| file_identity(&first) == identity) {
                file.seek(self.cursor.offset)?;
                return Ok(Some(file));
            }
            candidate = file.next(&self.path)?.map(|next| next.file);
        }
        Ok(None)
    }

    fn count(&mut self, entry: &LogEntry, is_first: bool) {
        let is_after_gap = std::mem::take(&mut self.is_after_gap);
        let cursor = &mut self.cursor;
        if is_first {
            cursor.file = Some(file_identity(entry));
        }
        if let Some(line) = line_number(entry) {
            // A lower number means that a new run has started.
            let missed_of_new_run = if is_after_gap { line } else { 0 };
            cursor.missed += line.checked_sub(cursor.line).unwrap_or(missed_of_new_run);
            cursor.line = line;
        }
        cursor.line += u64::from(!entry.unfinished);
        cursor.read += 1;
    }
}

#[cfg(test)]
mod tests {
    use std::ops::Range;

    use super::super::time;
    use super::super::writer::{Stream, Writer};
    use super::*;

    fn write(writer: &mut Writer, lines: Range<u64>) {
        let now = time::format(SystemTime::now());
        lines.for_each(|line| writer.append(Stream::Stdout, format!("{line}\n").as_bytes(), &now));
    }

    fn read(reader: &mut CursorReader) -> Vec<u64> {
        let entries = std::iter::from_fn(|| reader.next_ready().unwrap());
        entries.map(|entry| String::from_utf8(entry.line).unwrap().parse().unwrap()).collect()
    }

    #[test]
    fn resumes_across_rotations_and_runs_and_counts_deleted_lines() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("log");
        write(&mut Writer::open(&path, 1000, 3).unwrap(), 0..5);
        let mut writer = Writer::open(&path, 1000, 3).unwrap();
        let mut reader = CursorReader::new(&path, LogCursor::default());
        for start in (5..200).step_by(15) {
            read(&mut reader);
            write(&mut writer, start..start + 15);
            reader = CursorReader::new(&path, reader.cursor());
            assert_eq!(read(&mut reader), Vec::from_iter(start..start + 15));
        }
        assert!(reader.is_at_end() && reader.cursor().missed == 0);

        let reopened = CursorReader::new(&path, reader.cursor());
        write(&mut writer, 200..2000);
        assert!(!writer.is_blocked() && !path.with_extension("3").exists());
        for mut reader in [reader, reopened] {
            assert_eq!(read(&mut reader).last(), Some(&1999));
            assert_eq!(reader.cursor().read + reader.cursor().missed, 2000);
        }
    }
}
