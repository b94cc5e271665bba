//! The safety invariants of one volume, from the client's point of view. They use no record or report.

use std::fmt;

/// Number of blocks of a device.
pub(super) const BLOCKS: usize = 6;
/// The bit set of all blocks.
pub(super) const ALL_BLOCKS: u8 = (1 << BLOCKS) - 1;
/// The filesystem's superblock. It also stands for all data that the service no longer touches.
pub(super) const COLD_BLOCK: usize = 0;

/// The sequence number of the last write to each block.
pub(super) type Blocks = [u16; BLOCKS];

#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub(super) struct Write {
    pub(super) block: usize,
    pub(super) sequence: u16,
}

/// A broken guarantee, with the host of the copy.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub(super) enum Violation {
    Serves(usize),
    Overwritten(usize),
}

impl fmt::Display for Violation {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Serves(host) => write!(formatter, "host-{host} lacks acknowledged writes"),
            Self::Overwritten(host) => {
                write!(formatter, "the only intact copy, on host-{host}, is overwritten")
            }
        }
    }
}

#[derive(Debug, Default, Clone, PartialEq, Eq, Hash)]
pub(super) struct Ledger {
    pub(super) issued: u16,
    pub(super) acknowledged: Blocks,
    /// The host whose copy has data that the serving copy has lost. Only an operator may give it up.
    pub(super) last_intact: Option<usize>,
    pub(super) violation: Option<Violation>,
}

impl Ledger {
    pub(super) fn issue(&mut self, block: usize) -> Write {
        self.issued += 1;
        Write { block, sequence: self.issued }
    }

    pub(super) fn acknowledge(&mut self, write: Write) {
        self.acknowledged[COLD_BLOCK] = 1;
        self.acknowledged[write.block] = write.sequence;
    }

    /// Gives up the writes that `blocks` lacks.
    pub(super) fn accept(&mut self, blocks: &Blocks) {
        for (needs, has) in self.acknowledged.iter_mut().zip(blocks) {
            *needs = (*needs).min(*has);
        }
    }

    pub(super) fn is_complete(&self, blocks: &Blocks) -> bool {
        blocks.iter().zip(&self.acknowledged).all(|(has, needs)| has >= needs)
    }

    pub(super) fn check_serving(&mut self, host: usize, blocks: &Blocks) {
        if !self.is_complete(blocks) {
            self.violation.get_or_insert(Violation::Serves(host));
        }
    }

    /// Checks that the copy on `host` may be replaced while only `others` remain.
    pub(super) fn check_overwrite(&mut self, host: usize, blocks: &Blocks, others: &[Blocks]) {
        let is_last = self.is_complete(blocks) && !others.iter().any(|own| self.is_complete(own));
        if is_last || self.last_intact == Some(host) {
            self.violation.get_or_insert(Violation::Overwritten(host));
        }
    }
}
