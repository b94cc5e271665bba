//! Merges the stored lines of several log requests by time. Each node sends its lines in order.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use super::lines::Lines;

/// Holds lines back while an expected request could still deliver an earlier line.
pub(super) struct Merge {
    /// The non-empty queues by request ID.
    queues: BTreeMap<String, VecDeque<Lines>>,
    /// The time of each queue's first line.
    heads: BTreeSet<(u64, String)>,
    /// Requests that have more stored lines to send.
    expected: BTreeSet<String>,
    /// The expected requests that have no queue.
    awaited: BTreeSet<String>,
}

impl Merge {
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

    pub(super) fn push(&mut self, lines: Lines) {
        let Some(time) = lines.first_time() else { return };
        let request = lines.request_id().to_owned();
        if !self.queues.contains_key(&request) {
            self.awaited.remove(&request);
            self.heads.insert((time, request.clone()));
        }
        self.queues.entry(request).or_default().push_back(lines);
    }

    /// Returns at most `limit` of the earliest lines, before which no other line can arrive.
    pub(super) fn pop_ready(&mut self, mut limit: usize) -> Vec<Lines> {
        let mut ready = Vec::new();
        while limit > 0
            && let Some(lines) = self.pop(limit)
        {
            limit -= lines.count();
            ready.push(lines);
        }
        ready
    }

    /// Returns the earliest line, and those that follow it in its batch before any other is due.
    fn pop(&mut self, limit: usize) -> Option<Lines> {
        if !self.awaited.is_empty() {
            return None;
        }
        let (_, request) = self.heads.pop_first()?;
        let until = self.heads.first().map_or(u64::MAX, |(time, _)| *time);
        let queue = self.queues.get_mut(&request)?;
        let first = queue.front_mut()?;
        let lines = first.take_until(until, limit);
        if first.count() == 0 {
            queue.pop_front();
        }

        if let Some(time) = queue.front().and_then(Lines::first_time) {
            self.heads.insert((time, request));
        } else {
            self.queues.remove(&request);
            if self.expected.contains(&request) {
                self.awaited.insert(request);
            }
        }
        Some(lines)
    }
}

#[cfg(test)]
mod tests {
    use super::super::lines::Received;
    use super::*;

    fn deliver(merge: &mut Merge, request: &str, times: &[u64]) -> Vec<u64> {
        merge.push(Lines::new(Received::with_times(request, times)));
        let events = std::iter::repeat_with(|| merge.pop_ready(2));
        let ready = Vec::from_iter(events.take_while(|ready| !ready.is_empty()).flatten());
        ready.iter().flat_map(Lines::iter).map(|(_, line)| line.time).collect()
    }

    #[test]
    fn splits_batches_where_another_request_has_an_earlier_line() {
        let mut merge = Merge::new();
        ["a", "b"].into_iter().for_each(|request| merge.expect(request));
        assert!(deliver(&mut merge, "a", &[1, 2, 3, 6, 9]).is_empty());
        assert_eq!(deliver(&mut merge, "b", &[4, 5, 7]), [1, 2, 3, 4, 5, 6, 7]);
        assert_eq!(deliver(&mut merge, "b", &[8, 10]), [8, 9]);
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
