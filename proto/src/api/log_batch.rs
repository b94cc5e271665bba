//! Packs log lines into the entries of a stream, and unpacks them.
//!
//! A message per line costs several times as much as reading the line. A [`LogBatch`] has a few
//! allocations for hundreds of lines.

use std::collections::BTreeMap;
use std::time::{SystemTime, UNIX_EPOCH};

use prost::Message as _;
use tonic::{Code, Status};

use super::time::system_time;
use crate::Timestamp;
use crate::v1::{LogBatch, LogEntry, LogSource};

/// Maximum bytes of text and sources in a batch of several lines. The leader reserves memory for
/// the largest message of every open stream.
pub const MAX_BATCH_BYTES: usize = 32 << 10;
/// Maximum number of lines in a batch.
const MAX_BATCH_LINES: usize = 512;
const NANOS_PER_SECOND: u64 = 1_000_000_000;

/// Converts a time to nanoseconds since the Unix epoch, clamped to the years 1970 to 2554.
#[must_use]
pub fn unix_nanos(time: SystemTime) -> u64 {
    let since = time.duration_since(UNIX_EPOCH).unwrap_or_default();
    u64::try_from(since.as_nanos()).unwrap_or(u64::MAX)
}

/// Makes a log call that asks for batches, and repeats it without them if an older agent refuses.
///
/// # Errors
///
/// Returns the error of the last call.
pub async fn call_batched<T, F: Future<Output = Result<T, Status>>>(
    mut call: impl FnMut(bool) -> F,
) -> Result<T, Status> {
    match call(true).await {
        Err(status) if status.code() == Code::Unimplemented => {}
        result => return result,
    }
    call(false).await
}

/// A borrowed log line.
#[derive(Debug, Clone, Copy, PartialEq)]
pub struct LogLine<'a> {
    /// The task and the stream that wrote the line.
    pub source: &'a LogSource,
    /// Nanoseconds since the Unix epoch.
    pub time: u64,
    /// The line without its newline.
    pub text: &'a [u8],
}

impl LogLine<'_> {
    /// Returns the time at which the line was written.
    #[must_use]
    pub fn timestamp(&self) -> Timestamp {
        let seconds = (self.time / NANOS_PER_SECOND) as i64;
        Timestamp { seconds, nanos: (self.time % NANOS_PER_SECOND) as i32 }
    }

    /// Copies the line into an entry of its own.
    #[must_use]
    pub fn to_entry(&self) -> LogEntry {
        let LogSource { task_id, service_name, slot, node_id, stream, partial, after } =
            self.source.clone();
        LogEntry {
            task_id,
            service_name,
            slot,
            node_id,
            time: Some(self.timestamp()),
            stream,
            line: self.text.to_vec(),
            partial,
            after,
            ..LogEntry::default()
        }
    }
}

impl LogSource {
    /// Returns the name of the log for messages: the task's, or the service's for its requests.
    #[must_use]
    pub fn log_name(&self) -> String {
        if self.task_id.is_empty() {
            self.service_name.clone()
        } else {
            format!("{}.{}", self.service_name, self.slot)
        }
    }
}

impl LogEntry {
    /// Returns the lines of this entry. A status has none, and an error counts as one empty line.
    #[must_use]
    pub fn into_batch(self) -> LogBatch {
        if self.batch.is_some() || self.status.is_some() {
            return self.batch.unwrap_or_default();
        }
        let Self { task_id, service_name, slot, node_id, stream, partial, after, .. } = self;
        let source = LogSource { task_id, service_name, slot, node_id, stream, partial, after };
        LogBatch {
            sources: vec![source],
            source_indexes: vec![0],
            times: vec![unix_nanos(system_time(&self.time.unwrap_or_default()))],
            ends: vec![self.line.len() as u32],
            text: self.line,
        }
    }
}

impl LogBatch {
    /// Returns the line at `index`, or `None` if there is none.
    #[must_use]
    pub fn line(&self, index: usize) -> Option<LogLine<'_>> {
        let end = *self.ends.get(index)? as usize;
        let start = index.checked_sub(1).map_or(0, |previous| self.ends[previous] as usize);
        Some(LogLine {
            source: self.sources.get(*self.source_indexes.get(index)? as usize)?,
            time: *self.times.get(index)?,
            text: self.text.get(start..end)?,
        })
    }

    /// Returns the lines, up to the first that is malformed. They never overlap.
    pub fn lines(&self) -> impl Iterator<Item = LogLine<'_>> {
        (0..).map_while(|index| self.line(index))
    }
}

/// Builds the entries of a log stream, with batches if its reader has asked for them.
#[derive(Debug, Default)]
pub struct LogPacker {
    is_batched: bool,
    entries: Vec<LogEntry>,
    batch: LogBatch,
    /// The encoded size of the sources of `batch`.
    source_bytes: usize,
    /// The positions of each task's sources in `batch`.
    task_sources: BTreeMap<String, Vec<u32>>,
}

impl LogPacker {
    /// Creates a packer that makes batches, or else an entry for each line.
    #[must_use]
    pub fn new(is_batched: bool) -> Self {
        Self { is_batched, ..Self::default() }
    }

    /// Returns the approximate memory in bytes that a line takes, beside its text.
    #[must_use]
    pub fn line_overhead(&self) -> usize {
        if self.is_batched { size_of::<(u32, u32, u64)>() } else { size_of::<LogEntry>() }
    }

    /// Appends a line.
    pub fn push(&mut self, line: LogLine<'_>) {
        if !self.is_batched {
            return self.entries.push(line.to_entry());
        }
        let bytes = self.source_bytes + self.batch.text.len() + line.text.len();
        if bytes > MAX_BATCH_BYTES || self.batch.ends.len() == MAX_BATCH_LINES {
            self.close_batch();
        }

        let source = self.source_index(line.source);
        self.batch.source_indexes.push(source);
        self.batch.times.push(line.time);
        self.batch.text.extend_from_slice(line.text);
        self.batch.ends.push(self.batch.text.len() as u32);
    }

    /// Appends an error or a status.
    pub fn push_entry(&mut self, entry: LogEntry) {
        self.close_batch();
        self.entries.push(entry);
    }

    /// Removes and returns everything that has been appended.
    pub fn take(&mut self) -> Vec<LogEntry> {
        self.close_batch();
        std::mem::take(&mut self.entries)
    }

    /// Returns the position of `source` in the batch, adding it if necessary.
    fn source_index(&mut self, source: &LogSource) -> u32 {
        let is_same = |index: &u32| self.batch.sources[*index as usize] == *source;
        let previous = self.batch.source_indexes.last().copied().filter(is_same);
        let earlier = || self.task_sources.get(&source.task_id)?.iter().copied().find(is_same);
        if let Some(index) = previous.or_else(earlier) {
            return index;
        }

        let index = self.batch.sources.len() as u32;
        self.batch.sources.push(source.clone());
        self.source_bytes += source.encoded_len();
        self.task_sources.entry(source.task_id.clone()).or_default().push(index);
        index
    }

    fn close_batch(&mut self) {
        if self.batch.ends.is_empty() {
            return;
        }
        let batch = Some(std::mem::take(&mut self.batch));
        self.entries.push(LogEntry { batch, ..LogEntry::default() });
        self.source_bytes = 0;
        self.task_sources.clear();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lines_unpack_as_they_were_packed() {
        let sources = [("a", 0), ("b", 0), ("a", 1)].map(|(task, stream)| LogSource {
            task_id: task.to_owned(),
            stream,
            ..LogSource::default()
        });
        let text = vec![b'x'; 3 * MAX_BATCH_BYTES];
        let lines = Vec::from_iter((0..3000_usize).map(|number| LogLine {
            source: &sources[number * number % 7 % 3],
            time: number as u64 * 999_999_937,
            text: &text[..if number == 1000 { text.len() } else { number % 90 }],
        }));

        for is_batched in [false, true] {
            let mut packer = LogPacker::new(is_batched);
            lines.iter().for_each(|line| packer.push(*line));
            let entries = packer.take();
            assert!(entries.iter().all(|entry| entry.batch.is_some() == is_batched));
            assert_eq!(entries.len() < 10, is_batched);

            let batches = Vec::from_iter(entries.into_iter().map(LogEntry::into_batch));
            assert!(batches.iter().flat_map(LogBatch::lines).eq(lines.iter().copied()));
            for batch in batches {
                assert!(batch.ends.len() == 1 || batch.text.len() <= MAX_BATCH_BYTES);
                assert!(batch.sources.len() <= sources.len());
            }
        }
    }

    #[test]
    fn lines_end_where_a_batch_is_malformed() {
        for (source_indexes, ends, count) in [
            (vec![0, 0, 0], vec![1, 2, 3], 3),
            (vec![0, 0, 0], vec![3, 0, 3], 1),
            (vec![0, 0, 0], vec![1, 4, 4], 1),
            (vec![0, 1, 0], vec![1, 2, 3], 1),
            (vec![0, 0], vec![1, 2, 3], 2),
        ] {
            let sources = vec![LogSource::default()];
            let text = b"abc".to_vec();
            let batch = LogBatch { sources, source_indexes, times: vec![0; 3], ends, text };
            assert_eq!(batch.lines().count(), count, "{batch:?}");
        }
    }
}
