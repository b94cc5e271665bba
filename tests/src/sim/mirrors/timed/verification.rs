//! DRBD's online verification, and the agent's recheck of the blocks that it has found different.

use std::collections::BTreeMap;
use std::time::Duration;

use shoal_proto::v1::MirrorVerificationReport;
use shoal_proto::volume::mirror::BLOCK_BYTES;

use super::TimedResource;
use crate::sim::Time;
use crate::sim::mirrors::ledger::{BLOCKS, COLD_BLOCK};
use crate::sim::mirrors::world::World;

/// Time between the reads of a recheck, which continue until the leader has both results.
const RECHECK_INTERVAL: Duration = Duration::from_secs(35);
/// Probability in percent that the scan finds a block different because it is being written.
const IN_FLIGHT_RATE: u64 = 5;

#[derive(Default, Clone)]
pub(super) struct Scan {
    run: u32,
    next_block: usize,
    suspect_blocks: Vec<u64>,
}

#[derive(Clone)]
pub(super) struct Recheck {
    run: u32,
    next_read_at: Time,
    is_finished: bool,
    /// The contents of the blocks that have not changed.
    checksums: BTreeMap<u64, u64>,
}

impl TimedResource {
    /// Compares the next block. DRBD marks a difference in both bitmaps, but does not repair it.
    pub(super) fn scan(
        &mut self,
        host: usize,
        run: u32,
        world: &mut World,
    ) -> MirrorVerificationReport {
        let previous = self.hosts[host].scan.take();
        let mut scan =
            previous.filter(|scan| scan.run == run).unwrap_or(Scan { run, ..Scan::default() });

        let block = scan.next_block;
        if block < BLOCKS
            && self.can_transfer(host, world)
            && let Some(is_different) = self.drbd.compare_block(host, block)
        {
            let is_in_flight = block != COLD_BLOCK && world.rng.chance(IN_FLIGHT_RATE);
            if is_different || is_in_flight {
                self.drbd.mark_block(host, block);
                scan.suspect_blocks.push(block as u64);
            }
            self.has_differed |= is_different && !self.drbd.has_pending_write(host);
            scan.next_block += 1;
        }

        let mut report = MirrorVerificationReport { run, ..MirrorVerificationReport::default() };
        if scan.next_block == BLOCKS {
            (report.finished, report.percent) = (true, 100);
            report.differing_bytes = scan.suspect_blocks.len() as u64 * BLOCK_BYTES;
            report.suspect_blocks.clone_from(&scan.suspect_blocks);
        }
        self.hosts[host].scan = Some(scan);
        report
    }

    pub(super) fn recheck(
        &mut self,
        host: usize,
        run: u32,
        blocks: &[u64],
        world: &World,
    ) -> MirrorVerificationReport {
        let read = |block: u64| u64::from(self.drbd.block(host, block as usize));
        let own = &mut self.hosts[host];
        own.recheck.take_if(|recheck| recheck.run != run);
        let recheck = own.recheck.get_or_insert_with(|| Recheck {
            run,
            next_read_at: world.now + RECHECK_INTERVAL,
            is_finished: false,
            checksums: blocks.iter().map(|&block| (block, read(block))).collect(),
        });

        if world.now >= recheck.next_read_at {
            recheck.checksums.retain(|&block, checksum| read(block) == *checksum);
            recheck.next_read_at = world.now + RECHECK_INTERVAL;
            recheck.is_finished = true;
        }

        let mut report = MirrorVerificationReport { run, rechecking: true, ..Default::default() };
        if recheck.is_finished {
            report.checksums.extend(recheck.checksums.clone());
            report.finished = true;
        }
        report
    }
}
