//! Reads the suspect blocks of a verification again, to find those that are at rest.
//!
//! The passes continue until the leader has both results. The periods in which the two nodes have
//! seen a block unchanged therefore overlap, even if one node starts late.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use shoal_proto::v1::MirrorVerificationReport;
use shoal_proto::volume::mirror::{BLOCK_BYTES, MAX_SUSPECT_BLOCKS};

/// Pause between two passes. By default, Linux writes a dirty page within 35 seconds.
const PASS_INTERVAL: Duration = Duration::from_secs(35);
/// Limits the time for which one call keeps the caller from watching the device.
const MAX_READS_PER_CALL: usize = 64;

/// The recheck of one verification.
pub(super) struct Recheck {
    /// The blocks that have not changed so far, with their checksums. `None` if a read has failed.
    unchanged: BTreeMap<u64, Option<u64>>,
    /// The blocks that the present pass has yet to read.
    unread: Vec<u64>,
    is_first_pass: bool,
    next_pass: Instant,
    report: MirrorVerificationReport,
}

impl Recheck {
    /// Ignores the `blocks` that no scan of a copy of `size_bytes` can have found.
    pub(super) fn new(run: u32, blocks: &[u64], size_bytes: u64, now: Instant) -> Self {
        let valid = blocks.iter().copied().filter(|block| *block < size_bytes / BLOCK_BYTES);
        Self {
            unchanged: BTreeMap::new(),
            unread: valid.take(MAX_SUSPECT_BLOCKS).collect(),
            is_first_pass: true,
            next_pass: now,
            report: MirrorVerificationReport { run, rechecking: true, ..Default::default() },
        }
    }

    pub(super) fn report(&self) -> &MirrorVerificationReport {
        &self.report
    }

    /// Reads the next blocks with `checksum`, if a pass is due. A block that cannot be read is
    /// reported with the checksum `unreadable`, which must be unique to this node.
    pub(super) fn advance(
        &mut self,
        now: Instant,
        unreadable: u64,
        checksum: impl Fn(u64) -> Option<u64>,
    ) {
        if now < self.next_pass {
            return;
        }

        let remaining = self.unread.len().saturating_sub(MAX_READS_PER_CALL);
        for block in self.unread.split_off(remaining) {
            let present = checksum(block);
            if self.is_first_pass || present.is_none() {
                self.unchanged.insert(block, present);
            } else if self.unchanged.get(&block).is_some_and(|earlier| *earlier != present) {
                self.unchanged.remove(&block);
            }
        }
        if self.unread.is_empty() {
            self.finish_pass(now, unreadable);
        }
    }

    fn finish_pass(&mut self, now: Instant, unreadable: u64) {
        if !self.is_first_pass {
            let checksums = self.unchanged.iter();
            self.report.checksums =
                checksums.map(|(block, sum)| (*block, sum.unwrap_or(unreadable))).collect();
            self.report.finished = true;
        }

        let readable = self.unchanged.iter().filter(|(_, checksum)| checksum.is_some());
        self.unread = readable.map(|(block, _)| *block).collect();
        self.is_first_pass = false;
        self.next_pass = now + PASS_INTERVAL;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const UNREADABLE: u64 = 99;

    #[test]
    fn reports_the_blocks_that_are_at_rest_or_unreadable() {
        let start = Instant::now();
        let mut recheck = Recheck::new(1, &[0, 1, 2, 3, 4, u64::MAX], 4 * BLOCK_BYTES, start);

        for (seconds, disk, expected) in [
            (0, [Some(10), Some(11), None, Some(13)], None),
            (34, [None; 4], None),
            (35, [Some(10), Some(21), Some(12), None], Some(vec![(0, 10), (2, 99), (3, 99)])),
            (70, [Some(20), Some(21), Some(12), Some(13)], Some(vec![(2, 99), (3, 99)])),
        ] {
            let now = start + Duration::from_secs(seconds);
            recheck.advance(now, UNREADABLE, |block| disk[block as usize]);

            let report = recheck.report().clone();
            let sorted: BTreeMap<_, _> = report.checksums.into_iter().collect();
            assert_eq!(report.finished.then(|| Vec::from_iter(sorted)), expected, "{seconds} s");
        }
    }

    #[test]
    fn long_list_is_bounded_and_read_in_portions() {
        let (blocks, start) = (Vec::from_iter(0..5000), Instant::now());
        let mut recheck = Recheck::new(1, &blocks, u64::MAX, start);

        for now in [start, start + PASS_INTERVAL] {
            for _ in 0..MAX_SUSPECT_BLOCKS / MAX_READS_PER_CALL {
                assert!(!recheck.report().finished);
                recheck.advance(now, UNREADABLE, Some);
            }
        }
        assert_eq!(recheck.report().checksums.len(), MAX_SUSPECT_BLOCKS);
    }
}
