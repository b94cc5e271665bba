//! Reads the logs of several tasks in time order. A log is opened only when the merge reaches the
//! start of its task, so thousands of consecutive tasks need few file descriptors.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BinaryHeap};
use std::io;
use std::path::{Path, PathBuf};
use std::time::SystemTime;

use shoal_engine::{AsyncLogReader, pack_log_entry};
use shoal_proto::api::log_batch::{LogLine, LogPacker, unix_nanos};
use shoal_proto::v1::{LogEntry, LogSource};
use shoal_runtime::LogQuery;

/// Approximate memory in bytes for the entries of one round.
const ROUND_BYTES: usize = 256 << 10;
/// Maximum number of logs that are opened together.
const MAX_OPENED_TOGETHER: usize = 32;

/// The part of one task's log that is to be read.
pub(super) struct Source {
    pub(super) task: String,
    pub(super) service: String,
    pub(super) slot: u64,
    pub(super) path: PathBuf,
    pub(super) query: LogQuery,
    /// A time before the first line.
    pub(super) start: SystemTime,
    /// A time after the last stored line.
    pub(super) end: SystemTime,
}

impl Source {
    async fn open(&self) -> io::Result<AsyncLogReader> {
        AsyncLogReader::open(self.path.clone(), self.query.clone()).await
    }

    fn origin(&self) -> LogSource {
        LogSource {
            task_id: self.task.clone(),
            service_name: self.service.clone(),
            slot: self.slot,
            ..LogSource::default()
        }
    }
}

/// Narrows `sources` to the last `lines` lines of all of them together.
pub(super) async fn share_tail(sources: &mut Vec<Source>, lines: usize) {
    sources.sort_by_key(|source| Reverse(source.end));
    // The newest `lines` lines so far, as time and source index. The oldest is on top.
    let mut newest = BinaryHeap::new();
    let mut counts = vec![0; sources.len()];
    let mut has_entries = vec![false; sources.len()];

    for (index, source) in sources.iter().enumerate() {
        // Stop once the remaining logs end before the oldest of those lines.
        if newest.len() == lines
            && newest.peek().is_none_or(|Reverse((time, _))| source.end < *time)
        {
            break;
        }
        let Ok(mut reader) = source.open().await else {
            // The merge reports the error.
            counts[index] = lines;
            continue;
        };
        while let Ok(Some(entry)) = reader.next_ready().await {
            has_entries[index] = true;
            if source.query.counts_toward_tail(&entry) {
                newest.push(Reverse((entry.time, index)));
            }
            if newest.len() > lines {
                newest.pop();
            }
        }
    }

    if newest.len() < lines {
        // Every line is wanted. With an exact count, a line that is written before the log is
        // opened again would displace the oldest.
        for (index, source) in sources.iter().enumerate() {
            if has_entries[index] || !source.query.until_now {
                counts[index] = lines;
            }
        }
    } else {
        newest.into_iter().for_each(|Reverse((_, index))| counts[index] += 1);
    }
    sources.iter_mut().zip(counts).for_each(|(source, count)| source.query.tail = Some(count));
    // A followed log may gain lines.
    sources.retain(|source| source.query.tail != Some(0) || !source.query.until_now);
}

/// The next item of a log.
enum Head {
    /// The log is to be opened.
    Unread,
    Line(shoal_runtime::LogEntry),
    /// The error that ends the log.
    Error(String),
}

/// A k-way merge of logs.
pub(super) struct MergedLogs {
    sources: Vec<Source>,
    /// The fields that the lines of each source share.
    origins: Vec<LogSource>,
    packer: LogPacker,
    /// The open logs by index in `sources`.
    readers: BTreeMap<usize, AsyncLogReader>,
    /// Each log's head by time and index.
    heads: BTreeMap<(SystemTime, usize), Head>,
    /// Followed logs that have no unread lines.
    idle: Vec<usize>,
    /// Whether a round has been read. A log that is missing before that is not part of the result.
    has_begun: bool,
}

impl MergedLogs {
    pub(super) fn new(sources: Vec<Source>, packer: LogPacker) -> Self {
        let starts = sources.iter().map(|source| source.start).zip(0..);
        Self {
            heads: starts.map(|start| (start, Head::Unread)).collect(),
            origins: sources.iter().map(Source::origin).collect(),
            sources,
            packer,
            readers: BTreeMap::new(),
            idle: Vec::new(),
            has_begun: false,
        }
    }

    /// Returns the time from which lines were left unread by the last round, if any were.
    pub(super) fn backlog(&self) -> Option<SystemTime> {
        self.heads.keys().next().map(|(time, _)| *time)
    }

    /// Returns whether all logs are closed.
    pub(super) fn is_finished(&self) -> bool {
        self.heads.is_empty() && self.idle.is_empty()
    }

    /// Reads the next entries. `is_removed` reports whether a task will write no more lines.
    pub(super) async fn read_round(&mut self, is_removed: impl Fn(&str) -> bool) -> Vec<LogEntry> {
        for index in std::mem::take(&mut self.idle) {
            let is_deleted =
                self.readers.get(&index).is_some_and(AsyncLogReader::was_removed_early);
            let source = &mut self.sources[index];
            // Close the log once it is drained, so that deleting it frees its disk space.
            source.query.until_now = is_deleted || is_removed(&source.task);
            let is_behind = false;
            self.advance(index, is_behind).await;
        }

        let mut bytes = 0;
        while bytes < ROUND_BYTES
            && let Some(((time, index), head)) = self.heads.pop_first()
        {
            bytes += self.packer.line_overhead();
            match head {
                Head::Unread => {
                    self.open_with_peers(time, index).await;
                    self.advance(index, false).await;
                }
                Head::Line(line) => {
                    bytes += line.line.len();
                    pack_log_entry(&mut self.packer, &mut self.origins[index], &line);
                    match self.readers.get_mut(&index).and_then(AsyncLogReader::next_buffered) {
                        Some(next) => drop(self.heads.insert((next.time, index), Head::Line(next))),
                        None => self.advance(index, true).await,
                    }
                }
                Head::Error(error) => {
                    let source = &self.origins[index];
                    let entry = LogLine { source, time: unix_nanos(time), text: &[] }.to_entry();
                    self.packer.push_entry(LogEntry { error, ..entry });
                }
            }
        }
        self.has_begun = true;
        self.packer.take()
    }

    /// Opens the log `index` together with the next logs that have the same `start`, as those of
    /// running tasks and of requests do. [`Self::read_line`] opens any log that this leaves out.
    async fn open_with_peers(&mut self, start: SystemTime, index: usize) {
        // After the first round, each log must be checked for its deletion.
        if self.has_begun || self.readers.contains_key(&index) {
            return;
        }
        let peers = self.heads.iter().map_while(|((time, peer), head)| {
            (*time == start && matches!(head, Head::Unread)).then_some(*peer)
        });
        let indexes = Vec::from_iter(std::iter::once(index).chain(peers).take(MAX_OPENED_TOGETHER));

        let sources = indexes.iter().map(|index| &self.sources[*index]);
        let logs = sources.map(|source| (source.path.clone(), source.query.clone())).collect();
        let readers = AsyncLogReader::open_several(logs).await;
        self.readers.extend(indexes.into_iter().zip(readers));
    }

    /// Queues the next entry of a log. An error becomes its last entry. `is_behind` is set unless
    /// the previous read found no line.
    async fn advance(&mut self, index: usize, is_behind: bool) {
        let read = self.read_line(index, is_behind).await;
        let source = &self.sources[index];
        match read {
            Ok((Some(line), reader)) => {
                self.heads.insert((line.time, index), Head::Line(line));
                self.readers.insert(index, reader);
            }
            // The log is not followed, so dropping the reader closes it.
            Ok((None, _)) if source.query.until_now => {}
            Ok((None, reader)) => {
                self.idle.push(index);
                self.readers.insert(index, reader);
            }
            Err(error) => {
                tracing::warn!(task.id = source.task, %error, "cannot read the log");
                let service = &source.service;
                let slot = source.slot;
                let now = SystemTime::now();
                let error = format!("{service}.{slot}: its log cannot be read: {error}");
                self.heads.insert((now, index), Head::Error(error));
            }
        }
    }

    /// Takes the reader of a log, or opens it, and returns it with its next line.
    async fn read_line(
        &mut self,
        index: usize,
        is_behind: bool,
    ) -> io::Result<(Option<shoal_runtime::LogEntry>, AsyncLogReader)> {
        let source = &self.sources[index];
        let deleted =
            || io::Error::other("it was deleted during the read, so lines may be missing");
        let mut reader = match self.readers.remove(&index) {
            Some(reader) => reader,
            None if self.has_begun && !source.path.parent().is_some_and(Path::exists) => {
                return Err(deleted());
            }
            None => source.open().await?,
        };

        match reader.next_ready().await? {
            None if is_behind && reader.was_removed_early() => Err(deleted()),
            line => Ok((line, reader)),
        }
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    /// Writes a log with one line at each of `seconds`.
    fn source(dir: &Path, seconds: &[u64]) -> Source {
        let line = |second| {
            let time = format!("1970-01-01T00:00:{second:02}.000000000Z");
            format!("{{\"log\":\"x\\n\",\"stream\":\"stdout\",\"time\":\"{time}\"}}\n")
        };
        let task = seconds[0].to_string();
        let path = dir.join(&task);
        std::fs::write(&path, seconds.iter().map(line).collect::<String>()).unwrap();
        let [start, end] = [seconds[0], seconds[seconds.len() - 1]]
            .map(|second| SystemTime::UNIX_EPOCH + Duration::from_secs(second));
        let query = LogQuery { until_now: true, ..LogQuery::default() };
        Source { task, service: "web".to_owned(), slot: 2, path, query, start, end }
    }

    async fn read(sources: Vec<Source>) -> Vec<i64> {
        let entries = MergedLogs::new(sources, LogPacker::default()).read_round(|_| false).await;
        entries.iter().map(|entry| entry.time.unwrap().seconds).collect()
    }

    #[tokio::test]
    async fn merges_by_time_and_shares_a_tail() {
        let dir = tempfile::tempdir().unwrap();
        let sources = || Vec::from([[4, 6], [1, 2], [3, 5]].map(|log| source(dir.path(), &log)));
        assert_eq!(read(sources()).await, [1, 2, 3, 4, 5, 6]);
        let mut last = sources();
        share_tail(&mut last, 3).await;
        assert_eq!(read(last).await, [4, 5, 6]);

        // A log gains a line after its lines have been counted.
        let mut all = sources();
        share_tail(&mut all, 10).await;
        source(dir.path(), &[4, 6, 7]);
        assert_eq!(read(all).await, [1, 2, 3, 4, 5, 6, 7]);
    }

    #[tokio::test]
    async fn merges_more_logs_of_one_start_than_are_opened_together() {
        let dir = tempfile::tempdir().unwrap();
        let start = SystemTime::UNIX_EPOCH;
        let sources =
            (1..=50).rev().map(|second| Source { start, ..source(dir.path(), &[second]) });
        let sources = Vec::from_iter(sources);
        std::fs::remove_file(dir.path().join("50")).unwrap();
        assert_eq!(read(sources).await, Vec::from_iter(1..50));
    }

    #[tokio::test]
    async fn reports_deleted_log_only_to_a_reader_that_is_behind() {
        for is_behind in [false, true] {
            let dir = tempfile::tempdir().unwrap();
            let source = Source { query: LogQuery::default(), ..source(dir.path(), &[1, 2]) };
            let mut logs = MergedLogs::new(vec![source], LogPacker::default());
            match is_behind {
                true => logs.advance(0, false).await,
                false => assert_eq!(logs.read_round(|_| false).await.len(), 2),
            }
            logs.heads.retain(|_, head| !matches!(head, Head::Unread));
            drop(dir);
            let entries = logs.read_round(|_| false).await;
            assert_eq!(entries.iter().any(|entry| entry.error.contains("deleted")), is_behind);
            assert!(logs.is_finished());
        }
    }

    #[tokio::test]
    async fn reports_log_that_is_deleted_before_its_turn() {
        let dir = tempfile::tempdir().unwrap();
        let mut logs = MergedLogs::new(vec![source(dir.path(), &[1])], LogPacker::default());
        logs.has_begun = true;
        drop(dir);
        assert!(logs.read_round(|_| false).await[0].error.contains("deleted"));
    }

    #[tokio::test]
    async fn reports_unreadable_log_once() {
        // A directory can be opened but not read.
        let dir = tempfile::tempdir().unwrap();
        let source = Source { path: dir.path().to_owned(), ..source(dir.path(), &[1]) };
        let mut logs = MergedLogs::new(vec![source], LogPacker::default());
        let entries = logs.read_round(|_| false).await;
        assert!(
            entries.len() == 1 && entries[0].error.starts_with("web.2: its log"),
            "{entries:?}"
        );
        assert!(logs.is_finished());
    }
}
