//! The agent's side: reads a log from any point, and follows it while it grows and rotates.

use std::collections::VecDeque;
use std::io;
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime};

use serde::Deserialize;

use super::rotated_files::{self, End, LogFile, Next};
use super::time;

/// In place of lines that were deleted before they were read.
const MISSED: &[u8] = b"(lines are missing here: they were read too slowly, and the log was full)";
/// How often a log that is followed is looked at.
const POLL: Duration = Duration::from_millis(50);

/// One line of a log.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LogEntry {
    /// When the container wrote it.
    pub time: SystemTime,
    /// It went to standard error, not output.
    pub stderr: bool,
    /// Without the end of the line.
    pub line: Vec<u8>,
    /// It had none: nothing more came, or the rest is in the next entry.
    pub unfinished: bool,
    /// What this run of the container had written before to standard output and error, each as lines that have ended and
    /// bytes of the next. Only where earlier entries may be gone: at the head of a file, and after a full disk.
    pub after: Option<[[u64; 2]; 2]>,
}

/// Which part of a log to read.
#[derive(Debug, Clone, Default)]
pub struct LogQuery {
    /// Lines from the end; none: all.
    pub tail: Option<usize>,
    /// Not older than this.
    pub since: Option<SystemTime>,
    /// Not newer than this.
    pub until: Option<SystemTime>,
    /// Only what is written when the log is opened.
    pub until_now: bool,
}

#[derive(Deserialize)]
struct Line {
    log: String,
    stream: String,
    time: String,
    after: Option<[[u64; 2]; 2]>,
}

/// A place in a log. What it has yet to read is not deleted, unless it reads nothing for ten
/// seconds while the log is full.
pub struct LogReader {
    path: PathBuf,
    query: LogQuery,
    ahead: VecDeque<LogEntry>,
    current: Option<LogFile>,
    /// Read once the current one, which is not written any more, is at its end.
    next: Option<Next>,
    /// Where to stop.
    end: Option<End>,
}

impl LogReader {
    /// Opens the log at the beginning of what the query asks for. A log that does not exist yet
    /// is an empty one.
    ///
    /// # Errors
    /// A file that is there and can't be read.
    pub fn open(path: &Path, query: LogQuery) -> io::Result<Self> {
        let (tail, until_now) = (query.tail, query.until_now);
        let mut reader = Self {
            path: path.to_owned(),
            query,
            ahead: VecDeque::new(),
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
            reader.ahead = last;
        }
        if !until_now {
            reader.end = None;
        }
        Ok(reader)
    }

    /// The next line that is there; none at the end of what is written so far.
    ///
    /// # Errors
    /// The log can't be read.
    pub fn next_ready(&mut self) -> io::Result<Option<LogEntry>> {
        loop {
            if let Some(entry) = self.ahead.pop_front() {
                return Ok(Some(entry));
            }
            if let Some(entry) = self.read_current()? {
                return Ok(Some(entry));
            }
            if self.is_at_end() || !self.go_on()? {
                return Ok(None);
            }
        }
    }

    /// The next line, waiting for it if need be.
    ///
    /// # Errors
    /// The log can't be read.
    pub async fn next(&mut self) -> io::Result<LogEntry> {
        loop {
            if let Some(entry) = self.next_ready()? {
                return Ok(entry);
            }
            tokio::time::sleep(POLL).await;
        }
    }

    /// Whether the log has been removed under this reader, which may not have come to its last file.
    #[must_use]
    pub fn is_cut_short(&self) -> bool {
        self.current.is_some() && !self.is_at_end() && !self.path.parent().is_some_and(Path::exists)
    }

    /// Whether the newest lines have found no space on the disk.
    #[must_use]
    pub fn lacks_its_end(&self) -> bool {
        self.query.until.is_none() && super::loss_mark(&self.path).exists()
    }

    fn is_at_end(&self) -> bool {
        let current = self.current.as_ref();
        current.zip(self.end).is_some_and(|(current, end)| current.is_at(end))
    }

    /// To the next file; false when the newest is at its end.
    fn go_on(&mut self) -> io::Result<bool> {
        if let Some(Next { file, missed }) = self.next.take() {
            self.current = Some(file);
            if missed {
                let next = self.read_current()?;
                // Who comes back to the log goes on after the time that he has seen last.
                let before =
                    next.as_ref().and_then(|next| next.time.checked_sub(Duration::from_nanos(1)));
                let time = before.unwrap_or_else(SystemTime::now);
                let line = MISSED.to_vec();
                let note = LogEntry { time, stderr: true, line, unfinished: false, after: None };
                self.ahead.push_back(note);
                self.ahead.extend(next);
            }
            return Ok(true);
        }
        let Some(current) = &self.current else {
            self.current = LogFile::oldest(&self.path)?;
            return Ok(self.current.is_some());
        };
        // Lines written between the last read and the rotation are in the current one still.
        self.next = current.next(&self.path)?;
        Ok(self.next.is_some())
    }

    fn read_current(&mut self) -> io::Result<Option<LogEntry>> {
        while !self.is_at_end()
            && let Some(current) = &mut self.current
            && let Some(line) = current.line()?
        {
            // A line that is none (a disk that broke) is passed over; the rest is worth having.
            let Some(entry) = parse(&line) else { continue };
            let wanted = self.query.since.is_none_or(|since| entry.time >= since)
                && self.query.until.is_none_or(|until| entry.time <= until);
            if wanted {
                return Ok(Some(entry));
            }
        }
        Ok(None)
    }
}

fn parse(line: &[u8]) -> Option<LogEntry> {
    let line: Line = serde_json::from_slice(line).ok()?;
    let mut text = line.log.into_bytes();
    let unfinished = text.pop_if(|last| *last == b'\n').is_none();
    let (time, stderr) = (time::parse(&line.time)?, line.stream == "stderr");
    Some(LogEntry { time, stderr, line: text, unfinished, after: line.after })
}
