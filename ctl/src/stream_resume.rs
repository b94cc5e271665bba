//! What is followed goes on when the agent that it comes from is stopped, crashes or is upgraded: it is asked
//! for again; logs from the last lines on, and what was shown already is left out.

use std::cmp::Ordering;
use std::collections::BTreeMap;
use std::time::Duration;

use shoal_proto::Timestamp;
use shoal_proto::v1::LogEntry;
use tokio::time::Instant;
use tonic::{Code, Status};

/// An agent that is not back after this long does not come back by itself.
const PATIENCE: Duration = Duration::from_secs(60);
/// An answer that takes longer to be refused had somebody who worked on it: managers wait for a leader for less.
const LONG: Duration = Duration::from_secs(10);
/// Before something is asked for again.
pub(crate) const RETRY: Duration = Duration::from_millis(200);

/// How far each task's log was shown: the last line's time, and how many lines have that time.
type Shown = BTreeMap<String, (Timestamp, usize)>;

/// Where an entry stands after those that were shown.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Place {
    /// It is one of them.
    Shown,
    Next,
    /// After it was asked again the last one has not come any more: it was deleted, and others with it perhaps.
    AfterGap,
}

/// What is shown in place of lines that may be missing.
pub(crate) const GAP: &str =
    "lines may be missing here: the log was full and went on while nobody could read it";

/// Remembers what was shown.
#[derive(Debug, Default)]
pub(crate) struct Resume {
    shown: Shown,
    /// Of the connection before: what comes again.
    again: Shown,
}

impl Resume {
    /// An entry that has come; it counts as shown.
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

    /// A new connection begins. Returns from which time on it is to tell; none when nothing was
    /// shown yet.
    pub(crate) fn begin_again(&mut self) -> Option<Timestamp> {
        self.again = self.shown.clone();
        let times = self.shown.values().map(|(time, _)| *time);
        times.min_by_key(|time| (time.seconds, time.nanos))
    }
}

/// Whether the connection broke, and not the request.
pub(crate) fn is_broken(status: &Status) -> bool {
    matches!(
        status.code(),
        Code::Unavailable | Code::Unknown | Code::Internal | Code::Cancelled | Code::Aborted
    )
}

/// Whether what was being followed is to be asked for again: the agent was stopped, or could not keep up.
pub(crate) fn is_over(status: &Status) -> bool {
    is_broken(status) || status.code() == Code::DataLoss
}

/// Asks until an agent answers.
///
/// # Errors
/// It answers with a refusal, or nobody does for a minute.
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
                        "the agent does not answer any more ({}); what was begun goes on without it",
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
    fn a_second_connection_shows_what_the_first_has_not() {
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
        // And again, from there.
        assert_eq!(resume.begin_again().unwrap().seconds, 2);
        assert_eq!(resume.take(&entry("a", 2, "z")), Shown);
        assert_eq!(resume.take(&entry("b", 6, "n")), Shown);
        // One log goes on where it was, and of the other what comes next is gone with what was shown.
        assert_eq!(resume.begin_again().unwrap().seconds, 2);
        let third = [("a", 2, "z"), ("a", 9, "x"), ("b", 8, "x"), ("b", 9, "x")];
        let places = third.map(|(task, at, line)| resume.take(&entry(task, at, line)));
        assert_eq!(places, [Shown, Next, AfterGap, Next]);
    }
}
