//! Questions about the holds and verdicts of updates.

use crate::v1::{TrafficOutcome, TrafficVerdict, UpdateHold, UpdateHoldKind};

impl UpdateHold {
    /// Returns whether the hold is a canary, which the service's spec asks for.
    #[must_use]
    pub fn is_planned(&self) -> bool {
        self.kind() != UpdateHoldKind::Suspicion
    }
}

impl TrafficVerdict {
    /// Returns whether the verdict fails the update.
    #[must_use]
    pub fn is_failure(&self) -> bool {
        matches!(self.outcome(), TrafficOutcome::WorseThanOld | TrafficOutcome::NeverWorked)
    }
}
