//! Questions about the holds and verdicts of updates.

use crate::v1::{
    CanaryState, TrafficOutcome, TrafficVerdict, UpdateHold, UpdateHoldKind, UpdateStatus,
};

impl UpdateHold {
    /// Returns whether the hold is a canary, which the service's spec asks for.
    #[must_use]
    pub fn is_planned(&self) -> bool {
        self.kind() != UpdateHoldKind::Suspicion
    }
}

impl UpdateStatus {
    /// Returns whether the update has not passed its own canary, or that of a dependency.
    #[must_use]
    pub fn is_in_canary(&self) -> bool {
        self.canary() == CanaryState::Active || !self.awaited_canary.is_empty()
    }
}

impl TrafficVerdict {
    /// Returns whether the verdict fails the update.
    #[must_use]
    pub fn is_failure(&self) -> bool {
        matches!(self.outcome(), TrafficOutcome::WorseThanOld | TrafficOutcome::NeverWorked)
    }
}
