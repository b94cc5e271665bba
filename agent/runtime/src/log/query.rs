//! Selects the entries of a log by time and content.

use std::fmt::Debug;
use std::sync::Arc;
use std::time::SystemTime;

use memchr::{memchr, memrchr};

use super::reader::LogEntry;
use super::record;

/// How many bytes can be skipped in the time that decoding one byte takes.
const SKIP_SPEEDUP: usize = 16;

/// A condition on the text of a line.
pub trait LineFilter: Debug + Send + Sync {
    /// Returns whether to select `line`, which has no newline.
    fn matches(&self, line: &[u8]) -> bool;

    /// Returns an offset in the first of the stored `records` whose line may match. The records
    /// before it are not decoded. Each is a line of JSON that escapes only what RFC 8259 requires.
    fn find_candidate(&self, _records: &[u8]) -> Option<usize> {
        Some(0)
    }

    /// Returns whether a selected `line` only tells of missing lines. A tail does not count it.
    fn is_note(&self, _line: &[u8]) -> bool {
        false
    }
}

/// Filters for reading a log.
#[derive(Debug, Clone, Default)]
pub struct LogQuery {
    /// The number of selected lines to return from the end, or `None` for all lines.
    pub tail: Option<usize>,
    /// Skip entries before this time.
    pub since: Option<SystemTime>,
    /// Skip entries after this time.
    pub until: Option<SystemTime>,
    /// Skip entries that do not match this filter.
    pub filter: Option<Arc<dyn LineFilter>>,
    /// Whether to stop where the log ended when it was opened.
    pub until_now: bool,
}

impl LogQuery {
    /// Returns whether a selected `entry` is one of the lines that [`Self::tail`] counts.
    #[must_use]
    pub fn counts_toward_tail(&self, entry: &LogEntry) -> bool {
        self.filter.as_ref().is_none_or(|filter| !filter.is_note(&entry.line))
    }

    /// Calls `on_entry` with the offset and the entry of each selected record in `block`. Returns
    /// the work done, as the number of bytes that could have been decoded instead.
    pub(super) fn select(&self, block: &[u8], mut on_entry: impl FnMut(usize, LogEntry)) -> usize {
        let mut work = block.len() / SKIP_SPEEDUP;
        let mut offset = 0;
        while let Some(skipped) = self.next_candidate(&block[offset..]) {
            let start = offset + skipped;
            let Some(length) = memchr(b'\n', &block[start..]) else { break };
            offset = start + length + 1;
            work += length + 1;

            // Skip corrupt records so that the rest of the log stays readable.
            let entry = record::parse_if(&block[start..offset], |time| self.includes(time));
            if let Some(entry) = entry
                && self.filter.as_ref().is_none_or(|filter| filter.matches(&entry.line))
            {
                on_entry(start, entry);
            }
        }
        work
    }

    /// Returns the start of the first of `records` that the filter may select.
    fn next_candidate(&self, records: &[u8]) -> Option<usize> {
        let Some(filter) = &self.filter else { return Some(0) };
        let found = filter.find_candidate(records)?;
        Some(memrchr(b'\n', &records[..found]).map_or(0, |newline| newline + 1))
    }

    fn includes(&self, time: SystemTime) -> bool {
        self.since.is_none_or(|since| time >= since) && self.until.is_none_or(|until| time <= until)
    }
}
