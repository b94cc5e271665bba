//! In-memory index of the terms of log entries. Raft looks up terms for every message, and reading
//! one from disk would load a whole, possibly large, entry.
//!
//! Terms never decrease along the log, so only the first entry of each term since the last
//! compaction is recorded.

use super::storage::Mark;

#[derive(Debug, Default)]
pub(super) struct Terms {
    /// The first entry of each term, oldest first.
    begins: Vec<Mark>,
}

impl Terms {
    /// Builds the index for entries `first..=last`, using binary search to find the term
    /// boundaries.
    pub(super) fn find<E>(
        first: u64,
        last: u64,
        term: impl Fn(u64) -> Result<u64, E>,
    ) -> Result<Self, E> {
        let mut terms = Self::default();
        let mut known = Mark { index: first, term: term(first)? };
        terms.put(known);
        // Stack of later positions already read, with the nearest on top.
        let mut behind = vec![Mark { index: last, term: term(last)? }];
        while let Some(next) = behind.last().copied() {
            if next.term == known.term || next.index <= known.index + 1 {
                terms.put(next);
                known = next;
                behind.pop();
            } else {
                let index = known.index.midpoint(next.index);
                behind.push(Mark { index, term: term(index)? });
            }
        }
        Ok(terms)
    }

    /// Records an appended entry, replacing any entries at or after its index.
    pub(super) fn put(&mut self, entry: Mark) {
        let before = self.begins.partition_point(|begin| begin.index < entry.index);
        self.begins.truncate(before);
        if self.begins.last().is_none_or(|begin| begin.term != entry.term) {
            self.begins.push(entry);
        }
    }

    /// Discards entries up to and including `last`.
    pub(super) fn cut(&mut self, last: u64) {
        let begun = self.begins.partition_point(|begin| begin.index <= last + 1);
        self.begins.drain(..begun.saturating_sub(1));
    }

    /// Returns the term of the entry at `index`, which must be in the log.
    pub(super) fn of(&self, index: u64) -> Option<u64> {
        let begun = self.begins.partition_point(|begin| begin.index <= index);
        self.begins[..begun].last().map(|begin| begin.term)
    }
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;
    use std::convert::Infallible;

    use super::*;

    /// Indexes a log that starts at entry 10. Also returns the number of entries read.
    fn find(log: &[u64]) -> (Terms, usize) {
        let reads = Cell::new(0);
        let last = 9 + log.len() as u64;
        let terms = Terms::find(10, last, |index| {
            reads.set(reads.get() + 1);
            Ok::<_, Infallible>(log[index as usize - 10])
        });
        (terms.unwrap(), reads.get())
    }

    fn all(terms: &Terms, count: u64) -> Vec<u64> {
        (10..10 + count).map(|index| terms.of(index).unwrap()).collect()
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
        assert_eq!(terms.of(9), None);
        terms.put(Mark { index: 13, term: 5 });
        terms.put(Mark { index: 14, term: 5 });
        assert_eq!(all(&terms, 5), [1, 1, 2, 5, 5]);
        terms.cut(11);
        assert_eq!((terms.of(11), terms.of(12), terms.of(14)), (None, Some(2), Some(5)));
        terms.cut(13);
        assert_eq!((terms.of(14), terms.begins.len()), (Some(5), 1));
    }
}
