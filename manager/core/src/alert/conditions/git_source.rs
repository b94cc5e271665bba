//! The alerts of a Git source, and their precedence over those of its services.

use std::time::Duration;

use shoal_proto::advice;
use shoal_proto::v1::AlertCondition::{
    ApprovalRequired, CrashLoop, DeployFailed, JobFailed, OomKill, ServiceDown, ServiceUnhealthy,
    ServiceUnschedulable, SourceUnreachable, SyncFailed, SyncHeld,
};
use shoal_proto::v1::{
    AlertSubject, GitSourceState, GitSync, RemedyKind, StackRollout, StackRolloutState,
};

use super::{Cause, Scan, subject};
use crate::conflict::is_stack_stopped;
use crate::orchestrator::canary;
use crate::store::{GitSource, Stack};

/// How long polls must fail before they raise an alert.
const UNREACHABLE_GRACE_PERIOD: Duration = Duration::from_secs(600);
/// How long a user may take to supply what a commit lacks, before that raises an alert.
const ANSWER_GRACE_PERIOD: Duration = Duration::from_secs(600);
/// How long a commit must be held before it raises an alert.
const HELD_GRACE_PERIOD: Duration = Duration::from_secs(3600);

impl Scan<'_> {
    pub(super) fn git_source(&mut self, source: &GitSource) {
        // The commit status tells the author of a branch about its preview.
        if source.is_preview() {
            return;
        }
        if source.is_suspended() && source.sync_state() != GitSourceState::Failed {
            return;
        }

        let status = &source.status;
        let name = &status.stack;
        let subject = || AlertSubject { stack: name.clone(), ..subject("stack", source.id, name) };
        if source.state() == GitSourceState::Unreachable {
            let text = "cannot read its branch or tag from Git";
            let step = advice!(
                "Find the cause with `{inspect}`.",
                inspect = RemedyKind::GitSource.of(name)
            );
            self.report(SourceUnreachable, subject(), text, step).grace_period =
                UNREACHABLE_GRACE_PERIOD;
        }

        let Some(sync) = &status.sync else { return };
        let commit = sync.commit.as_ref().map_or("", |commit| commit.short_id());
        // Nobody expects a stopped stack to follow its source.
        let is_stopped = |stack: &Stack| is_stack_stopped(self.store, stack);
        if source.state() == GitSourceState::Held
            && self.store.stack_by_name(name).is_some_and(|stack| !is_stopped(stack))
        {
            let text = format!("cannot deploy commit {commit} because {}", status.hold);
            let step = advice!("See `{services}`.", services = RemedyKind::StackServices.of(name));
            self.report(SyncHeld, subject(), &text, step).grace_period = HELD_GRACE_PERIOD;
        }

        match sync.state() {
            GitSourceState::Synced => {}
            GitSourceState::Failed if source.is_suspended() && !self.is_recent(sync.updated_at) => {
            }
            GitSourceState::Failed => self.failed_sync(subject(), commit, sync),
            GitSourceState::AwaitingApproval if sync.missing.is_some() => {
                self.keep(SyncFailed, source.id);
                // Viewers read alerts, and the list may quote the project.
                let text = format!("needs grants, variables or files for commit {commit}");
                let step = advice!(
                    "Supply them with `{review}`.",
                    review = RemedyKind::ReviewCommit.of(name)
                );
                self.report(ApprovalRequired, subject(), &text, step).grace_period =
                    ANSWER_GRACE_PERIOD;
            }
            GitSourceState::AwaitingApproval => {
                self.keep(SyncFailed, source.id);
                let text = format!("waits for approval of commit {commit}");
                let step = advice!(
                    "Review the plan with `{review}`.",
                    review = RemedyKind::ReviewCommit.of(name)
                );
                let cause = Cause::quoted(&sync.consequences.join("; "));
                self.report_failure(ApprovalRequired, subject(), &text, &cause, step);
            }
            _ => self.keep(SyncFailed, source.id),
        }
    }

    fn failed_sync(&mut self, subject: AlertSubject, commit: &str, sync: &GitSync) {
        let outcome = match (sync.rolled_back, sync.rollout_number) {
            (true, _) => "was rolled back",
            (false, 0) => "is unchanged",
            (false, _) => "could not be rolled back",
        };
        let text = format!("failed to deploy commit {commit} and {outcome}");

        let name = &subject.name;
        let logs = match sync.rollout_number {
            0 => RemedyKind::GitSource.with_command(name, &format!("ctl stack source logs {name}")),
            _ => RemedyKind::StackLogs.of(name),
        };
        let verdict = sync.verdicts.first().and_then(|first| first.verdict);
        let is_serving_errors =
            !sync.rolled_back && verdict.is_some_and(|found| found.is_failure());
        let step = if is_serving_errors {
            advice!(
                "Find the cause with `{logs}`, then push a fix or run `{rollback}`.",
                logs = logs,
                rollback = RemedyKind::RollBackStack.of(name)
            )
        } else {
            advice!("Find the cause with `{logs}`, then push a fix.", logs = logs)
        };
        // Viewers read alerts, and an error before the rollout may quote the project.
        let cause =
            Cause::of_rollout(verdict, if sync.rollout_number > 0 { &sync.error } else { "" });
        self.report_failure(SyncFailed, subject, &text, &cause, step);
    }

    /// Holds back new alerts of the services that a rollout has changed, if its result raises one
    /// alert for all of them.
    pub(super) fn defer_to_rollout(&mut self, stack: &Stack, rollout: &StackRollout) {
        let store = self.store;
        // The first commit of a stack cannot be rolled back, so its failures last.
        let is_failed_start = rollout.is_git_sync()
            && (rollout.state(), rollout.previous_revision) == (StackRolloutState::Failed, 0)
            && self.is_recent(rollout.ended_at);
        let has_own_alert = rollout.is_guarded() || is_failed_start;
        if !rollout.changed || !has_own_alert {
            return;
        }
        // A canary can last for days, and the rollout says nothing about the old tasks.
        if canary::resting_since(store, stack).is_some() {
            return;
        }

        let revision = store
            .stack_revisions(stack.id)
            .rfind(|revision| revision.id.number == rollout.revision);
        let Some(since) = revision.map(|revision| revision.meta.created_version) else { return };
        let changed = store.stack_services(stack.id).filter(|service| {
            store.revisions(service.id).any(|revision| revision.meta.created_version >= since)
        });

        let failures =
            [CrashLoop, DeployFailed, JobFailed, OomKill, ServiceUnhealthy, ServiceUnschedulable];
        for service in changed {
            for condition in failures.into_iter().chain(is_failed_start.then_some(ServiceDown)) {
                if let Some(problem) = self.problems.get_mut(&(condition, service.id.to_string())) {
                    problem.is_expected = true;
                }
            }
        }
    }
}
