//! Tracks a client's position in a task's log, so that reading can resume after the agent
//! reconnects. A position is a timestamp and the number of lines seen with that timestamp.

use shoal_proto::Timestamp;
use shoal_proto::v1::LogOptions;

/// How a received line relates to the lines already delivered.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum LinePosition {
    /// A duplicate: it was already delivered or will be sent again.
    Duplicate,
    Next,
    /// The last delivered line is no longer in the log, so lines may be missing before this one.
    AfterGap,
}

/// A client's read position in one task's log.
#[derive(Debug)]
pub(crate) struct LogCursor {
    /// ID of the active request, if any.
    request_id: Option<String>,
    /// Options that select the remaining lines.
    rest: LogOptions,
    /// Number of delivered lines whose timestamp is `rest.since`.
    seen: usize,
    /// Number of those lines that the current request has yet to repeat.
    to_skip: usize,
}

impl LogCursor {
    pub(crate) fn new(options: LogOptions) -> Self {
        Self { request_id: None, rest: options, seen: 0, to_skip: 0 }
    }

    /// Returns the options for the next request, or `None` if a request is active.
    pub(crate) fn next_request(&self) -> Option<LogOptions> {
        self.request_id.is_none().then(|| self.rest.clone())
    }

    /// Records that a request for the remaining lines was sent at `now`.
    pub(crate) fn mark_requested(&mut self, request_id: String, now: Timestamp) {
        if self.rest.tail == Some(0) {
            // With tail=0, a resumed request must return every line written from now on.
            self.rest.tail = None;
            self.rest.since = Some(now);
        }
        self.request_id = Some(request_id);
        self.to_skip = self.seen;
    }

    /// Records that a request has delivered its stored lines. If it had none, as is common for a
    /// search, a resumed request must still return every line written from now on.
    pub(crate) fn mark_caught_up(&mut self, request_id: &str) {
        if self.request_id.as_deref() == Some(request_id) {
            self.rest.tail = None;
        }
    }

    /// Records that a request was interrupted.
    pub(crate) fn mark_lost(&mut self, request_id: &str) {
        if self.request_id.as_deref() == Some(request_id) {
            self.request_id = None;
        }
    }

    /// Classifies a received line and advances the position.
    pub(crate) fn advance(&mut self, request_id: &str, time: Option<Timestamp>) -> LinePosition {
        // Drop lines from an interrupted request; the next request repeats them.
        if self.request_id.as_deref() != Some(request_id) {
            return LinePosition::Duplicate;
        }
        let mut position = LinePosition::Next;
        if time != self.rest.since {
            let has_repeated_no_line = self.to_skip > 0 && self.to_skip == self.seen;
            if has_repeated_no_line {
                position = LinePosition::AfterGap;
            }
            self.rest.since = time;
            self.seen = 0;
            self.to_skip = 0;
        } else if self.to_skip > 0 {
            self.to_skip -= 1;
            return LinePosition::Duplicate;
        }
        self.rest.tail = None;
        self.seen += 1;
        position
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
        let options = LogOptions { follow: true, tail: Some(10), ..LogOptions::default() };
        let mut progress = LogCursor::new(options.clone());
        assert_eq!(progress.next_request(), Some(options.clone()));
        progress.mark_requested("1".to_owned(), Timestamp::default());
        assert_eq!(progress.next_request(), None);
        assert_eq!([1, 2, 2].map(|time| progress.advance("1", at(time))), [LinePosition::Next; 3]);
        progress.mark_lost("1");
        assert_eq!(
            progress.advance("1", at(3)),
            LinePosition::Duplicate,
            "the next request repeats this line"
        );
        assert_eq!(
            progress.next_request(),
            Some(LogOptions { tail: None, since: at(2), ..options })
        );
        progress.mark_requested("2".to_owned(), Timestamp::default());
        progress.mark_lost("1");
        use LinePosition::{AfterGap, Duplicate, Next};
        let positions = [2, 2, 2, 3].map(|time| progress.advance("2", at(time)));
        assert_eq!(positions, [Duplicate, Duplicate, Next, Next]);
        // The log no longer has any line with the last delivered timestamp.
        progress.mark_lost("2");
        progress.mark_requested("3".to_owned(), Timestamp::default());
        assert_eq!([5, 6].map(|time| progress.advance("3", at(time))), [AfterGap, Next]);
    }

    #[test]
    fn search_without_a_match_resumes_without_its_tail() {
        let grep = "rare".to_owned();
        let options = LogOptions { follow: true, tail: Some(1), grep, ..LogOptions::default() };
        let mut progress = LogCursor::new(options.clone());
        progress.mark_requested("1".to_owned(), Timestamp::default());
        progress.mark_caught_up("1");
        progress.mark_lost("1");
        assert_eq!(progress.next_request(), Some(LogOptions { tail: None, ..options }));
    }

    #[test]
    fn tail_zero_includes_lines_written_during_disconnect() {
        let options = LogOptions { follow: true, tail: Some(0), ..LogOptions::default() };
        let mut progress = LogCursor::new(options.clone());
        progress.mark_requested("1".to_owned(), Timestamp { seconds: 5, nanos: 0 });
        progress.mark_lost("1");
        assert_eq!(
            progress.next_request(),
            Some(LogOptions { tail: None, since: at(5), ..options })
        );
    }
}
