//! Limits how many slots of a service a rolling update changes at once.

use std::collections::BTreeSet;

use crate::store::Slot;

/// The remaining update capacity in the current pass.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Budget {
    /// Number of slots that may start updating to the current spec.
    pub(super) begin: usize,
    /// Number of updating slots that may stop their running old task.
    pub(super) take_over: usize,
    /// Number of takeovers allowed for slots whose new task has already failed. These slots queue
    /// like unstarted slots and must not displace a slot in progress.
    pub(super) retry: usize,
    pub(super) failed: BTreeSet<Slot>,
}

impl Budget {
    /// Consumes budget to start updating one slot. Returns `false` if none is left.
    pub(super) fn try_begin(&mut self) -> bool {
        let allowed = self.begin > 0;
        if allowed {
            self.begin -= 1;
            self.retry = self.retry.saturating_sub(1);
        }
        allowed
    }

    /// Consumes budget for the slot's new task to replace its running old task. Returns `false` if
    /// none is left.
    pub(super) fn try_take_over(&mut self, slot: Slot) -> bool {
        let has_failed = self.failed.contains(&slot);
        let allowed = self.take_over > 0 && (!has_failed || self.retry > 0);
        if allowed {
            self.take_over -= 1;
        }
        if allowed && has_failed {
            self.retry -= 1;
            self.begin = self.begin.saturating_sub(1);
        }
        allowed
    }
}
