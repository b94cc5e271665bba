//! The task that ships one container's log.
//!
//! The cursor advances only over lines that have reached the collector's host. After any failure,
//! reading restarts from the cursor, so lines can be repeated but are not skipped.

use std::collections::VecDeque;
use std::fs::{self, File};
use std::io::{self, Write};
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use shoal_proto::backoff::{Backoff, doubled};
use shoal_runtime::{CursorReader, LogCursor, LogEntry};
use tokio::sync::watch;

use super::collector::{Batch, Collector, ShipError};
use super::{Assignment, LogShipper, LogSource, Phase};
use crate::log_reads;

const CURSOR_FILE: &str = "cursor.json";
/// Size of the cursor file. Overwriting it in place is cheap and works on a full disk.
const CURSOR_SIZE: usize = 256;
/// Bounds of the interval between looks at a log. It doubles while there is nothing new.
const MIN_POLL_INTERVAL: Duration = Duration::from_millis(10);
const MAX_POLL_INTERVAL: Duration = Duration::from_millis(400);
/// Bounds of the delay after a failure. It doubles with each consecutive failure.
const MIN_RETRY_INTERVAL: Duration = Duration::from_millis(100);
const MAX_RETRY_INTERVAL: Duration = Duration::from_secs(10);
/// How long the log of a removed container waits for its collector.
const REMOVED_TIMEOUT: Duration = Duration::from_secs(24 * 3600);
/// Approximate number of bytes of a discarded log that are counted in one turn.
const MAX_SKIP_BYTES: usize = 256 << 10;

/// The result of one step.
enum Progress {
    Sent,
    /// Everything was sent, but not all of it has arrived yet.
    InFlight,
    Delivered,
}

struct Follower {
    shipper: LogShipper,
    id: String,
    dir: PathBuf,
    source: Arc<LogSource>,
    /// The position up to which the log is delivered.
    cursor: LogCursor,
    reader: Option<CursorReader>,
    collector: Option<Collector>,
    /// The size in bytes, the end and the number of rejected lines of each unconfirmed batch.
    in_flight: VecDeque<(usize, LogCursor, u64)>,
    /// The number of failures since the last delivery.
    failures: u32,
}

/// Ships the log of the container `id` until the log has ended or the shipper stops.
pub(super) async fn run(
    shipper: LogShipper,
    id: String,
    mut assignment: watch::Receiver<Assignment>,
) {
    let mut follower = Follower::new(&shipper, &id, Arc::clone(&assignment.borrow().source));
    let mut polls = Backoff::new(MIN_POLL_INTERVAL, MAX_POLL_INTERVAL);
    while !shipper.stop.is_cancelled() {
        // Look at the phase before the log: only then is the log's end known to be final.
        let Assignment { source, phase } = assignment.borrow_and_update().clone();
        follower.set_source(source);
        let result = match phase {
            Phase::Discarded => follower.discard().await,
            Phase::Removed { at, .. } if at.elapsed() > REMOVED_TIMEOUT => follower.discard().await,
            _ => follower.step().await,
        };

        if phase != Phase::Running {
            // Old tasks that have a mistyped address must not keep the alert active.
            shipper.set_error(&id, None);
        }
        let delay = match result {
            Ok(Progress::Sent) => {
                polls.reset();
                continue;
            }
            Ok(progress) => {
                let has_log_ended =
                    matches!(progress, Progress::Delivered) && phase != Phase::Running;
                if has_log_ended && shipper.finish(&id, &assignment) {
                    return;
                }
                polls.next_delay()
            }
            Err(error) => follower.fail(&error, phase),
        };
        tokio::select! {
            () = tokio::time::sleep(delay) => {}
            () = shipper.stop.cancelled() => {}
            _ = assignment.changed() => {}
        }
    }

    // The shipper is stopping. Wait for the batches in flight, so that they are not sent again.
    while follower.confirm().is_ok() && !follower.in_flight.is_empty() {
        tokio::time::sleep(MIN_POLL_INTERVAL).await;
    }
}

impl Follower {
    fn new(shipper: &LogShipper, id: &str, source: Arc<LogSource>) -> Self {
        let dir = shipper.root.join(id);
        let saved = fs::read(dir.join(CURSOR_FILE)).unwrap_or_default();
        Self {
            shipper: shipper.clone(),
            id: id.to_owned(),
            dir,
            source,
            cursor: serde_json::from_slice(&saved).unwrap_or_default(),
            reader: None,
            collector: None,
            in_flight: VecDeque::new(),
            failures: 0,
        }
    }

    /// Switches to the settings of a restarted container once no batch is in flight.
    fn set_source(&mut self, source: Arc<LogSource>) {
        if self.in_flight.is_empty() && source != self.source {
            self.source = source;
            self.collector = None;
        }
    }

    fn take_reader(&mut self) -> CursorReader {
        self.reader.take().unwrap_or_else(|| CursorReader::new(&self.dir.join("log"), self.cursor))
    }

    async fn take_collector(&mut self) -> Result<Collector, ShipError> {
        if let Some(collector) = self.collector.take() {
            return Ok(collector);
        }
        // The TLS files may be on any filesystem, so reading them must not take up a turn.
        let source = Arc::clone(&self.source);
        shoal_spawn::blocking(move || Collector::new(&source)).await.map_err(io::Error::from)?
    }

    /// Sends the next batch, if there is one.
    async fn step(&mut self) -> Result<Progress, ShipError> {
        self.confirm()?;
        let idle = if self.in_flight.is_empty() { Progress::Delivered } else { Progress::InFlight };
        if self.reader.as_ref().is_some_and(CursorReader::is_at_end) {
            return Ok(idle);
        }

        // The reader and the collector move to a blocking thread and back.
        let mut collector = self.take_collector().await?;
        let mut reader = self.take_reader();
        let read = log_reads::in_turn(move || -> io::Result<(_, _, Batch)> {
            let batch = collector.read_batch(&mut reader)?;
            Ok((reader, collector, batch))
        });
        let (reader, collector, batch) = read.await??;
        let end = self.reader.insert(reader).cursor();
        let collector = self.collector.insert(collector);
        if batch.lines == 0 {
            return Ok(idle);
        }

        let bytes = batch.bytes.len();
        let rejected = collector.send(batch).await?;
        self.in_flight.push_back((bytes, end, rejected));
        Ok(Progress::Sent)
    }

    /// Advances the cursor over the batches that have arrived.
    fn confirm(&mut self) -> Result<(), ShipError> {
        let Some(collector) = &self.collector else { return Ok(()) };
        if self.in_flight.is_empty() {
            return Ok(());
        }
        let sent: usize = self.in_flight.iter().map(|(bytes, ..)| bytes).sum();
        let mut arrived = sent.saturating_sub(collector.unconfirmed_bytes()?);
        while let Some((bytes, end, rejected)) = self.in_flight.front().copied()
            && bytes <= arrived
        {
            arrived -= bytes;
            self.in_flight.pop_front();
            self.advance(end, rejected);
            if rejected > 0 {
                self.failures = 1;
                self.report("the collector rejects lines; see the agent's log");
            } else if std::mem::take(&mut self.failures) > 0 {
                tracing::info!(container.id = %self.id, "log shipping has resumed");
                self.shipper.set_error(&self.id, None);
            }
        }
        Ok(())
    }

    /// Saves the cursor and counts the lines before it, of which `rejected` were not delivered.
    fn advance(&mut self, end: LogCursor, rejected: u64) {
        let shipped = (end.read - self.cursor.read).saturating_sub(rejected);
        let dropped = end.missed - self.cursor.missed + rejected;
        if dropped > 0 {
            tracing::warn!(
                container.id = %self.id,
                up_to = dropped,
                fix = "check the collector, or raise the log option max-size",
                "log lines were not shipped"
            );
        }
        self.shipper.count(&self.source.driver, |counters| {
            counters.shipped += shipped;
            counters.dropped += dropped;
        });
        self.cursor = end;
        if let Err(error) = self.save_cursor() {
            tracing::debug!(container.id = %self.id, %error, "cannot save the log cursor");
        }
    }

    fn save_cursor(&self) -> io::Result<()> {
        let mut json = serde_json::to_vec(&self.cursor)?;
        json.resize(CURSOR_SIZE, b' ');
        let path = self.dir.join(CURSOR_FILE);
        File::options().write(true).create(true).truncate(false).open(path)?.write_all(&json)
    }

    /// Reports a failure, rewinds to the cursor and returns the delay before the next attempt.
    fn fail(&mut self, error: &ShipError, phase: Phase) -> Duration {
        let driver = &self.source.driver;
        if self.failures == 0 {
            tracing::warn!(container.id = %self.id, %driver, %error, "cannot ship logs; retrying");
        }
        if phase == Phase::Running {
            self.report(&error.to_string());
        }
        self.shipper.count(driver, |counters| counters.failures += 1);
        self.rewind();
        self.failures = self.failures.saturating_add(1);
        doubled(MIN_RETRY_INTERVAL, self.failures - 1, MAX_RETRY_INTERVAL)
    }

    /// Passes an error to the managers, which raise an alert if no delivery follows.
    fn report(&self, error: &str) {
        let LogSource { driver, container, .. } = &*self.source;
        self.shipper.set_error(&self.id, Some(format!("{container} ({driver}): {error}")));
    }

    /// Drops the batches in flight and disconnects, so that reading restarts at the cursor.
    fn rewind(&mut self) {
        self.reader = None;
        self.in_flight.clear();
        self.collector.iter_mut().for_each(Collector::disconnect);
    }

    /// Counts the rest of the log as dropped.
    async fn discard(&mut self) -> Result<Progress, ShipError> {
        self.rewind();
        let mut reader = self.take_reader();
        let mut has_more = true;
        while has_more {
            let skip = move || (skip_entries(&mut reader), reader);
            (has_more, reader) = log_reads::in_turn(skip).await?;
        }
        let end = reader.cursor();
        let undelivered = end.read - self.cursor.read;
        self.advance(end, undelivered);
        Ok(Progress::Delivered)
    }
}

/// Passes over the next entries. Returns whether more may follow.
fn skip_entries(reader: &mut CursorReader) -> bool {
    let mut bytes = 0;
    while bytes < MAX_SKIP_BYTES {
        let Ok(Some(entry)) = reader.next_ready() else { return false };
        bytes += size_of::<LogEntry>() + entry.line.len();
    }
    true
}
