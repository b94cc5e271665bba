//! Merges the stored lines of several log requests by time. Each node sends its lines in order.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use shoal_proto::Timestamp;

type Time = (i64, i32);

/// Holds lines back while an expected request could still deliver an earlier line.
pub(super) struct Merge<T> {
    /// The non-empty queues by request ID.
    queues: BTreeMap<String, VecDeque<(Time, T)>>,
    /// The time of each queue's first line.
    heads: BTreeSet<(Time, String)>,
    /// Requests that have more stored lines to send.
    expected: BTreeSet<String>,
    /// The expected requests that have no queue.
    awaited: BTreeSet<String>,
}

impl<T> Merge<T> {
    pub(super) fn new() -> Self {
        Self {
            queues: BTreeMap::new(),
            heads: BTreeSet::new(),
            expected: BTreeSet::new(),
            awaited: BTreeSet::new(),
        }
    }

    /// Makes all lines wait for those of a new request.
    pub(super) fn expect(&mut self, request: &str) {
        self.expected.insert(request.to_owned());
        self.awaited.insert(request.to_owned());
    }

    /// Stops waiting for `request`. Its further lines are passed on as they arrive.
    pub(super) fn release(&mut self, request: &str) {
        self.expected.remove(request);
        self.awaited.remove(request);
    }

    /// Releases the requests that are holding up the others.
    pub(super) fn release_awaited(&mut self) {
        for request in std::mem::take(&mut self.awaited) {
            self.expected.remove(&request);
        }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.heads.is_empty()
    }

    pub(super) fn push(&mut self, request: String, time: Option<Timestamp>, line: T) {
        let time = time.map_or((0, 0), |time| (time.seconds, time.nanos));
        if !self.queues.contains_key(&request) {
            self.awaited.remove(&request);
            self.heads.insert((time, request.clone()));
        }
        self.queues.entry(request).or_default().push_back((time, line));
    }

    /// Returns the earliest line and its request, unless an earlier line may still arrive.
    pub(super) fn pop(&mut self) -> Option<(String, T)> {
        if !self.awaited.is_empty() {
            return None;
        }
        let (_, request) = self.heads.pop_first()?;
        let queue = self.queues.get_mut(&request)?;
        let (_, line) = queue.pop_front()?;
        if let Some((time, _)) = queue.front() {
            self.heads.insert((*time, request.clone()));
        } else {
            self.queues.remove(&request);
            if self.expected.contains(&request) {
                self.awaited.insert(request.clone());
            }
        }
        Some((request, line))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn deliver(merge: &mut Merge<i64>, request: &str, times: &[i64]) -> Vec<i64> {
        for &seconds in times {
            merge.push(request.to_owned(), Some(Timestamp { seconds, nanos: 0 }), seconds);
        }
        std::iter::from_fn(|| Some(merge.pop()?.1)).collect()
    }

    #[test]
    fn waits_for_earlier_lines_until_a_request_is_released() {
        let mut merge = Merge::new();
        ["a", "b", "stalled"].into_iter().for_each(|request| merge.expect(request));
        assert!(deliver(&mut merge, "a", &[2, 5, 6]).is_empty());
        assert!(deliver(&mut merge, "b", &[1]).is_empty());
        merge.release_awaited();
        assert_eq!(deliver(&mut merge, "b", &[3]), [1, 2, 3]);
        merge.release("b");
        assert_eq!(deliver(&mut merge, "stalled", &[0]), [0, 5, 6]);
    }
}
