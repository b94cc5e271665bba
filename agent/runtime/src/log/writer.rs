//! The shim's side: appends lines, never for long and never fatally.
//! What a full disk does not take is dropped and counted; the count is written once there is room.

use std::fmt::Display;
use std::fs::{self, File, OpenOptions};
use std::io::{self, Write};
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant, SystemTime};

use super::lines::shrink;
use super::{loss_mark, rotated};

/// What may lie there beyond the log's own size for readers that are behind; one file at the least.
const BACKLOG: u64 = 64 << 20;
/// The same in files, which are all renamed for each new one.
const MOST_BACKLOG: u64 = 64;
/// For a reader that gets no further while the log is full.
const READERS_PATIENCE: Duration = Duration::from_secs(10);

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
    /// Files that there are, the one being written too.
    files: u32,
    /// Since when a reader keeps the log from a new file.
    held_since: Option<Instant>,
    entry: Vec<u8>,
    dropped: u64,
    /// The last run has lost lines, and the log does not say so yet.
    is_loss_before: bool,
    /// Of standard output and error: lines that have ended, and bytes of the next.
    written: [[u64; 2]; 2],
    /// The entries before the next may be gone when that is read, so it says what was written before it.
    is_after_break: bool,
}

impl Writer {
    pub(crate) fn open(path: &Path, max_size: u64, max_files: u32) -> io::Result<Self> {
        let file = append(path)?;
        let size = file.metadata()?.len();
        let older = (1..).take_while(|age| rotated(path, *age).exists()).count();
        let mut writer = Self {
            path: path.to_owned(),
            file: Some(file),
            size,
            max_size,
            max_files: max_files.max(1),
            files: 1 + older as u32,
            held_since: None,
            entry: Vec::new(),
            dropped: 0,
            is_loss_before: loss_mark(path).exists(),
            written: Default::default(),
            is_after_break: false,
        };
        writer.tell_losses(&super::time::format(SystemTime::now()));
        Ok(writer)
    }

    /// The log is full and a reader has yet to read it: more output is better left where it is.
    pub(crate) fn is_held(&self) -> bool {
        self.held_since.is_some()
    }

    /// Looks whether the reader has gone on, or has had its time.
    pub(crate) fn try_to_go_on(&mut self) {
        if self.is_held() {
            self.rotate();
        }
    }

    /// Adds a line, with its end where it has one.
    pub(crate) fn append(&mut self, stream: Stream, line: &[u8], now: &str) {
        if !self.tell_losses(now) || !self.put(stream, line, now) {
            if self.dropped == 0 {
                // An empty file takes no room. Where not even that is to be had, nothing tells.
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

    /// Whether the log tells of all that it has lost.
    fn tell_losses(&mut self, now: &str) -> bool {
        if !self.is_loss_before && self.dropped == 0 {
            return true;
        }
        self.is_loss_before = self.is_loss_before && !self.tell_loss("the last run's last", now);
        if self.is_loss_before || self.dropped > 0 && !self.tell_loss(self.dropped, now) {
            return false;
        }
        self.dropped = 0;
        let _ = fs::remove_file(loss_mark(&self.path));
        true
    }

    /// Whether there was room to. `which`: lines.
    fn tell_loss(&mut self, which: impl Display, now: &str) -> bool {
        let note = format!("{which} log lines were lost: no space on the disk\n");
        let is_told = self.put(Stream::Stderr, note.as_bytes(), now);
        self.is_after_break = true;
        is_told
    }

    /// Whether the entry is in the file, whole.
    fn put(&mut self, stream: Stream, line: &[u8], now: &str) -> bool {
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
        if std::mem::take(&mut self.is_after_break) {
            let [[out, out_bytes], [err, err_bytes]] = self.written;
            let field = format!(",\"after\":[[{out},{out_bytes}],[{err},{err_bytes}]]}}\n");
            self.entry.truncate(self.entry.len() - b"}\n".len());
            self.entry.extend_from_slice(field.as_bytes());
        }
        if self.file.is_none() {
            self.file = append(&self.path).ok();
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
                // Takes half an entry back, so that the next begins on a line of its own.
                let _ = file.set_len(self.size);
                false
            }
        }
    }

    /// Goes on in a new file, and deletes the oldest ones that are too many then. A file that is
    /// being read stays, and those after it: each reader gets every line. When there are too many
    /// of them, the current file goes on growing instead.
    fn rotate(&mut self) {
        let waited = self.held_since.is_some_and(|since| since.elapsed() >= READERS_PATIENCE);
        while self.files >= self.max_files && delete(&rotated(&self.path, self.files - 1), waited) {
            self.files -= 1;
        }
        let backlog = (BACKLOG / self.max_size.max(1)).clamp(1, MOST_BACKLOG);
        if u64::from(self.files) >= u64::from(self.max_files) + backlog {
            self.held_since.get_or_insert_with(Instant::now);
            return;
        }
        self.held_since = None;
        for age in (0..self.files).rev() {
            // What can't be renamed is overwritten or goes on growing; better than losing the
            // container.
            let _ = fs::rename(rotated(&self.path, age), rotated(&self.path, age + 1));
        }
        self.file = append(&self.path).ok();
        self.files += 1;
        self.size = 0;
        self.is_after_break = true;
    }
}

/// Whether it is gone. A file that is being read stays, unless it has to go `anyway`.
fn delete(path: &Path, anyway: bool) -> bool {
    let Ok(file) = File::open(path) else { return true };
    // Held until it is deleted: nobody begins to read it meanwhile.
    if !anyway && file.try_lock().is_err() {
        return false;
    }
    // What can't be deleted is overwritten by the next.
    let _ = fs::remove_file(path);
    true
}

fn append(path: &Path) -> io::Result<File> {
    OpenOptions::new().append(true).create(true).open(path)
}

/// JSON string contents (RFC 8259, section 7); bytes that are no UTF-8 become U+FFFD.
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
