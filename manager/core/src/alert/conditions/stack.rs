//! The alert for a deploy that the leader has undone.

use shoal_proto::advice;
use shoal_proto::v1::{AlertCondition, AlertSubject, RemedyKind, StackRolloutState};

use super::{Cause, Scan, subject};
use crate::store::Stack;

impl Scan<'_> {
    pub(super) fn stack(&mut self, stack: &Stack) {
        self.followed_images(stack);
        let Some(rollout) = stack.rollout.as_ref().filter(|_| !stack.removing) else { return };
        self.defer_to_rollout(stack, rollout);

        let text = match rollout.state() {
            // The source has its own alert.
            _ if rollout.is_git_sync() => return,
            // The rejected image has its own alert.
            StackRolloutState::RolledBack if !rollout.images.is_empty() => return,
            StackRolloutState::RolledBack if !rollout.cancellation.is_empty() => return,
            StackRolloutState::RolledBack if self.is_recent(rollout.ended_at) => {
                "failed to deploy and was rolled back"
            }
            StackRolloutState::RollbackFailed => "failed to deploy, and could not be rolled back",
            _ if rollout.is_active() => return self.keep(AlertCondition::DeployFailed, stack.id),
            _ => return,
        };

        let name = &stack.spec.name;
        let subject = AlertSubject { stack: name.clone(), ..subject("stack", stack.id, name) };
        let reasons = rollout.rollback_reasons.iter().take(1).chain(rollout.reasons.first());
        let reasons = reasons.cloned().collect::<Vec<_>>().join("; ");
        let remedy = match rollout.state() {
            StackRolloutState::RollbackFailed => {
                advice!(
                    "deploy a fix or run `{rollback}`",
                    rollback = RemedyKind::RollBackStack.of(name)
                )
            }
            _ => "deploy a fix".into(),
        };
        let step = advice!(
            "Find the cause with `{logs}`, then {remedy}.",
            logs = RemedyKind::StackLogs.of(name),
            remedy = remedy
        );
        let verdict = rollout.verdicts.first().and_then(|first| first.verdict);
        let cause = Cause::of_rollout(verdict, &reasons);
        self.report_failure(AlertCondition::DeployFailed, subject, text, &cause, step);
    }
}
