//! How far a reader has come in a task's log, so that another agent of its node can go on from there. Lines are
//! known by their time, and by how many there were of it.

use shoal_proto::Timestamp;
use shoal_proto::v1::LogOptions;

/// Where a line stands after those that a reader has.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Place {
    /// He has it, or it comes again.
    Read,
    Next,
    /// The last one that he has was deleted meanwhile, and others with it perhaps.
    AfterGap,
}

/// A task's log on its way to a reader.
#[derive(Debug)]
pub(crate) struct Progress {
    /// The question whose lines count; none while nobody is asked.
    question: Option<String>,
    /// What is still to come.
    rest: LogOptions,
    /// Lines of the time that the rest begins with that have come.
    seen: usize,
    /// Those of them that are still to come again.
    again: usize,
}

impl Progress {
    pub(crate) fn new(options: LogOptions) -> Self {
        Self { question: None, rest: options, seen: 0, again: 0 }
    }

    /// What the task's node is to be asked for; none when it was.
    pub(crate) fn missing(&self) -> Option<LogOptions> {
        self.question.is_none().then_some(self.rest)
    }

    /// Its node was asked for what was missing, at that time.
    pub(crate) fn asked(&mut self, question: String, now: Timestamp) {
        if self.rest.tail == 0 {
            // No line of before was wanted, but each from now on.
            (self.rest.tail, self.rest.since) = (-1, Some(now));
        }
        self.question = Some(question);
        self.again = self.seen;
    }

    /// Nothing more comes for that question.
    pub(crate) fn lose(&mut self, question: &str) {
        if self.question.as_deref() == Some(question) {
            self.question = None;
        }
    }

    /// A line of that time has come; it counts as read.
    pub(crate) fn take(&mut self, question: &str, time: Option<Timestamp>) -> Place {
        // What was still on its way when the node was lost comes again.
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
    fn the_next_agent_goes_on_after_the_last_line() {
        let options = LogOptions { follow: true, tail: 10, ..LogOptions::default() };
        let mut progress = Progress::new(options);
        assert_eq!(progress.missing(), Some(options));
        progress.asked("1".to_owned(), Timestamp::default());
        assert_eq!(progress.missing(), None);
        assert_eq!([1, 2, 2].map(|time| progress.take("1", at(time))), [Place::Next; 3]);
        progress.lose("1");
        assert_eq!(progress.take("1", at(3)), Place::Read, "it comes again");
        assert_eq!(progress.missing(), Some(LogOptions { tail: -1, since: at(2), ..options }));
        progress.asked("2".to_owned(), Timestamp::default());
        progress.lose("1");
        use Place::{AfterGap, Next, Read};
        let places = [2, 2, 2, 3].map(|time| progress.take("2", at(time)));
        assert_eq!(places, [Read, Read, Next, Next]);
        // Of the time of the last one there is nothing any more.
        progress.lose("2");
        progress.asked("3".to_owned(), Timestamp::default());
        assert_eq!([5, 6].map(|time| progress.take("3", at(time))), [AfterGap, Next]);
    }

    #[test]
    fn who_wants_no_old_lines_gets_those_that_are_written_while_the_agent_is_away() {
        let options = LogOptions { follow: true, tail: 0, ..LogOptions::default() };
        let mut progress = Progress::new(options);
        progress.asked("1".to_owned(), Timestamp { seconds: 5, nanos: 0 });
        progress.lose("1");
        assert_eq!(progress.missing(), Some(LogOptions { tail: -1, since: at(5), ..options }));
    }
}
