//! Resumes streams after the agent stops, crashes or is upgraded. Log streams restart from the last
//! timestamp and skip entries that were already shown.

use std::cmp::Ordering;
use std::collections::BTreeMap;
use std::time::Duration;

use shoal_proto::Timestamp;
use shoal_proto::v1::LogEntry;
use tokio::time::Instant;
use tonic::{Code, Status};

/// How long to keep retrying before giving up on the agent.
const RECONNECT_TIMEOUT: Duration = Duration::from_secs(60);
/// A call that fails after this long had reached a working agent, so the retry deadline is reset.
/// It is longer than the managers' wait for a leader.
const SLOW_FAILURE_THRESHOLD: Duration = Duration::from_secs(10);
/// Delay between retries.
pub(crate) const RETRY_INTERVAL: Duration = Duration::from_millis(200);

/// Per task, the timestamp of the last entry shown and the number of entries with that timestamp.
type Shown = BTreeMap<String, (Timestamp, usize)>;

/// A log entry's position relative to the entries already shown.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum EntryPosition {
    /// The entry was already shown.
    Shown,
    Next,
    /// The last entry shown was not replayed after reconnecting. It was rotated out, so later
    /// entries may be lost too.
    AfterGap,
}

/// Notice printed where log lines may be missing.
pub(crate) const GAP_NOTICE: &str =
    "lines may be missing here: the log was rotated while the connection was down";

/// Deduplicates log entries across reconnects.
#[derive(Debug, Default)]
pub(crate) struct LogCursor {
    shown: Shown,
    /// Positions reached on the previous connection, up to which entries are replays.
    replayed: Shown,
    /// When reading began, if only the last lines were requested.
    tail_at: Option<Timestamp>,
    /// Entries before this time are skipped for tasks that have shown nothing. The tail left them
    /// out, but a resumed stream has no tail.
    omitted_before: Option<Timestamp>,
}

impl LogCursor {
    /// Creates a cursor for a stream that starts with the last lines as of `tail_at`, if set.
    pub(crate) fn new(tail_at: Option<Timestamp>) -> Self {
        Self { tail_at, ..Self::default() }
    }

    /// Classifies a received entry and records it as shown.
    pub(crate) fn observe(&mut self, entry: &LogEntry) -> EntryPosition {
        let Some(time) = entry.time else { return EntryPosition::Next };
        let order = |time: &Timestamp| (time.seconds, time.nanos);
        if self.omitted_before.is_some_and(|start| order(&time) < order(&start))
            && !self.shown.contains_key(&entry.task_id)
        {
            return EntryPosition::Shown;
        }

        let mut position = EntryPosition::Next;
        if let Some((last, count)) = self.replayed.get_mut(&entry.task_id) {
            match order(&time).cmp(&order(last)) {
                Ordering::Less => return EntryPosition::Shown,
                Ordering::Equal if *count > 0 => {
                    *count -= 1;
                    return EntryPosition::Shown;
                }
                Ordering::Equal => {}
                Ordering::Greater => {
                    let replayed = self.replayed.remove(&entry.task_id);
                    // An unchanged count means that the last entry shown was not replayed.
                    if replayed.as_ref() == self.shown.get(&entry.task_id) {
                        position = EntryPosition::AfterGap;
                    }
                }
            }
        }

        let (last, count) = self.shown.entry(entry.task_id.clone()).or_insert((time, 0));
        if time == *last {
            *count += 1;
        } else {
            (*last, *count) = (time, 1);
        }
        position
    }

    /// Prepares for a new connection. Returns the timestamp to resume from, or `None` if nothing
    /// has been shown.
    pub(crate) fn reconnect(&mut self) -> Option<Timestamp> {
        self.replayed = self.shown.clone();
        let times = self.shown.values().map(|(time, _)| *time);
        let order = |time: &Timestamp| (time.seconds, time.nanos);
        // The newest entry limits the effect of a local clock that is ahead.
        let bounds = self.tail_at.zip(times.clone().max_by_key(order));
        self.omitted_before =
            bounds.map(|(start, newest)| std::cmp::min_by_key(start, newest, order));
        times.min_by_key(order)
    }
}

/// Returns whether `status` indicates a connection failure rather than a rejected request.
pub(crate) fn is_connection_error(status: &Status) -> bool {
    matches!(
        status.code(),
        Code::Unavailable | Code::Unknown | Code::Internal | Code::Cancelled | Code::Aborted
    )
}

/// Returns whether a stream should be reopened because the agent stopped or the stream fell behind.
pub(crate) fn should_reconnect(status: &Status) -> bool {
    is_connection_error(status) || status.code() == Code::DataLoss
}

/// Retries a call while the agent is unreachable.
///
/// # Errors
///
/// Returns an error if the agent rejects the request or stays unreachable for a minute.
pub(crate) async fn with_retry<T>(
    mut call: impl AsyncFnMut() -> Result<T, Status>,
) -> Result<T, Status> {
    let mut until = Instant::now() + RECONNECT_TIMEOUT;
    loop {
        let started_at = Instant::now();
        match call().await {
            Err(status) if is_connection_error(&status) => {
                if started_at.elapsed() > SLOW_FAILURE_THRESHOLD {
                    until = Instant::now() + RECONNECT_TIMEOUT;
                }
                if Instant::now() >= until {
                    return Err(Status::unavailable(format!(
                        "the agent is not responding ({}); work that has already started continues",
                        status.message()
                    )));
                }
                tokio::time::sleep(RETRY_INTERVAL).await;
            }
            result => return result,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn entry(task: &str, seconds: i64, line: &str) -> LogEntry {
        LogEntry {
            task_id: task.to_owned(),
            time: Some(Timestamp { seconds, nanos: 0 }),
            line: line.as_bytes().to_vec(),
            ..LogEntry::default()
        }
    }

    #[test]
    fn reconnect_does_not_add_the_tasks_that_the_tail_left_out() {
        let mut cursor = LogCursor::new(Some(Timestamp { seconds: 10, nanos: 0 }));
        cursor.observe(&entry("quiet", 1, "a"));
        cursor.observe(&entry("last run", 9, "b"));
        cursor.reconnect();
        assert_eq!(cursor.observe(&entry("old run", 5, "c")), EntryPosition::Shown);
        assert_eq!(cursor.observe(&entry("new run", 11, "d")), EntryPosition::Next);
    }

    #[test]
    fn reconnect_skips_entries_already_shown() {
        let mut resume = LogCursor::default();
        assert_eq!(resume.reconnect(), None);
        let first = [("a", 1, "x"), ("b", 5, "y"), ("a", 2, "z"), ("a", 2, "z")];
        for (task, at, line) in first {
            assert_eq!(resume.observe(&entry(task, at, line)), EntryPosition::Next);
        }
        assert_eq!(resume.reconnect().unwrap().seconds, 2);
        let second = [
            ("a", 2, "z"),
            ("b", 4, "old"),
            ("a", 2, "z"),
            ("a", 2, "new"),
            ("b", 5, "y"),
            ("b", 6, "n"),
        ];
        let positions = second.map(|(task, at, line)| resume.observe(&entry(task, at, line)));
        use EntryPosition::{AfterGap, Next, Shown};
        assert_eq!(positions, [Shown, Shown, Shown, Next, Shown, Next]);
        // Reconnect a second time.
        assert_eq!(resume.reconnect().unwrap().seconds, 2);
        assert_eq!(resume.observe(&entry("a", 2, "z")), Shown);
        assert_eq!(resume.observe(&entry("b", 6, "n")), Shown);
        // Log `a` resumes normally, while log `b` has rotated past its last shown entry.
        assert_eq!(resume.reconnect().unwrap().seconds, 2);
        let third = [("a", 2, "z"), ("a", 9, "x"), ("b", 8, "x"), ("b", 9, "x")];
        let positions = third.map(|(task, at, line)| resume.observe(&entry(task, at, line)));
        assert_eq!(positions, [Shown, Next, AfterGap, Next]);
    }
}
