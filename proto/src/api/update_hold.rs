//! The holds and verdicts of updates. `traffic.rs` has their wording.

use crate::Timestamp;
use crate::v1::{
    CanaryState, TrafficOutcome, TrafficVerdict, UpdateHold, UpdateHoldKind, UpdateStatus,
};

impl UpdateHold {
    /// Creates a hold on suspicion.
    #[must_use]
    pub fn on_suspicion(started_at: Timestamp) -> Self {
        let kind = UpdateHoldKind::Suspicion.into();
        Self { kind, started_at: Some(started_at), duration: None }
    }

    /// Returns whether the hold is a canary, which the service's spec asks for.
    #[must_use]
    pub fn is_planned(&self) -> bool {
        matches!(self.kind(), UpdateHoldKind::Canary | UpdateHoldKind::Approval)
    }
}

impl UpdateStatus {
    /// Ends the hold, if any, before the leader has decided. A suspicion remains without a verdict.
    pub fn end_hold(&mut self) {
        self.hold = None;
        if let Some(traffic) = &mut self.traffic
            && traffic.outcome() == TrafficOutcome::Suspected
        {
            traffic.set_outcome(TrafficOutcome::NoVerdict);
        }
    }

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
