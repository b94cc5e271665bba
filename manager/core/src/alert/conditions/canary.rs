//! The alert for a canary that waits for approval.

use shoal_proto::advice;
use shoal_proto::v1::AlertCondition::ApprovalRequired;
use shoal_proto::v1::{RemedyKind, UpdateHoldKind};

use super::Scan;
use crate::orchestrator::rollout::verdicts;
use crate::store::Service;

impl Scan<'_> {
    pub(super) fn canary(&mut self, service: &Service) {
        if service.hold().is_none_or(|hold| hold.kind() != UpdateHoldKind::Approval) {
            return;
        }

        let subject = self.service_subject(service);
        let step = advice!(
            "Update the other tasks with `{approve}`, or go back with `{rollback}`.",
            approve = RemedyKind::ApproveCanary.of(&subject.stack),
            rollback = verdicts::rollback(self.store, service)
        );
        self.report(ApprovalRequired, subject, "waits for approval of its canary", step);
    }
}
