//! Announces the result of a stack's deploy or rollback.

use shoal_proto::v1::{
    AlertCondition, DeployNotice, GitCommit, Notification, StackRollout, StackRolloutState,
};

use super::{outbox, silence};
use crate::clock_random::Context;
use crate::store::text::truncate;
use crate::store::{Changes, Store};

/// Maximum length of the reasons for a failure in bytes.
const MAX_DETAIL_LEN: usize = 400;

/// Queues the message about a rollout that has ended, unless it had no effect or is silenced.
pub(crate) fn publish(
    store: &Store,
    stack: &str,
    rollout: &StackRollout,
    context: &Context<'_>,
    changes: &mut Changes,
) {
    let succeeded = rollout.state() == StackRolloutState::Succeeded;
    let condition =
        if succeeded { AlertCondition::Unspecified } else { AlertCondition::DeployFailed };
    let had_no_effect = succeeded && !rollout.changed;
    if had_no_effect || silence::applies(store, stack, "", condition, context.now) {
        return;
    }

    let action = match rollout.restored_revision {
        0 if !rollout.images.is_empty() => format!("image update to revision {}", rollout.revision),
        0 => format!("deploy of revision {}", rollout.revision),
        restored => format!("rollback to revision {restored}"),
    };
    let result = match rollout.state() {
        StackRolloutState::Succeeded => "succeeded",
        StackRolloutState::Failed if !rollout.cancellation.is_empty() => "was canceled",
        StackRolloutState::RolledBack => "failed and was rolled back",
        StackRolloutState::RollbackFailed => "failed and could not be rolled back",
        _ => "failed",
    };
    let author = rollout.author.as_ref().map(|author| author.user.clone()).unwrap_or_default();
    let by = if author.is_empty() { "" } else { " by " };
    let reasons = [&rollout.reasons[..], &rollout.rollback_reasons[..]].concat().join("; ");
    let verdict = rollout.verdicts.first().map(|first| format!("; {first}")).unwrap_or_default();

    let notice = DeployNotice {
        stack: stack.to_owned(),
        revision: rollout.revision,
        succeeded,
        summary: format!("stack {stack}: {action}{by}{author} {result}{verdict}"),
        detail: truncate(&reasons, MAX_DETAIL_LEN).replace(char::is_control, " "),
        author,
        ended_at: rollout.ended_at,
        commit: commit(store, stack, rollout).cloned(),
    };
    let notification = Notification { deploy: Some(notice), ..Notification::default() };
    outbox::publish(store, &[notification], context, changes);
}

/// Returns the commit that `rollout` deploys or restores. An image update keeps the stack's commit.
fn commit<'a>(store: &'a Store, stack: &str, rollout: &StackRollout) -> Option<&'a GitCommit> {
    let stack = store.stack_by_name(stack).filter(|_| rollout.images.is_empty())?;
    store
        .stack_revisions(stack.id)
        .find(|revision| revision.id.number == rollout.revision)?
        .commit()
}
