//! Reads container logs in the agent and follows them across rotations.
//!
//! No call reads much of a log. The caller can thus share its threads fairly between readers, and
//! abandon a reader at any time.

use std::collections::VecDeque;
use std::io;
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime};

use serde::Deserialize;

use super::rotated_files::{self, LogFile, Next, Position};
use super::time;

/// The placeholder for lines that were deleted before they were read.
const MISSED: &[u8] = b"(lines are missing here: the log was rotated before they could be read)";
/// Number of bytes after which a step ends without an entry.
const MAX_STEP_BYTES: usize = 256 << 10;

/// One line of a log.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LogEntry {
    /// The time at which the container wrote the line.
    pub time: SystemTime,
    /// Whether the line was written to standard error.
    pub stderr: bool,
    /// The line without its trailing newline.
    pub line: Vec<u8>,
    /// Whether the line had no newline, because the stream ended or the line continues in the next
    /// entry.
    pub unfinished: bool,
    /// The position in this run's stdout and stderr before the entry, each as
    /// `[complete lines, bytes of the next line]`. Set only where it cannot be counted: after a
    /// rotation, a restart or a full disk.
    pub after: Option<[[u64; 2]; 2]>,
}

/// Filters for reading a log.
#[derive(Debug, Clone, Default)]
pub struct LogQuery {
    /// The number of lines to return from the end, or `None` for all lines.
    pub tail: Option<usize>,
    /// Skip entries before this time.
    pub since: Option<SystemTime>,
    /// Skip entries after this time.
    pub until: Option<SystemTime>,
    /// Whether to stop where the log ended when it was opened.
    pub until_now: bool,
}

/// The result of [`LogReader::step`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum LogStep {
    /// The next entry that matches the query.
    Entry(LogEntry),
    /// The reader has passed over lines, and has more to read.
    Skipped,
    /// No more entries are available yet.
    End,
}

#[derive(Deserialize)]
struct Line<'a> {
    log: String,
    stream: &'a str,
    time: &'a str,
    after: Option<[[u64; 2]; 2]>,
}

/// A cursor in a log. Unread files are protected from deletion unless the reader stalls for ten
/// seconds while the log is full.
pub struct LogReader {
    path: PathBuf,
    query: LogQuery,
    /// Entries that were read but not returned.
    buffered: VecDeque<LogEntry>,
    /// The most recent entries, while the reader looks for the tail of the log.
    tail: Option<VecDeque<LogEntry>>,
    /// Whether files were deleted unread before the next entry.
    is_after_gap: bool,
    current: Option<LogFile>,
    /// The file to switch to once the current, already rotated file is exhausted.
    next: Option<Next>,
    /// The position at which to stop.
    end: Option<Position>,
}

impl LogReader {
    /// Opens the log without reading it. A missing log is treated as empty.
    ///
    /// # Errors
    ///
    /// Fails if an existing log file cannot be opened.
    pub fn open(path: &Path, query: LogQuery) -> io::Result<Self> {
        let current = LogFile::oldest(path)?;
        let end = rotated_files::end(path)?;
        // The tail consists of the lines that exist now, even if the log is followed afterward.
        let exists = current.is_some() || end.is_some();
        let has_tail = query.tail.is_some() && exists;
        Ok(Self {
            path: path.to_owned(),
            buffered: VecDeque::new(),
            tail: has_tail.then(VecDeque::new),
            is_after_gap: false,
            current,
            next: None,
            end: end.filter(|_| has_tail || query.until_now),
            query,
        })
    }

    /// Reads toward the next entry that matches the query. Blocks on the disk, but reads at most
    /// 256 KiB and the rest of a line.
    ///
    /// # Errors
    ///
    /// Fails if the log cannot be read.
    pub fn step(&mut self) -> io::Result<LogStep> {
        let mut bytes = 0;
        while bytes < MAX_STEP_BYTES {
            if let Some(entry) = self.buffered.pop_front() {
                return Ok(LogStep::Entry(entry));
            }
            if let Some(line) = self.read_line()? {
                bytes += line.len();
                self.select(&line);
            } else if self.is_after_gap {
                self.mark_gap(SystemTime::now());
            } else if self.is_at_end() || !self.advance()? {
                let Some(tail) = self.tail.take() else { return Ok(LogStep::End) };
                self.buffered = tail;
                self.end = self.end.filter(|_| self.query.until_now);
            }
        }
        Ok(LogStep::Skipped)
    }

    /// Returns whether there is certainly nothing to read, at the cost of one stat(2).
    #[must_use]
    pub fn is_drained(&self) -> bool {
        if !self.buffered.is_empty() || self.tail.is_some() || self.is_after_gap {
            return false;
        }
        let end = rotated_files::end(&self.path).ok().flatten();
        self.current.as_ref().zip(end).is_some_and(|(current, end)| current.is_at(end))
    }

    /// Returns whether the log was removed before this reader reached its end.
    #[must_use]
    pub fn was_removed_early(&self) -> bool {
        self.current.is_some() && !self.is_at_end() && !self.path.parent().is_some_and(Path::exists)
    }

    /// Returns whether the most recent lines were dropped because the disk is full.
    #[must_use]
    pub fn has_dropped_tail(&self) -> bool {
        self.query.until.is_none() && super::loss_mark(&self.path).exists()
    }

    fn is_at_end(&self) -> bool {
        let current = self.current.as_ref();
        current.zip(self.end).is_some_and(|(current, end)| current.is_at(end))
    }

    /// Advances to the next file. Returns false if there is none.
    fn advance(&mut self) -> io::Result<bool> {
        if let Some(Next { file, missed }) = self.next.take() {
            self.current = Some(file);
            self.is_after_gap = missed;
            return Ok(true);
        }

        let Some(current) = &self.current else {
            self.current = LogFile::oldest(&self.path)?;
            return Ok(self.current.is_some());
        };
        // Do not switch yet: the current file may have gained lines just before it was rotated.
        self.next = current.next(&self.path)?;
        Ok(self.next.is_some())
    }

    fn read_line(&mut self) -> io::Result<Option<Vec<u8>>> {
        if self.is_at_end() {
            return Ok(None);
        }
        self.current.as_mut().map_or(Ok(None), LogFile::line)
    }

    /// Queues the entry of `line` if it is in the period of the query.
    fn select(&mut self, line: &[u8]) {
        // Skip corrupt lines so that the rest of the log stays readable.
        let Some(entry) = parse(line) else { return };
        let in_range = self.query.since.is_none_or(|since| entry.time >= since)
            && self.query.until.is_none_or(|until| entry.time <= until);
        if !in_range {
            return;
        }

        if self.is_after_gap {
            // Date the placeholder just before the next entry, because clients resume after the
            // last timestamp they saw.
            self.mark_gap(entry.time.checked_sub(Duration::from_nanos(1)).unwrap_or(entry.time));
        }
        self.queue(entry);
    }

    /// Queues the placeholder for missed lines.
    fn mark_gap(&mut self, time: SystemTime) {
        self.is_after_gap = false;
        let line = MISSED.to_vec();
        self.queue(LogEntry { time, stderr: true, line, unfinished: false, after: None });
    }

    fn queue(&mut self, entry: LogEntry) {
        let Some(tail) = &mut self.tail else { return self.buffered.push_back(entry) };
        tail.push_back(entry);
        if self.query.tail.is_some_and(|lines| tail.len() > lines) {
            tail.pop_front();
        }
    }
}

pub(super) fn parse(line: &[u8]) -> Option<LogEntry> {
    let line: Line<'_> = serde_json::from_slice(line).ok()?;
    let mut text = line.log.into_bytes();
    let unfinished = text.pop_if(|last| *last == b'\n').is_none();
    let time = time::parse(line.time)?;
    let stderr = line.stream == "stderr";
    Some(LogEntry { time, stderr, line: text, unfinished, after: line.after })
}
