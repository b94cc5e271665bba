//! Follows DRBD's online verification on a primary.
//!
//! The kernel does not say whether a verification was complete. A scan therefore counts only if this
//! agent has started it, and has seen the copies in sync ever since.

use std::time::{Duration, Instant};

use shoal_proto::v1::MirrorVerificationReport;
use shoal_proto::volume::mirror::{BLOCK_BYTES, MAX_SUSPECT_BLOCKS};

use super::error::Error;
use super::status::{Activity, Replication};

/// Granularity of the reported progress, in percent. Each change is a Raft write.
const PROGRESS_STEP: u32 = 5;
/// How long DRBD may take to save its bitmap after a verification.
const BITMAP_TIMEOUT: Duration = Duration::from_secs(30);

#[derive(Clone, Copy)]
enum Phase {
    /// An earlier verification may still be running in the kernel.
    Waiting,
    Scanning,
    /// The kernel has finished, but may not have saved its bitmap.
    Collecting(Instant),
}

/// The scan of one verification.
pub(super) struct Scan {
    phase: Phase,
    report: MirrorVerificationReport,
}

impl Scan {
    pub(super) fn new(run: u32) -> Self {
        let report = MirrorVerificationReport { run, ..MirrorVerificationReport::default() };
        Self { phase: Phase::Waiting, report }
    }

    pub(super) fn report(&self) -> &MirrorVerificationReport {
        &self.report
    }

    /// Takes the next step. `start` starts the kernel's verification, and `marked_blocks` reads the
    /// saved bitmap.
    pub(super) fn advance(
        &mut self,
        activity: &Activity,
        now: Instant,
        start: impl FnOnce() -> Result<(), Error>,
        marked_blocks: impl FnOnce() -> Option<Vec<u64>>,
    ) -> Result<(), Error> {
        if self.report.finished {
            return Ok(());
        }

        match (self.phase, activity.replication) {
            // The copies have not stayed in sync, so the scan starts over.
            (_, Replication::OutOfSync) => *self = Self::new(self.report.run),
            (Phase::Waiting, Replication::Verifying) => {}
            (Phase::Waiting, Replication::InSync) => {
                start()?;
                self.phase = Phase::Scanning;
            }
            (Phase::Scanning, Replication::Verifying) => {
                // Only `collect` reports 100%.
                let percent = activity.verified_percent.min(99);
                self.report.percent = percent - percent % PROGRESS_STEP;
            }
            (Phase::Scanning, Replication::InSync) => {
                self.phase = Phase::Collecting(now + BITMAP_TIMEOUT);
                let is_overdue = false;
                self.collect(activity, is_overdue, marked_blocks);
            }
            (Phase::Collecting(deadline), _) => {
                self.collect(activity, now >= deadline, marked_blocks);
            }
        }
        Ok(())
    }

    /// Finishes once the saved bitmap agrees with the kernel's count. Differences without a list of
    /// their blocks count as confirmed.
    fn collect(
        &mut self,
        activity: &Activity,
        is_overdue: bool,
        marked_blocks: impl FnOnce() -> Option<Vec<u64>>,
    ) {
        let differing_bytes = activity.out_of_sync_kib * 1024;
        let count = differing_bytes / BLOCK_BYTES;
        if (1..=MAX_SUSPECT_BLOCKS as u64).contains(&count) {
            match marked_blocks().filter(|blocks| blocks.len() as u64 == count) {
                Some(blocks) => self.report.suspect_blocks = blocks,
                None if is_overdue => {}
                None => return,
            }
        }

        self.report.differing_bytes = differing_bytes;
        self.report.percent = 100;
        self.report.finished = true;
    }
}

#[cfg(test)]
mod tests {
    use super::Replication::{InSync, OutOfSync, Verifying};
    use super::*;

    /// Advances a scan once every 20 s. Returns the number of starts, and the last report.
    fn scan(states: &[Replication], kib: u64, saved: &[u64]) -> (u32, MirrorVerificationReport) {
        let (mut scan, mut starts, mut now) = (Scan::new(1), 0, Instant::now());
        for &replication in states {
            let activity = Activity {
                replication,
                verified_percent: 47,
                out_of_sync_kib: kib,
                ..Activity::default()
            };
            let start = || {
                starts += 1;
                Ok(())
            };
            scan.advance(&activity, now, start, || Some(saved.to_vec())).unwrap();
            now += Duration::from_secs(20);
        }
        (starts, scan.report)
    }

    #[test]
    fn only_an_uninterrupted_scan_of_this_agent_counts() {
        for (states, expected) in [
            (&[InSync, Verifying][..], (1, 45, false)),
            (&[InSync, Verifying, InSync, InSync], (1, 100, true)),
            (&[InSync, InSync], (1, 100, true)),
            (&[Verifying, Verifying], (0, 0, false)),
            (&[Verifying, InSync], (1, 0, false)),
            (&[InSync, Verifying, OutOfSync, InSync], (2, 0, false)),
        ] {
            let (starts, report) = scan(states, 0, &[]);
            assert_eq!((starts, report.percent, report.finished), expected, "{states:?}");
        }
    }

    #[test]
    fn suspects_are_listed_only_from_a_bitmap_that_matches_the_count() {
        for (calls, kib, saved, is_finished, suspects) in [
            (2, 8, &[3, 9][..], true, &[3, 9][..]),
            (3, 8, &[3], false, &[]),
            (4, 8, &[3], true, &[]),
            (2, 4100, &[3], true, &[]),
        ] {
            let (_, report) = scan(&vec![InSync; calls], kib, saved);
            assert_eq!((report.finished, &report.suspect_blocks[..]), (is_finished, suspects));
            assert_eq!(report.differing_bytes, if is_finished { kib * 1024 } else { 0 });
        }
    }
}
