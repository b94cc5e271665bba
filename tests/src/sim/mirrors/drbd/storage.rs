//! The backing files of one copy. The metadata is durable at once, and the data after a flush.

use super::generations::Generations;
use crate::sim::mirrors::ledger::{Blocks, COLD_BLOCK, Write};

#[derive(Debug, Default, Clone, Copy, PartialEq, Eq, Hash)]
pub(super) struct Storage {
    /// 0 if the files do not exist.
    pub(super) size_bytes: u64,
    /// The part of the files that DRBD uses.
    pub(super) device_bytes: u64,
    /// The blocks that a read returns.
    pub(super) blocks: Blocks,
    /// The blocks that remain when the disk loses its write cache.
    pub(super) durable: Blocks,
    /// Whether all I/O fails.
    pub(super) has_failed: bool,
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
#[derive(Debug, Default, Clone, Copy, PartialEq, Eq, Hash)]
pub(super) struct Position {
    pub(super) epoch: u64,
    pub(super) traffic: u16,
}

impl Storage {
    /// Writes one block through the cache. The other blocks stay as volatile as they were.
    pub(super) fn write(&mut self, write: Write) {
        self.blocks[write.block] = write.sequence;
        self.durable[write.block] = write.sequence;
    }

    /// Writes the superblock, and the block after it.
    pub(super) fn format(&mut self) {
        self.blocks.fill(0);
        for block in [COLD_BLOCK, COLD_BLOCK + 1] {
            self.blocks[block] = 1;
            self.bitmap |= 1 << block;
        }
        self.flush();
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
}
