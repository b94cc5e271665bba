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
const PATIENCE: Duration = Duration::from_secs(60);
/// A call that fails after this long had reached a working agent, so the retry deadline is reset.
/// It is longer than the managers' wait for a leader.
const LONG: Duration = Duration::from_secs(10);
/// Delay between retries.
pub(crate) const RETRY: Duration = Duration::from_millis(200);

/// Per task, the timestamp of the last entry shown and the number of entries with that timestamp.
type Shown = BTreeMap<String, (Timestamp, usize)>;

/// A log entry's position relative to the entries already shown.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Place {
    /// The entry was already shown.
    Shown,
    Next,
    /// The last entry shown was not replayed after reconnecting. It was rotated out, so later
    /// entries may be lost too.
    AfterGap,
}

/// Notice printed where log lines may be missing.
pub(crate) const GAP: &str =
    "lines may be missing here: the log was rotated while the connection was down";

/// Deduplicates log entries across reconnects.
#[derive(Debug, Default)]
pub(crate) struct Resume {
    shown: Shown,
    /// Positions reached on the previous connection, up to which entries are replays.
    again: Shown,
}

impl Resume {
    /// Classifies a received entry and records it as shown.
    pub(crate) fn take(&mut self, entry: &LogEntry) -> Place {
        let Some(time) = entry.time else { return Place::Next };
        let order = |time: &Timestamp| (time.seconds, time.nanos);
        let mut place = Place::Next;
        if let Some((last, count)) = self.again.get_mut(&entry.task_id) {
            match order(&time).cmp(&order(last)) {
                Ordering::Less => return Place::Shown,
                Ordering::Equal if *count > 0 => {
                    *count -= 1;
                    return Place::Shown;
                }
                Ordering::Equal => {}
                Ordering::Greater => {
                    let again = self.again.remove(&entry.task_id);
                    if again.as_ref() == self.shown.get(&entry.task_id) {
                        place = Place::AfterGap;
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
        place
    }

    /// Prepares for a new connection. Returns the timestamp to resume from, or `None` if nothing
    /// has been shown.
    pub(crate) fn begin_again(&mut self) -> Option<Timestamp> {
        self.again = self.shown.clone();
        let times = self.shown.values().map(|(time, _)| *time);
        times.min_by_key(|time| (time.seconds, time.nanos))
    }
}

/// Returns whether `status` indicates a connection failure rather than a rejected request.
pub(crate) fn is_broken(status: &Status) -> bool {
    matches!(
        status.code(),
        Code::Unavailable | Code::Unknown | Code::Internal | Code::Cancelled | Code::Aborted
    )
}

/// Returns whether a stream should be reopened because the agent stopped or the stream fell behind.
pub(crate) fn is_over(status: &Status) -> bool {
    is_broken(status) || status.code() == Code::DataLoss
}

/// Retries a call while the agent is unreachable.
///
/// # Errors
///
/// Returns an error if the agent rejects the request or stays unreachable for a minute.
pub(crate) async fn ask_again<T>(
    mut ask: impl AsyncFnMut() -> Result<T, Status>,
) -> Result<T, Status> {
    let mut until = Instant::now() + PATIENCE;
    loop {
        let asked_at = Instant::now();
        match ask().await {
            Err(status) if is_broken(&status) => {
                if asked_at.elapsed() > LONG {
                    until = Instant::now() + PATIENCE;
                }
                if Instant::now() >= until {
                    return Err(Status::unavailable(format!(
                        "the agent is not responding ({}); work that has already started continues",
                        status.message()
                    )));
                }
                tokio::time::sleep(RETRY).await;
            }
            answer => return answer,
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
    fn reconnect_skips_entries_already_shown() {
        let mut resume = Resume::default();
        assert_eq!(resume.begin_again(), None);
        let first = [("a", 1, "x"), ("b", 5, "y"), ("a", 2, "z"), ("a", 2, "z")];
        for (task, at, line) in first {
            assert_eq!(resume.take(&entry(task, at, line)), Place::Next);
        }
        assert_eq!(resume.begin_again().unwrap().seconds, 2);
        let second = [
            ("a", 2, "z"),
            ("b", 4, "old"),
            ("a", 2, "z"),
            ("a", 2, "new"),
            ("b", 5, "y"),
            ("b", 6, "n"),
        ];
        let places = second.map(|(task, at, line)| resume.take(&entry(task, at, line)));
        use Place::{AfterGap, Next, Shown};
        assert_eq!(places, [Shown, Shown, Shown, Next, Shown, Next]);
        // Reconnect a second time.
        assert_eq!(resume.begin_again().unwrap().seconds, 2);
        assert_eq!(resume.take(&entry("a", 2, "z")), Shown);
        assert_eq!(resume.take(&entry("b", 6, "n")), Shown);
        // Log `a` resumes normally, while log `b` has rotated past its last shown entry.
        assert_eq!(resume.begin_again().unwrap().seconds, 2);
        let third = [("a", 2, "z"), ("a", 9, "x"), ("b", 8, "x"), ("b", 9, "x")];
        let places = third.map(|(task, at, line)| resume.take(&entry(task, at, line)));
        assert_eq!(places, [Shown, Next, AfterGap, Next]);
    }
}
