//! Decodes a record of a log file, which is one line of JSON.
//!
//! Nearly all records have the same layout, and are decoded without a JSON parser.

use std::time::SystemTime;

use serde::Deserialize;

use super::reader::LogEntry;
use super::time;

#[derive(Deserialize)]
struct Record<'a> {
    log: String,
    stream: &'a str,
    time: &'a str,
    /// The latest time in the file so far. Only set if the clock has stepped back from it.
    peak: Option<&'a str>,
    after: Option<[[u64; 2]; 2]>,
}

/// The parts of a record that has no optional field.
struct Plain<'a> {
    escaped: &'a [u8],
    stderr: bool,
    time: SystemTime,
}

impl<'a> Plain<'a> {
    fn split(record: &'a [u8]) -> Option<Self> {
        let rest = record.strip_prefix(b"{\"log\":\"")?.strip_suffix(b"\"}\n")?;
        let (rest, time) = rest.split_last_chunk::<{ time::LEN }>()?;
        let (escaped, stream) = rest.strip_suffix(b"\",\"time\":\"")?.split_last_chunk::<6>()?;
        let stderr = match stream {
            b"stdout" => false,
            b"stderr" => true,
            _ => return None,
        };
        let escaped = escaped.strip_suffix(b"\",\"stream\":\"")?;
        Some(Self { escaped, stderr, time: time::parse(str::from_utf8(time).ok()?)? })
    }
}

/// Decodes a record if `is_wanted` accepts its time. Returns `None` for a corrupt record.
pub(super) fn parse_if(record: &[u8], is_wanted: impl Fn(SystemTime) -> bool) -> Option<LogEntry> {
    if let Some(Plain { escaped, stderr, time }) = Plain::split(record) {
        if !is_wanted(time) {
            return None;
        }
        if let Some(text) = unescape(escaped) {
            return Some(entry(text, stderr, time));
        }
    }
    parse(record).filter(|entry| is_wanted(entry.time))
}

/// Decodes a record of any layout. Returns `None` if it is corrupt.
pub(super) fn parse(record: &[u8]) -> Option<LogEntry> {
    let Record { log, stream, time, after, .. } = serde_json::from_slice(record).ok()?;
    Some(LogEntry { after, ..entry(log.into_bytes(), stream == "stderr", time::parse(time)?) })
}

/// Returns the latest time in a file up to and including `record`, unless the record is corrupt.
pub(super) fn peak(record: &[u8]) -> Option<SystemTime> {
    let record: Record<'_> = serde_json::from_slice(record).ok()?;
    time::parse(record.peak.unwrap_or(record.time))
}

fn entry(mut line: Vec<u8>, stderr: bool, time: SystemTime) -> LogEntry {
    let unfinished = line.pop_if(|last| *last == b'\n').is_none();
    LogEntry { time, stderr, line, unfinished, after: None }
}

/// Decodes the contents of a JSON string. Returns `None` if it is invalid or has a rare escape.
fn unescape(mut escaped: &[u8]) -> Option<Vec<u8>> {
    // Unlike a search, the minimum is computed with vector instructions.
    let has_control = escaped.iter().fold(u8::MAX, |lowest, byte| lowest.min(*byte)) < 0x20;
    if has_control || !(escaped.is_ascii() || str::from_utf8(escaped).is_ok()) {
        return None;
    }

    let mut text = Vec::with_capacity(escaped.len());
    while let Some(at) = memchr::memchr2(b'\\', b'"', escaped) {
        text.extend_from_slice(&escaped[..at]);
        let (byte, length) = match escaped[at..] {
            [b'\\', b'n', ..] => (b'\n', 2),
            [b'\\', b'r', ..] => (b'\r', 2),
            [b'\\', b't', ..] => (b'\t', 2),
            [b'\\', byte @ (b'"' | b'\\'), ..] => (byte, 2),
            // Colored output has this escape in every line.
            [b'\\', b'u', b'0', b'0', b'1', b'b', ..] => (0x1b, 6),
            _ => return None,
        };
        text.push(byte);
        escaped = &escaped[at + length..];
    }
    text.extend_from_slice(escaped);
    Some(text)
}
