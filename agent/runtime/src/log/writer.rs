//! Appends log lines in the shim without blocking for long or failing. Lines that do not fit on a
//! full disk are dropped, and their count is logged once there is space.

use std::fmt::Display;
use std::fs::{self, File, OpenOptions};
use std::io::{self, Write};
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant, SystemTime};

use super::lines::shrink;
use super::{blocks, loss_mark, rotated, time};

/// Maximum bytes kept beyond the configured log size for slow readers. At least one extra file is
/// allowed.
const MAX_BACKLOG_BYTES: u64 = 64 << 20;
/// Maximum number of extra files kept for slow readers. Every rotation renames all of them.
const MAX_BACKLOG_FILES: u64 = 64;
/// Number of bytes at the end of an existing file in which to look for its latest time.
const PEAK_SEARCH_BYTES: u64 = 4 << 10;
/// How long a stalled reader may block rotation.
const READER_TIMEOUT: Duration = Duration::from_secs(10);

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Stream {
    Stdout = 0,
    Stderr = 1,
}

impl Stream {
    fn name(self) -> &'static str {
        match self {
            Self::Stdout => "stdout",
            Self::Stderr => "stderr",
        }
    }
}

pub(crate) struct Writer {
    path: PathBuf,
    file: Option<File>,
    size: u64,
    max_size: u64,
    max_files: u32,
    /// The number of extra files that may be kept for slow readers.
    backlog_files: u64,
    /// The number of log files, including the active file.
    files: u32,
    /// The time since which a reader has been blocking rotation.
    blocked_since: Option<Instant>,
    entry: Vec<u8>,
    /// The number of dropped lines that have not been reported in the log yet.
    dropped: u64,
    /// Whether the previous run dropped lines that have not been reported in the log yet.
    has_prior_loss: bool,
    /// The position in stdout and stderr, each as `[complete lines, bytes of the next line]`.
    written: [[u64; 2]; 2],
    /// Whether the next entry must record its stream position because earlier entries may be
    /// missing or belong to a previous run.
    is_after_break: bool,
    /// The latest time in the active file, formatted. Such times sort as text.
    peak: String,
}

impl Writer {
    pub(crate) fn open(path: &Path, max_size: u64, max_files: u32) -> io::Result<Self> {
        let file = open_for_append(path)?;
        let size = file.metadata()?.len();
        let older = (1..).take_while(|age| rotated(path, *age).exists()).count();
        let mut writer = Self {
            path: path.to_owned(),
            file: Some(file),
            size,
            max_size,
            max_files: max_files.max(1),
            backlog_files: (MAX_BACKLOG_BYTES / max_size.max(1)).clamp(1, MAX_BACKLOG_FILES),
            files: 1 + older as u32,
            blocked_since: None,
            entry: Vec::new(),
            dropped: 0,
            has_prior_loss: loss_mark(path).exists(),
            written: Default::default(),
            is_after_break: size > 0,
            peak: stored_peak(path, size).unwrap_or_default(),
        };
        writer.report_losses(&time::format(SystemTime::now()));
        Ok(writer)
    }

    /// Keeps no extra files for slow readers.
    pub(super) fn without_backlog(self) -> Self {
        Self { backlog_files: 0, ..self }
    }

    /// Returns whether a slow reader is blocking rotation, in which case the caller should stop
    /// reading output.
    pub(crate) fn is_blocked(&self) -> bool {
        self.blocked_since.is_some()
    }

    /// Retries a blocked rotation, which succeeds once the reader has advanced or timed out.
    pub(crate) fn try_unblock(&mut self) {
        if self.is_blocked() {
            self.rotate();
        }
    }

    /// Appends a line, including its newline if it has one.
    pub(crate) fn append(&mut self, stream: Stream, line: &[u8], now: &str) {
        let is_written = self.report_losses(now) && self.write_entry(stream, line, now);
        if !is_written {
            if self.dropped == 0 {
                // An empty marker file needs no data blocks. If even that fails, the loss cannot be
                // flagged.
                let _ = File::create(loss_mark(&self.path));
            }
            self.dropped += 1;
            self.is_after_break = true;
        }
        let [lines, bytes] = &mut self.written[stream as usize];
        match line.ends_with(b"\n") {
            true => (*lines, *bytes) = (*lines + 1, 0),
            false => *bytes += line.len() as u64,
        }
    }

    /// Logs any unreported dropped lines. Returns false if that failed.
    fn report_losses(&mut self, now: &str) -> bool {
        if !self.has_prior_loss && self.dropped == 0 {
            return true;
        }
        if self.has_prior_loss {
            if !self.report_loss("the previous run's last", now) {
                return false;
            }
            self.has_prior_loss = false;
        }
        if self.dropped > 0 && !self.report_loss(self.dropped, now) {
            return false;
        }
        self.dropped = 0;
        let _ = fs::remove_file(loss_mark(&self.path));
        true
    }

    /// Logs that the lines described by `which` were dropped. Returns whether that succeeded.
    fn report_loss(&mut self, which: impl Display, now: &str) -> bool {
        let note = format!("{which} log lines were lost: no space on the disk\n");
        let is_written = self.write_entry(Stream::Stderr, note.as_bytes(), now);
        self.is_after_break = true;
        is_written
    }

    /// Writes one entry and returns whether it was written completely.
    fn write_entry(&mut self, stream: Stream, line: &[u8], now: &str) -> bool {
        self.entry.clear();
        self.entry.extend_from_slice(b"{\"log\":\"");
        escape(line, &mut self.entry);
        self.entry.extend_from_slice(b"\",\"stream\":\"");
        self.entry.extend_from_slice(stream.name().as_bytes());
        self.entry.extend_from_slice(b"\",\"time\":\"");
        self.entry.extend_from_slice(now.as_bytes());
        self.entry.extend_from_slice(b"\"}\n");
        if self.size > 0 && self.size + self.entry.len() as u64 > self.max_size {
            self.rotate();
        }
        self.record_peak(now);
        // Add the position as a last field. This must follow the rotation, which causes a break.
        if std::mem::take(&mut self.is_after_break) {
            let [[out, out_bytes], [err, err_bytes]] = self.written;
            let field = format!(",\"after\":[[{out},{out_bytes}],[{err},{err_bytes}]]}}\n");
            self.entry.truncate(self.entry.len() - b"}\n".len());
            self.entry.extend_from_slice(field.as_bytes());
        }
        if self.file.is_none() {
            self.file = open_for_append(&self.path).ok();
        }
        let Some(file) = &mut self.file else { return false };
        let written = file.write_all(&self.entry);
        let length = self.entry.len() as u64;
        shrink(&mut self.entry);
        match written {
            Ok(()) => {
                self.size += length;
                true
            }
            Err(_) => {
                // Truncate the partial entry so that the next entry starts on a new line.
                let _ = file.set_len(self.size);
                false
            }
        }
    }

    /// Adds the file's latest time to the entry if the clock has stepped back from it. Readers
    /// need a time that never decreases to bisect the file.
    fn record_peak(&mut self, now: &str) {
        if now >= self.peak.as_str() {
            return now.clone_into(&mut self.peak);
        }
        self.entry.truncate(self.entry.len() - b"}\n".len());
        self.entry.extend_from_slice(format!(",\"peak\":\"{}\"}}\n", self.peak).as_bytes());
    }

    /// Starts a new file and deletes the excess old files. A file that is being read is kept, along
    /// with all newer files. If the backlog is full, the current file keeps growing instead.
    fn rotate(&mut self) {
        let has_timed_out =
            self.blocked_since.is_some_and(|since| since.elapsed() >= READER_TIMEOUT);
        while self.files >= self.max_files
            && delete(&rotated(&self.path, self.files - 1), has_timed_out)
        {
            self.files -= 1;
        }
        if u64::from(self.files) >= u64::from(self.max_files) + self.backlog_files {
            self.blocked_since.get_or_insert_with(Instant::now);
            return;
        }
        self.blocked_since = None;
        for age in (0..self.files).rev() {
            // If the rename fails, the file is overwritten or keeps growing. That is better than
            // failing the container.
            let _ = fs::rename(rotated(&self.path, age), rotated(&self.path, age + 1));
        }
        self.file = open_for_append(&self.path).ok();
        self.files += 1;
        self.size = 0;
        self.peak.clear();
        self.is_after_break = true;
    }
}

/// Deletes a log file and returns whether its slot is free. A file that is being read is kept
/// unless `force` is set.
fn delete(path: &Path, force: bool) -> bool {
    let Ok(file) = File::open(path) else { return true };
    // Hold the lock until the file is deleted so that no reader can start on it.
    if !force && file.try_lock().is_err() {
        return false;
    }
    // If deletion fails, the next rename overwrites the file.
    let _ = fs::remove_file(path);
    true
}

/// Returns the latest time in the file of an earlier run, which has `size` bytes.
fn stored_peak(path: &Path, size: u64) -> Option<String> {
    let end = blocks::read(&File::open(path).ok()?, size.saturating_sub(PEAK_SEARCH_BYTES)..size);
    let end = String::from_utf8_lossy(&end.ok()?).into_owned();
    // The last record may be long or torn, so it is not parsed. Quotes in its text are escaped.
    let keys = end.match_indices("\"time\":\"").chain(end.match_indices("\"peak\":\""));
    let times = keys.filter_map(|(at, key)| end.get(at + key.len()..at + key.len() + time::LEN));
    times.filter(|text| time::parse(text).is_some()).max().map(str::to_owned)
}

fn open_for_append(path: &Path) -> io::Result<File> {
    OpenOptions::new().append(true).create(true).open(path)
}

/// Escapes bytes as JSON string contents (RFC 8259, section 7). Invalid UTF-8 becomes U+FFFD.
fn escape(bytes: &[u8], out: &mut Vec<u8>) {
    for chunk in bytes.utf8_chunks() {
        for &byte in chunk.valid().as_bytes() {
            match byte {
                b'"' => out.extend_from_slice(b"\\\""),
                b'\\' => out.extend_from_slice(b"\\\\"),
                b'\n' => out.extend_from_slice(b"\\n"),
                b'\r' => out.extend_from_slice(b"\\r"),
                b'\t' => out.extend_from_slice(b"\\t"),
                0..0x20 => {
                    let digit = |nibble: u8| b"0123456789abcdef"[usize::from(nibble)];
                    out.extend_from_slice(b"\\u00");
                    out.push(digit(byte >> 4));
                    out.push(digit(byte & 15));
                }
                _ => out.push(byte),
            }
        }
        if !chunk.invalid().is_empty() {
            out.extend_from_slice("\u{fffd}".as_bytes());
        }
    }
}
