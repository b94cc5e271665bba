//! In-memory index of the terms of log entries. Raft looks up terms for every message, and reading
//! one from disk would load a whole, possibly large, entry.
//!
//! Terms never decrease along the log, so only the first entry of each term since the last
//! compaction is recorded.

use super::storage::LogPosition;

#[derive(Debug, Default)]
pub(super) struct TermIndex {
    /// The first entry of each term, oldest first.
    starts: Vec<LogPosition>,
}

impl TermIndex {
    /// Builds the index for entries `first..=last`, using binary search to find the term
    /// boundaries.
    pub(super) fn build<E>(
        first: u64,
        last: u64,
        term: impl Fn(u64) -> Result<u64, E>,
    ) -> Result<Self, E> {
        let mut terms = Self::default();
        let mut known = LogPosition { index: first, term: term(first)? };
        terms.append(known);
        // Stack of later positions already read, with the nearest on top.
        let mut pending = vec![LogPosition { index: last, term: term(last)? }];
        while let Some(next) = pending.last().copied() {
            if next.term == known.term || next.index <= known.index + 1 {
                terms.append(next);
                known = next;
                pending.pop();
            } else {
                let index = known.index.midpoint(next.index);
                pending.push(LogPosition { index, term: term(index)? });
            }
        }
        Ok(terms)
    }

    /// Records an appended entry, replacing any entries at or after its index.
    pub(super) fn append(&mut self, entry: LogPosition) {
        let before = self.starts.partition_point(|start| start.index < entry.index);
        self.starts.truncate(before);
        if self.starts.last().is_none_or(|start| start.term != entry.term) {
            self.starts.push(entry);
        }
    }

    /// Discards entries up to and including `last`.
    pub(super) fn compact(&mut self, last: u64) {
        let started = self.starts.partition_point(|start| start.index <= last + 1);
        self.starts.drain(..started.saturating_sub(1));
    }

    /// Returns the term of the entry at `index`, which must be in the log.
    pub(super) fn get(&self, index: u64) -> Option<u64> {
        let started = self.starts.partition_point(|start| start.index <= index);
        self.starts[..started].last().map(|start| start.term)
    }
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;
    use std::convert::Infallible;

    use super::*;

    /// Indexes a log that starts at entry 10. Also returns the number of entries read.
    fn find(log: &[u64]) -> (TermIndex, usize) {
        let reads = Cell::new(0);
        let last = 9 + log.len() as u64;
        let terms = TermIndex::build(10, last, |index| {
            reads.set(reads.get() + 1);
            Ok::<_, Infallible>(log[index as usize - 10])
        });
        (terms.unwrap(), reads.get())
    }

    fn all(terms: &TermIndex, count: u64) -> Vec<u64> {
        (10..10 + count).map(|index| terms.get(index).unwrap()).collect()
    }

    #[test]
    fn finds_all_terms_with_few_reads() {
        for log in [
            &[1][..],
            &[1, 2],
            &[3, 3, 3, 3],
            &[1, 2, 3, 4, 5, 6],
            &[1, 1, 2, 2, 2, 7, 9, 9],
            &[1, 5, 5, 5, 5, 5, 5, 5, 5, 5],
            &[1, 1, 1, 1, 1, 1, 1, 1, 1, 5],
        ] {
            assert_eq!(all(&find(log).0, log.len() as u64), log);
        }
        let long: Vec<u64> = (0..20_000).map(|index| 1 + index / 7001).collect();
        let (terms, reads) = find(&long);
        assert_eq!(all(&terms, 20_000), long);
        assert!(reads < 60, "{reads} entries were read");
    }

    #[test]
    fn new_leader_entries_replace_conflicting_terms() {
        let mut terms = find(&[1, 1, 2, 2, 3]).0;
        assert_eq!(terms.get(9), None);
        terms.append(LogPosition { index: 13, term: 5 });
        terms.append(LogPosition { index: 14, term: 5 });
        assert_eq!(all(&terms, 5), [1, 1, 2, 5, 5]);
        terms.compact(11);
        assert_eq!((terms.get(11), terms.get(12), terms.get(14)), (None, Some(2), Some(5)));
        terms.compact(13);
        assert_eq!((terms.get(14), terms.starts.len()), (Some(5), 1));
    }
}
