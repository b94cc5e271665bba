//! Tracks a client's position in a task's log, so that reading can resume after the agent
//! reconnects. A position is a timestamp and the number of lines seen with that timestamp.

use shoal_proto::Timestamp;
use shoal_proto::v1::LogOptions;

/// How a received line relates to the lines already delivered.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Place {
    /// A duplicate: it was already delivered or will be sent again.
    Read,
    Next,
    /// The last delivered line is no longer in the log, so lines may be missing before this one.
    AfterGap,
}

/// A client's read position in one task's log.
#[derive(Debug)]
pub(crate) struct Progress {
    /// ID of the active request, if any.
    question: Option<String>,
    /// Options that select the remaining lines.
    rest: LogOptions,
    /// Number of delivered lines whose timestamp is `rest.since`.
    seen: usize,
    /// Number of those lines that the current request has yet to repeat.
    again: usize,
}

impl Progress {
    pub(crate) fn new(options: LogOptions) -> Self {
        Self { question: None, rest: options, seen: 0, again: 0 }
    }

    /// Returns the options for the next request, or `None` if a request is active.
    pub(crate) fn missing(&self) -> Option<LogOptions> {
        self.question.is_none().then_some(self.rest)
    }

    /// Records that a request for the remaining lines was sent at `now`.
    pub(crate) fn asked(&mut self, question: String, now: Timestamp) {
        if self.rest.tail == 0 {
            // With tail=0, a resumed request must return every line written from now on.
            (self.rest.tail, self.rest.since) = (-1, Some(now));
        }
        self.question = Some(question);
        self.again = self.seen;
    }

    /// Records that a request was interrupted.
    pub(crate) fn lose(&mut self, question: &str) {
        if self.question.as_deref() == Some(question) {
            self.question = None;
        }
    }

    /// Classifies a received line and advances the position.
    pub(crate) fn take(&mut self, question: &str, time: Option<Timestamp>) -> Place {
        // Drop lines from an interrupted request; the next request repeats them.
        if self.question.as_deref() != Some(question) {
            return Place::Read;
        }
        let mut place = Place::Next;
        if time != self.rest.since {
            if self.again > 0 && self.again == self.seen {
                place = Place::AfterGap;
            }
            (self.rest.since, self.seen, self.again) = (time, 0, 0);
        } else if self.again > 0 {
            self.again -= 1;
            return Place::Read;
        }
        self.rest.tail = -1;
        self.seen += 1;
        place
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(seconds: i64) -> Option<Timestamp> {
        Some(Timestamp { seconds, nanos: 0 })
    }

    #[test]
    fn resumes_after_last_delivered_line() {
        let options = LogOptions { follow: true, tail: 10, ..LogOptions::default() };
        let mut progress = Progress::new(options);
        assert_eq!(progress.missing(), Some(options));
        progress.asked("1".to_owned(), Timestamp::default());
        assert_eq!(progress.missing(), None);
        assert_eq!([1, 2, 2].map(|time| progress.take("1", at(time))), [Place::Next; 3]);
        progress.lose("1");
        assert_eq!(progress.take("1", at(3)), Place::Read, "the next request repeats this line");
        assert_eq!(progress.missing(), Some(LogOptions { tail: -1, since: at(2), ..options }));
        progress.asked("2".to_owned(), Timestamp::default());
        progress.lose("1");
        use Place::{AfterGap, Next, Read};
        let places = [2, 2, 2, 3].map(|time| progress.take("2", at(time)));
        assert_eq!(places, [Read, Read, Next, Next]);
        // The log no longer has any line with the last delivered timestamp.
        progress.lose("2");
        progress.asked("3".to_owned(), Timestamp::default());
        assert_eq!([5, 6].map(|time| progress.take("3", at(time))), [AfterGap, Next]);
    }

    #[test]
    fn tail_zero_includes_lines_written_during_disconnect() {
        let options = LogOptions { follow: true, tail: 0, ..LogOptions::default() };
        let mut progress = Progress::new(options);
        progress.asked("1".to_owned(), Timestamp { seconds: 5, nanos: 0 });
        progress.lose("1");
        assert_eq!(progress.missing(), Some(LogOptions { tail: -1, since: at(5), ..options }));
    }
}
