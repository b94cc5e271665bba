//! Reads container logs in the agent and follows them across rotations.

use std::collections::VecDeque;
use std::io;
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime};

use serde::Deserialize;

use super::rotated_files::{self, LogFile, Next, Position};
use super::time;

/// The placeholder for lines that were deleted before they were read.
const MISSED: &[u8] = b"(lines are missing here: the log was rotated before they could be read)";
/// Interval for polling a followed log.
const POLL_INTERVAL: Duration = Duration::from_millis(50);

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
    buffered: VecDeque<LogEntry>,
    current: Option<LogFile>,
    /// The file to switch to once the current, already rotated file is exhausted.
    next: Option<Next>,
    /// The position at which to stop.
    end: Option<Position>,
}

impl LogReader {
    /// Opens the log at the first entry that matches `query`. A missing log is treated as empty.
    ///
    /// # Errors
    ///
    /// Fails if an existing log file cannot be read.
    pub fn open(path: &Path, query: LogQuery) -> io::Result<Self> {
        let tail = query.tail;
        let until_now = query.until_now;
        let mut reader = Self {
            path: path.to_owned(),
            query,
            buffered: VecDeque::new(),
            current: LogFile::oldest(path)?,
            next: None,
            end: rotated_files::end(path)?,
        };

        if let Some(tail) = tail {
            let mut last = VecDeque::new();
            while let Some(entry) = reader.next_ready()? {
                last.push_back(entry);
                if last.len() > tail {
                    last.pop_front();
                }
            }
            reader.buffered = last;
        }
        if !until_now {
            reader.end = None;
        }
        Ok(reader)
    }

    /// Returns the next entry, or `None` if no more are available yet.
    ///
    /// # Errors
    ///
    /// Fails if the log cannot be read.
    pub fn next_ready(&mut self) -> io::Result<Option<LogEntry>> {
        loop {
            if let Some(entry) = self.buffered.pop_front() {
                return Ok(Some(entry));
            }
            if let Some(entry) = self.read_current()? {
                return Ok(Some(entry));
            }
            if self.is_at_end() || !self.advance()? {
                return Ok(None);
            }
        }
    }

    /// Returns the next entry, waiting until one is written.
    ///
    /// # Errors
    ///
    /// Fails if the log cannot be read.
    pub async fn next(&mut self) -> io::Result<LogEntry> {
        loop {
            if let Some(entry) = self.next_ready()? {
                return Ok(entry);
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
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
            if missed {
                let next = self.read_current()?;
                // Date the placeholder just before the next entry, because clients resume after the
                // last timestamp they saw.
                let before =
                    next.as_ref().and_then(|next| next.time.checked_sub(Duration::from_nanos(1)));
                let time = before.unwrap_or_else(SystemTime::now);
                let line = MISSED.to_vec();
                let note = LogEntry { time, stderr: true, line, unfinished: false, after: None };
                self.buffered.push_back(note);
                self.buffered.extend(next);
            }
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

    fn read_current(&mut self) -> io::Result<Option<LogEntry>> {
        while !self.is_at_end()
            && let Some(current) = &mut self.current
            && let Some(line) = current.line()?
        {
            // Skip corrupt lines so that the rest of the log stays readable.
            let Some(entry) = parse(&line) else { continue };
            let in_range = self.query.since.is_none_or(|since| entry.time >= since)
                && self.query.until.is_none_or(|until| entry.time <= until);
            if in_range {
                return Ok(Some(entry));
            }
        }
        Ok(None)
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
