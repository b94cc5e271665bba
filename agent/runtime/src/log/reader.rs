//! Reads container logs in the agent and follows them across rotations.
//!
//! No call reads much of a log. The caller can thus share its threads fairly between readers, and
//! abandon a reader at any time.

use std::collections::VecDeque;
use std::io;
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime};

use super::blocks;
use super::query::LogQuery;
use super::rotated_files::{self, LogFile, Next, Position};
use super::tail::TailSearch;

/// The placeholder for lines that were deleted before they were read.
const MISSED: &[u8] = b"(lines are missing here: the log was rotated before they could be read)";
/// Number of decoded bytes, or the equivalent work, after which the reader pauses.
const MAX_WORK_BYTES: usize = 256 << 10;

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

/// The result of [`LogReader::step`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum LogStep {
    /// The next entry that matches the query.
    Entry(LogEntry),
    /// The reader has paused after a bounded amount of work, and has more to read.
    Skipped,
    /// No more entries are available yet.
    End,
}

/// A cursor in a log. Unread files are protected from deletion unless the reader stalls for ten
/// seconds while the log is full.
pub struct LogReader {
    path: PathBuf,
    query: LogQuery,
    /// Entries that were read but not returned.
    buffered: VecDeque<LogEntry>,
    /// The search that must end before any entry is read.
    tail: Option<TailSearch>,
    /// The work since the last pause, in decoded bytes.
    work: usize,
    /// Whether files were deleted unread before the next entry.
    is_after_gap: bool,
    current: Option<LogFile>,
    /// The file to switch to once the current, already rotated file is exhausted.
    next: Option<Next>,
    /// The position at which to stop.
    end: Option<Position>,
    /// Whether at most an incomplete record is left to read.
    is_exhausted: bool,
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
        let tail = match query.tail.zip(end) {
            Some((lines, end)) => TailSearch::new(path, end, lines)?,
            None => None,
        };
        // A log that does not exist yet has no lines until now.
        let is_exhausted = query.until_now && current.is_none() && end.is_none();
        let mut reader = Self {
            path: path.to_owned(),
            buffered: VecDeque::new(),
            tail,
            work: 0,
            is_after_gap: false,
            current,
            next: None,
            end: end.filter(|_| query.until_now),
            is_exhausted,
            query,
        };
        reader.skip_old_records()?;
        Ok(reader)
    }

    /// Reads toward the next entry that matches the query. Blocks on the disk, but pauses whenever
    /// it has decoded about 256 KiB or skipped 4 MiB, and the rest of a line.
    ///
    /// # Errors
    ///
    /// Fails if the log cannot be read.
    pub fn step(&mut self) -> io::Result<LogStep> {
        loop {
            if let Some(entry) = self.buffered.pop_front() {
                return Ok(LogStep::Entry(entry));
            }
            if self.work >= MAX_WORK_BYTES {
                self.work = 0;
                return Ok(LogStep::Skipped);
            }
            if self.tail.is_some() {
                self.search_tail()?;
                continue;
            }

            let has_more = self.read_block()? || (!self.is_at_end() && self.advance()?);
            if has_more {
                continue;
            }
            if !self.is_after_gap {
                return Ok(LogStep::End);
            }
            self.mark_gap(SystemTime::now());
        }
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
        self.is_exhausted || current.zip(self.end).is_some_and(|(current, end)| current.is_at(end))
    }

    fn search_tail(&mut self) -> io::Result<()> {
        let Some(search) = &mut self.tail else { return Ok(()) };
        if search.step(&self.path, &self.query, &mut self.work)? {
            // Until now, the lock on the oldest file has protected the files to be searched.
            self.current = self.tail.take().map(TailSearch::into_file);
        }
        Ok(())
    }

    /// Moves past the start of a newly opened file, as far as it precedes the query's period.
    fn skip_old_records(&mut self) -> io::Result<()> {
        let (Some(file), Some(since)) = (&mut self.current, self.query.since) else {
            return Ok(());
        };
        let offset = blocks::bisect(file.file(), file.length(self.end)?, since)?;
        file.seek(offset)
    }

    /// Advances to the next file. Returns false if there is none.
    fn advance(&mut self) -> io::Result<bool> {
        if let Some(Next { file, missed }) = self.next.take() {
            self.current = Some(file);
            self.is_after_gap |= missed;
            self.skip_old_records()?;
            return Ok(true);
        }

        let Some(current) = &self.current else {
            self.current = LogFile::oldest(&self.path)?;
            self.skip_old_records()?;
            return Ok(self.current.is_some());
        };
        // Do not switch yet: the current file may have gained lines just before it was rotated.
        self.next = current.next(&self.path)?;
        Ok(self.next.is_some())
    }

    /// Buffers the selected entries of the current file's next block. Returns false if it has none.
    fn read_block(&mut self) -> io::Result<bool> {
        let Some(file) = &mut self.current else { return Ok(false) };
        let block = file.block(self.end)?;
        if block.is_empty() {
            self.is_exhausted = self.end.is_some_and(|end| file.contains(end));
            return Ok(false);
        }

        let buffered = &mut self.buffered;
        self.work += self.query.select(&block, |_, entry| buffered.push_back(entry));
        if self.is_after_gap
            && let Some(time) = self.buffered.front().map(|next| next.time)
        {
            // Date the placeholder just before the next entry, because clients resume after the
            // last timestamp they saw.
            self.mark_gap(time.checked_sub(Duration::from_nanos(1)).unwrap_or(time));
        }
        Ok(true)
    }

    /// Puts the placeholder for missed lines before the buffered entries. No filter hides it.
    fn mark_gap(&mut self, time: SystemTime) {
        self.is_after_gap = false;
        let line = MISSED.to_vec();
        let placeholder = LogEntry { time, stderr: true, line, unfinished: false, after: None };
        self.buffered.push_front(placeholder);
    }
}
