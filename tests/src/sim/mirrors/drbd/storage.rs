//! The backing files of one copy. The metadata is durable at once, and the data after a flush.

use super::generations::Generations;
use crate::sim::Time;
use crate::sim::mirrors::ledger::{Blocks, COLD_BLOCK, Write};

#[derive(Default, Clone, Copy)]
pub(super) struct Storage {
    /// 0 if the files do not exist.
    pub(super) size_bytes: u64,
    /// The part of the files that DRBD uses.
    pub(super) device_bytes: u64,
    /// The blocks that a read returns.
    pub(super) blocks: Blocks,
    /// The blocks that remain when the disk loses its write cache.
    pub(super) durable: Blocks,
    /// Whether reading [`COLD_BLOCK`] fails.
    pub(super) has_bad_sector: bool,
    /// Bit set of the blocks that may differ from the peer's.
    pub(super) bitmap: u8,
    /// Bit set of the blocks that count as changed after a crash of the primary.
    pub(super) activity_log: u8,
    pub(super) generations: Generations,
    pub(super) is_consistent: bool,
    /// Whether the copy lost its disk or its power as the primary, and has had no resync since.
    pub(super) has_crashed: bool,
    pub(super) is_peer_outdated: bool,
    pub(super) position: Position,
}

/// The last position that the agent has saved.
#[derive(Default, Clone, Copy)]
pub(super) struct Position {
    pub(super) epoch: u64,
    pub(super) transferred_kib: u64,
    pub(super) saved_at: Time,
    /// The sequence number of the newest write that the copy had by then. No node knows it.
    pub(super) newest_write: u64,
}

impl Storage {
    /// Writes one block through the cache. The other blocks stay as volatile as they were.
    pub(super) fn write(&mut self, write: Write) {
        self.blocks[write.block] = write.sequence;
        self.durable[write.block] = write.sequence;
    }

    pub(super) fn flush(&mut self) {
        self.durable = self.blocks;
    }

    pub(super) fn lose_cache(&mut self) {
        self.blocks = self.durable;
    }

    pub(super) fn can_read(&self, block: usize) -> bool {
        !self.has_bad_sector || block != COLD_BLOCK
    }

    pub(super) fn newest_write(&self) -> u64 {
        self.blocks[COLD_BLOCK + 1..].iter().copied().max().unwrap_or_default()
    }
}
