//! Resumes streams after the agent stops, crashes or is upgraded. Log streams restart from the last
//! timestamp and skip entries that were already shown.

use std::cmp::Ordering;
use std::collections::BTreeMap;
use std::time::Duration;

use shoal_proto::Timestamp;
use shoal_proto::v1::LogReadStatus;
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
    /// The time from which tasks that have shown nothing may have new entries, once the server has
    /// reported it. In a search, most tasks show nothing.
    unseen_since: Option<Timestamp>,
}

impl LogCursor {
    /// Creates a cursor for a stream that starts with the last lines as of `tail_at`, if set.
    pub(crate) fn new(tail_at: Option<Timestamp>) -> Self {
        Self { tail_at, ..Self::default() }
    }

    /// Records that the stored lines have been received. Only the first status counts.
    pub(crate) fn mark_caught_up(&mut self, status: &LogReadStatus) {
        if self.unseen_since.is_some() {
            return;
        }
        let started_at = status.started_at.unwrap_or_default();
        self.tail_at = self.tail_at.map(|_| started_at);
        // All stored lines of a missing node are still to come, unless only a tail was requested.
        let lacks_stored_lines = self.tail_at.is_none() && !status.missing_nodes.is_empty();
        self.unseen_since =
            Some(if lacks_stored_lines { Timestamp::default() } else { started_at });
    }

    /// Classifies a received entry of `task` and records it as shown.
    pub(crate) fn observe(&mut self, task: &str, time: Timestamp) -> EntryPosition {
        let order = |time: &Timestamp| (time.seconds, time.nanos);
        if self.omitted_before.is_some_and(|start| order(&time) < order(&start))
            && !self.shown.contains_key(task)
        {
            return EntryPosition::Shown;
        }

        let mut position = EntryPosition::Next;
        if let Some((last, count)) = self.replayed.get_mut(task) {
            match order(&time).cmp(&order(last)) {
                Ordering::Less => return EntryPosition::Shown,
                Ordering::Equal if *count > 0 => {
                    *count -= 1;
                    return EntryPosition::Shown;
                }
                Ordering::Equal => {}
                Ordering::Greater => {
                    let replayed = self.replayed.remove(task);
                    // An unchanged count means that the last entry shown was not replayed.
                    if replayed.as_ref() == self.shown.get(task) {
                        position = EntryPosition::AfterGap;
                    }
                }
            }
        }

        match self.shown.get_mut(task) {
            Some((last, count)) if *last == time => *count += 1,
            Some(shown) => *shown = (time, 1),
            None => {
                self.shown.insert(task.to_owned(), (time, 1));
            }
        }
        position
    }

    /// Prepares for a new connection. Returns the timestamp to resume from, which is not before
    /// `since`, or `None` if the request is to be repeated.
    pub(crate) fn reconnect(&mut self, since: Option<Timestamp>) -> Option<Timestamp> {
        self.replayed = self.shown.clone();
        let times = self.shown.values().map(|(time, _)| *time);
        let order = |time: &Timestamp| (time.seconds, time.nanos);
        // The newest entry limits the effect of a local clock that is ahead.
        let bounds = self.tail_at.zip(times.clone().max_by_key(order));
        self.omitted_before =
            bounds.map(|(start, newest)| std::cmp::min_by_key(start, newest, order));
        let oldest = times.chain(self.unseen_since).min_by_key(order)?;
        Some(std::cmp::max_by_key(oldest, since.unwrap_or_default(), order))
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

    fn at(seconds: i64) -> Timestamp {
        Timestamp { seconds, nanos: 0 }
    }

    #[test]
    fn search_resumes_early_enough_for_tasks_without_a_match() {
        for (tail_at, is_node_missing, shown, since, expected) in [
            (None, false, None, None, 10),
            (Some(at(99)), false, None, None, 10),
            (None, false, Some(20), None, 10),
            (None, false, Some(5), None, 5),
            (None, false, None, Some(at(15)), 15),
            (None, true, Some(20), None, 0),
            (None, true, Some(20), Some(at(3)), 3),
            (Some(at(99)), true, Some(20), None, 10),
        ] {
            let mut cursor = LogCursor::new(tail_at);
            let missing_nodes = vec![Default::default(); usize::from(is_node_missing)];
            cursor.mark_caught_up(&LogReadStatus { started_at: Some(at(10)), missing_nodes });
            if let Some(seconds) = shown {
                cursor.observe("loud", at(seconds));
            }

            assert_eq!(cursor.reconnect(since), Some(at(expected)), "{cursor:?}");
            assert_eq!(cursor.observe("quiet", at(16)), EntryPosition::Next, "{cursor:?}");
        }
    }

    #[test]
    fn reconnect_does_not_add_the_tasks_that_the_tail_left_out() {
        let mut cursor = LogCursor::new(Some(Timestamp { seconds: 10, nanos: 0 }));
        cursor.observe("quiet", at(1));
        cursor.observe("last run", at(9));
        cursor.reconnect(None);
        assert_eq!(cursor.observe("old run", at(5)), EntryPosition::Shown);
        assert_eq!(cursor.observe("new run", at(11)), EntryPosition::Next);
    }

    #[test]
    fn reconnect_skips_entries_already_shown() {
        let mut resume = LogCursor::default();
        assert_eq!(resume.reconnect(None), None);
        let first = [("a", 1, "x"), ("b", 5, "y"), ("a", 2, "z"), ("a", 2, "z")];
        for (task, seconds, _line) in first {
            assert_eq!(resume.observe(task, at(seconds)), EntryPosition::Next);
        }
        assert_eq!(resume.reconnect(None).unwrap().seconds, 2);
        let second = [
            ("a", 2, "z"),
            ("b", 4, "old"),
            ("a", 2, "z"),
            ("a", 2, "new"),
            ("b", 5, "y"),
            ("b", 6, "n"),
        ];
        let positions = second.map(|(task, seconds, _line)| resume.observe(task, at(seconds)));
        use EntryPosition::{AfterGap, Next, Shown};
        assert_eq!(positions, [Shown, Shown, Shown, Next, Shown, Next]);
        // Reconnect a second time.
        assert_eq!(resume.reconnect(None).unwrap().seconds, 2);
        assert_eq!(resume.observe("a", at(2)), Shown);
        assert_eq!(resume.observe("b", at(6)), Shown);
        // Log `a` resumes normally, while log `b` has rotated past its last shown entry.
        assert_eq!(resume.reconnect(None).unwrap().seconds, 2);
        let third = [("a", 2, "z"), ("a", 9, "x"), ("b", 8, "x"), ("b", 9, "x")];
        let positions = third.map(|(task, seconds, _line)| resume.observe(task, at(seconds)));
        assert_eq!(positions, [Shown, Next, AfterGap, Next]);
    }
}
