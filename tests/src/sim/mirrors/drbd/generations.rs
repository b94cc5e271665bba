//! The generation UUIDs from which DRBD derives the direction and extent of a resync.

/// The UUID with which every zeroed copy begins.
const DAY_ZERO: u32 = 1;

/// A UUID of 0 is unset.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Hash)]
pub(super) struct Generations {
    pub(super) current: u32,
    /// The generation since which the bitmap has tracked changes.
    pub(super) bitmap: u32,
    history: [u32; 2],
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Extent {
    ChangedBlocks,
    AllBlocks,
}

impl Generations {
    pub(super) fn day_zero() -> Self {
        Self { current: DAY_ZERO, ..Self::default() }
    }

    /// Makes `uuid` current, and lets the bitmap track the changes since the former generation.
    pub(super) fn rotate(&mut self, uuid: u32) {
        self.retire_bitmap();
        self.bitmap = std::mem::replace(&mut self.current, uuid);
    }

    /// Returns what `other` needs if it is an ancestor of this copy.
    pub(super) fn lead_over(&self, other: &Self) -> Option<Extent> {
        if self.current == other.current {
            (self.bitmap != 0 && other.bitmap == 0).then_some(Extent::ChangedBlocks)
        } else if other.current == 0 {
            Some(Extent::AllBlocks)
        } else if self.bitmap == other.current || self.bitmap == other.current + 1 {
            // In the second case, DRBD assumes that the peer has missed the start of a resync.
            Some(Extent::ChangedBlocks)
        } else {
            self.history.contains(&other.current).then_some(Extent::AllBlocks)
        }
    }

    /// Returns what a resync must copy after a split brain, or `None` if the data is unrelated.
    pub(super) fn divergence(&self, other: &Self) -> Option<Extent> {
        if self.bitmap != 0 && self.bitmap == other.bitmap {
            return Some(Extent::ChangedBlocks);
        }
        self.history.iter().any(|uuid| other.history.contains(uuid)).then_some(Extent::AllBlocks)
    }

    /// Returns the generation that the target has during the resync.
    pub(super) fn begin_resync(&mut self) -> u32 {
        let next = 1 + if self.bitmap == 0 { self.current } else { self.bitmap };
        self.retire_bitmap();
        self.bitmap = next;
        next
    }

    pub(super) fn retire_bitmap(&mut self) {
        if self.bitmap != 0 {
            self.history = [std::mem::take(&mut self.bitmap), self.history[0]];
        }
    }
}
