//! Reads container logs for async code, without delaying its other tasks.
//!
//! Any number of clients may each ask for a scan of a large log. Reads therefore run on blocking
//! threads in short turns, first come first served, and only as many at once as there are CPUs. A
//! waiting reader occupies no thread, and a reader that is dropped causes no more work.
//!
//! A client's pattern can make one turn last for seconds. Searches therefore have turns of their
//! own, and delay neither other reads nor log shipping.

use std::collections::VecDeque;
use std::io;
use std::num::NonZero;
use std::path::{Path, PathBuf};
use std::sync::{Arc, LazyLock};
use std::time::{Duration, Instant};

use shoal_proto::api::log_batch::{LogLine, LogPacker, unix_nanos};
use shoal_proto::api::log_pattern::{LogPattern, PatternError};
use shoal_proto::api::time::system_time;
use shoal_proto::panic_scope::catch_future;
use shoal_proto::v1::{LogOptions, LogSource, LogStream};
use shoal_runtime::{LineFilter, LogEntry, LogQuery, LogReader, LogStep};
use tokio::sync::Semaphore;
use tokio_util::task::AbortOnDropHandle;

/// Approximate memory in bytes for the entries that a reader fetches in one turn.
const MAX_BATCH_BYTES: usize = 128 << 10;
/// Minimum number of concurrent turns, so that one slow read does not stop all others.
const MIN_TURNS: usize = 2;
/// Time after which a turn opens no further log.
const MAX_OPEN_TIME: Duration = Duration::from_millis(2);

static TURNS: LazyLock<Semaphore> = LazyLock::new(|| Semaphore::new(concurrent_turns()));
static SEARCH_TURNS: LazyLock<Semaphore> = LazyLock::new(|| Semaphore::new(concurrent_turns()));

fn concurrent_turns() -> usize {
    std::thread::available_parallelism().map_or(1, NonZero::get).max(MIN_TURNS)
}

fn turns_for(query: &LogQuery) -> &'static Semaphore {
    if query.filter.is_some() { &SEARCH_TURNS } else { &TURNS }
}

/// Waits for a turn and runs `read` on a blocking thread. `read` must do a bounded amount of work,
/// and must not wait for a peer.
///
/// # Errors
///
/// Fails if the runtime is shutting down.
pub(crate) async fn in_turn<T: Send + 'static>(
    read: impl FnOnce() -> T + Send + 'static,
) -> io::Result<T> {
    in_turn_of(&TURNS, read).await
}

/// Implements [`in_turn`] for one of `turns`.
async fn in_turn_of<T: Send + 'static>(
    turns: &'static Semaphore,
    read: impl FnOnce() -> T + Send + 'static,
) -> io::Result<T> {
    // The semaphore assigns turns to its waiters, polled or not. A stream whose client has stalled
    // is not polled, so it would keep its turn unless a separate task did the waiting.
    let task = shoal_spawn::task(catch_future(async move {
        let turn = turns.acquire().await.map_err(io::Error::other)?;
        let output = shoal_spawn::blocking(move || {
            // The turn lasts until the read ends, even if the caller is canceled.
            let _turn = turn;
            read()
        });
        Ok(output.await?)
    }));
    AbortOnDropHandle::new(task).await?.unwrap_or_else(|_| panic!("a log read has panicked"))
}

#[derive(Debug)]
struct Grep(LogPattern);

impl LineFilter for Grep {
    fn matches(&self, line: &[u8]) -> bool {
        self.0.is_match(line)
    }

    fn find_candidate(&self, records: &[u8]) -> Option<usize> {
        self.0.find_in_json(records)
    }
}

/// Returns the query for the lines that a request selects.
///
/// # Errors
///
/// Fails if the search pattern is malformed or too large.
pub fn log_query(options: &LogOptions) -> Result<LogQuery, PatternError> {
    let filter: Option<Arc<dyn LineFilter>> = match options.grep.as_str() {
        "" => None,
        pattern => Some(Arc::new(Grep(LogPattern::new(pattern)?))),
    };
    Ok(LogQuery {
        tail: options.tail.and_then(|lines| usize::try_from(lines).ok()),
        since: options.since.as_ref().map(system_time),
        until: options.until.as_ref().map(system_time),
        filter,
        until_now: !options.follow,
    })
}

/// Appends `entry` to `packer`. `source` names its log, and takes on its stream and its ending.
pub fn pack_log_entry(packer: &mut LogPacker, source: &mut LogSource, entry: &LogEntry) {
    source.set_stream(if entry.stderr { LogStream::Stderr } else { LogStream::Stdout });
    source.partial = entry.unfinished;
    packer.push(LogLine { source, time: unix_nanos(entry.time), text: &entry.line });
}

/// A [`LogReader`] for async code.
pub struct AsyncLogReader {
    /// `None` during a turn, and after a turn that failed or was canceled.
    reader: Option<LogReader>,
    batch: Batch,
    turns: &'static Semaphore,
    /// Whether the log is followed, so that it may continue after its end.
    follows: bool,
}

/// The result of one turn.
#[derive(Default)]
struct Batch {
    entries: VecDeque<LogEntry>,
    /// The failure that follows the entries.
    error: Option<io::Error>,
    has_reached_end: bool,
}

impl AsyncLogReader {
    /// Opens the log at `path`. A missing log is treated as empty.
    ///
    /// # Errors
    ///
    /// Fails if an existing log file cannot be opened.
    pub async fn open(path: PathBuf, query: LogQuery) -> io::Result<Self> {
        in_turn(move || Self::open_blocking(&path, query)).await?
    }

    /// Opens as many of the first of `logs` as one turn allows, and reads their first entries. For
    /// a short log, a turn of its own costs more than the read. Stops before a log that cannot be
    /// opened, whose error [`Self::open`] returns.
    pub async fn open_several(logs: Vec<(PathBuf, LogQuery)>) -> Vec<Self> {
        let Some(turns) = logs.first().map(|(_, query)| turns_for(query)) else {
            return Vec::new();
        };
        let open = move || {
            let started = Instant::now();
            let mut opened = Vec::new();
            for (path, query) in logs {
                let Ok(mut log) = Self::open_blocking(&path, query) else { break };
                // A search must not run in the turn of a plain read.
                if std::ptr::eq(log.turns, turns) {
                    log.batch = log.reader.as_mut().map(read_batch).unwrap_or_default();
                }
                opened.push(log);
                if started.elapsed() >= MAX_OPEN_TIME {
                    break;
                }
            }
            opened
        };
        in_turn_of(turns, open).await.unwrap_or_default()
    }

    fn open_blocking(path: &Path, query: LogQuery) -> io::Result<Self> {
        let (turns, follows) = (turns_for(&query), !query.until_now);
        let reader = Some(LogReader::open(path, query)?);
        Ok(Self { reader, batch: Batch::default(), turns, follows })
    }

    /// Returns the next entry, or `None` if the log has no more at the time of this call.
    ///
    /// # Errors
    ///
    /// Fails if the log cannot be read, or if an earlier call was canceled.
    pub async fn next_ready(&mut self) -> io::Result<Option<LogEntry>> {
        if self.follows {
            // The end that an earlier call found may be out of date.
            self.batch.has_reached_end = false;
        }
        loop {
            if let Some(entry) = self.batch.entries.pop_front() {
                return Ok(Some(entry));
            }
            if let Some(error) = self.batch.error.take() {
                return Err(error);
            }
            // Polling an idle log needs no thread.
            if self.batch.has_reached_end || self.reader.as_ref().is_some_and(LogReader::is_drained)
            {
                return Ok(None);
            }

            let mut reader = self.reader.take().ok_or(io::ErrorKind::Interrupted)?;
            let read = move || (read_batch(&mut reader), reader);
            let (batch, reader) = in_turn_of(self.turns, read).await?;
            self.batch = batch;
            self.reader = Some(reader);
        }
    }

    /// Returns the next entry if it has already been read from the disk.
    pub fn next_buffered(&mut self) -> Option<LogEntry> {
        self.batch.entries.pop_front()
    }

    /// Returns whether the log was removed before this reader reached its end.
    #[must_use]
    pub fn was_removed_early(&self) -> bool {
        self.reader.as_ref().is_some_and(LogReader::was_removed_early)
    }

    /// Returns whether the most recent lines were dropped because the disk is full.
    #[must_use]
    pub fn has_dropped_tail(&self) -> bool {
        self.reader.as_ref().is_some_and(LogReader::has_dropped_tail)
    }
}

fn read_batch(reader: &mut LogReader) -> Batch {
    let mut batch = Batch::default();
    let mut bytes = 0;
    while bytes < MAX_BATCH_BYTES {
        match reader.step() {
            Ok(LogStep::Entry(entry)) => {
                bytes += size_of::<LogEntry>() + entry.line.len();
                batch.entries.push_back(entry);
            }
            Ok(LogStep::Skipped) => break,
            Ok(LogStep::End) => return Batch { has_reached_end: true, ..batch },
            Err(error) => return Batch { error: Some(error), ..batch },
        }
    }
    batch
}

#[cfg(test)]
mod tests {
    use std::pin::pin;
    use std::task::{Context, Waker};
    use std::time::{Duration, SystemTime};

    use tokio::runtime::Builder;

    use super::*;

    /// Writes a log of 4 MiB, in which only the last line is from after the first second.
    fn large_log(dir: &tempfile::TempDir) -> PathBuf {
        let line = |text: &str, second: u32| {
            let time = format!("1970-01-01T00:00:0{second}.000000000Z");
            format!("{{\"log\":\"{text}\\n\",\"stream\":\"stdout\",\"time\":\"{time}\"}}\n")
        };
        let path = dir.path().join("log");
        std::fs::write(&path, line(&"x".repeat(4096), 0).repeat(1024) + &line("last", 2)).unwrap();
        path
    }

    #[tokio::test]
    async fn other_tasks_run_throughout_a_read() {
        let dir = tempfile::tempdir().unwrap();
        let path = large_log(&dir);
        let second = Some(SystemTime::UNIX_EPOCH + Duration::from_secs(1));
        // This pattern has no literal text, so every line is decoded.
        let search = LogOptions { grep: "^.{4}$".to_owned(), ..LogOptions::default() };
        for (query, expected_lines) in [
            (log_query(&search).unwrap(), 1),
            (LogQuery { until: second, ..LogQuery::default() }, 1024),
            (LogQuery { tail: Some(1000), ..LogQuery::default() }, 1000),
            (LogQuery::default(), 1025),
        ] {
            let mut reader = AsyncLogReader::open(path.clone(), query.clone()).await.unwrap();
            let mut read = pin!(async {
                let mut lines = 0;
                while reader.next_ready().await.unwrap().is_some() {
                    lines += 1;
                }
                lines
            });

            // The runtime has one thread, on which others can run whenever the read returns to it.
            let mut polls = 0;
            let lines = std::future::poll_fn(|context| {
                polls += 1;
                read.as_mut().poll(context)
            });
            assert_eq!(lines.await, expected_lines, "{query:?}");
            assert!(polls >= 12, "{query:?} read 4 MiB in {polls} polls");
        }
    }

    #[tokio::test]
    async fn opens_several_logs_up_to_the_first_failure() {
        let dir = tempfile::tempdir().unwrap();
        let path = large_log(&dir);
        let query = LogQuery { tail: Some(1), until_now: true, ..LogQuery::default() };
        let paths = [path.clone(), dir.path().join("missing"), path.join("below-a-file"), path];
        let mut logs = Vec::from(paths.map(|path| (path, query.clone())));

        let mut lines = Vec::new();
        loop {
            let opened = AsyncLogReader::open_several(logs.clone()).await;
            if opened.is_empty() {
                break;
            }
            logs.drain(..opened.len());
            for mut reader in opened {
                lines.push(reader.next_ready().await.unwrap().map(|entry| entry.line));
                assert!(reader.next_ready().await.unwrap().is_none());
            }
        }
        assert_eq!((lines, logs.len()), (vec![Some(b"last".to_vec()), None], 2));
    }

    #[tokio::test]
    async fn slow_searches_delay_only_other_searches() {
        let dir = tempfile::tempdir().unwrap();
        let path = large_log(&dir);
        let turns = concurrent_turns().try_into().unwrap();
        let slow_searches = SEARCH_TURNS.acquire_many(turns).await.unwrap();

        let query = log_query(&LogOptions { grep: "x".to_owned(), ..LogOptions::default() });
        let mut search = AsyncLogReader::open(path.clone(), query.unwrap()).await.unwrap();
        let found = shoal_spawn::task(async move { search.next_ready().await.unwrap() });
        let mut plain = AsyncLogReader::open(path, LogQuery::default()).await.unwrap();
        while plain.next_ready().await.unwrap().is_some() {}
        assert!(!found.is_finished());

        drop(slow_searches);
        assert!(found.await.unwrap().is_some());
    }

    #[test]
    fn waiting_readers_hold_no_thread_and_stalled_readers_no_turn() {
        let runtime = Builder::new_current_thread().enable_time().max_blocking_threads(1).build();
        runtime.unwrap().block_on(async {
            let turns = concurrent_turns();
            let taken = TURNS.acquire_many(turns.try_into().unwrap()).await.unwrap();
            let (sender, reads) = std::sync::mpsc::channel();
            let mut stalled = Vec::new();
            for sender in vec![sender; turns] {
                let mut read = Box::pin(in_turn(move || sender.send(())));
                assert!(read.as_mut().poll(&mut Context::from_waker(Waker::noop())).is_pending());
                stalled.push(read);
            }

            // Tasks and the only blocking thread both work in order, so a read would precede this.
            shoal_spawn::task(async { shoal_spawn::blocking(|| ()).await }).await.unwrap().unwrap();
            assert_eq!(reads.try_iter().count(), 0);

            drop(taken);
            let later = tokio::time::timeout(Duration::from_secs(60), in_turn(|| ())).await;
            later.expect("a turn should be free").unwrap();
            assert_eq!(reads.try_iter().count(), turns);
        });
    }
}
