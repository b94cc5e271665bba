//! The safety invariants of one volume, from the client's point of view. They use no record or report.

use super::world::World;

/// Number of blocks of a device.
pub(super) const BLOCKS: usize = 6;
/// The bit set of all blocks.
pub(super) const ALL_BLOCKS: u8 = (1 << BLOCKS) - 1;
/// The filesystem's superblock. It also stands for all data that the service no longer touches.
pub(super) const COLD_BLOCK: usize = 0;

/// The sequence number of the last write to each block.
pub(super) type Blocks = [u64; BLOCKS];

#[derive(Debug, Clone, Copy)]
pub(super) struct Write {
    pub(super) block: usize,
    pub(super) sequence: u64,
}

#[derive(Default)]
pub(super) struct Ledger {
    pub(super) issued: u64,
    acknowledged: Blocks,
    /// The host on which a container has most recently started.
    owner: usize,
    pub(super) starts: u64,
    /// When the service last completed a write, or a read while it had nothing to write.
    pub(super) last_response: super::Time,
}

impl Ledger {
    pub(super) fn issue(&mut self, world: &mut World) -> Write {
        self.issued += 1;
        Write { block: 1 + world.rng.below(BLOCKS as u64 - 1) as usize, sequence: self.issued }
    }

    pub(super) fn start(&mut self, host: usize, blocks: &Blocks, world: &World) {
        (self.owner, self.starts) = (host, self.starts + 1);
        self.check_complete(host, blocks, world);
    }

    pub(super) fn acknowledge(&mut self, host: usize, write: Write, world: &World) {
        world.require(host == self.owner, format_args!("host-{host} is a second writer"));
        self.acknowledged[COLD_BLOCK] = 1;
        self.acknowledged[write.block] = write.sequence;
        self.last_response = world.now;
    }

    /// Gives up the writes that `blocks` lacks.
    pub(super) fn accept(&mut self, blocks: Blocks) {
        self.acknowledged = blocks;
    }

    pub(super) fn check_read(&self, host: usize, world: &World) {
        world.require(host == self.owner, format_args!("host-{host} serves stale reads"));
    }

    pub(super) fn is_complete(&self, blocks: &Blocks) -> bool {
        blocks.iter().zip(&self.acknowledged).all(|(has, needs)| has >= needs)
    }

    pub(super) fn check_complete(&self, host: usize, blocks: &Blocks, world: &World) {
        let is_complete = self.is_complete(blocks);
        world.require(is_complete, format_args!("host-{host} lacks acknowledged writes"));
    }
}
