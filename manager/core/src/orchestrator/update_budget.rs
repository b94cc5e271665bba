//! What an update may cost: how many slots of a service may be changed at once.

use std::collections::BTreeSet;

use crate::store::Slot;

/// How many more slots may be changed in this pass.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Budget {
    /// Slots that may go over to the newest spec.
    pub(super) begin: usize,
    /// Slots that have gone over and may stop the older task that still runs.
    pub(super) take_over: usize,
    /// As many of them may be such whose new task has failed before: they wait like those that have
    /// not begun, and must not take the place of one that has.
    pub(super) retry: usize,
    pub(super) failed: BTreeSet<Slot>,
}

impl Budget {
    /// Whether one more slot may go over to the newest spec.
    pub(super) fn begin(&mut self) -> bool {
        let may = self.begin > 0;
        if may {
            self.begin -= 1;
            self.retry = self.retry.saturating_sub(1);
        }
        may
    }

    /// Whether the slot's new task may take over from an older one that runs.
    pub(super) fn take_over(&mut self, slot: Slot) -> bool {
        let has_failed = self.failed.contains(&slot);
        let may = self.take_over > 0 && !(has_failed && self.retry == 0);
        if may {
            self.take_over -= 1;
        }
        if may && has_failed {
            self.retry -= 1;
            self.begin = self.begin.saturating_sub(1);
        }
        may
    }
}
