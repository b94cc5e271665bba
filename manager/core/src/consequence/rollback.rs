//! Finds what going back undoes by accident: a newer value of a variable, an earlier rollback, or the
//! only code that is known to start on the current schema.

#[cfg(test)]
mod tests;

use shoal_proto::v1::{StackRolloutState, UpdateState};

use super::{Kind, Review};
use crate::deploy::variables;
use crate::orchestrator::newer_schema;
use crate::rules::origin::Origin;
use crate::stack::history;
use crate::store::{Service, Stack};

pub(super) fn detect(review: &mut Review<'_>) {
    let stacks = review.stacks();
    for (old, new) in &stacks {
        if review.wants(Kind::RevertedVariable) {
            stack_variables(review, old);
        }
        if review.wants(Kind::RolledBackRevision) {
            stack_revision(review, old, new);
        }
    }

    if review.wants(Kind::NewerSchema) {
        newer_schemas(review);
    }

    let is_service_rollback = review.request.origin == Origin::Rollback && stacks.is_empty();
    if is_service_rollback {
        for (old, new) in review.services() {
            let Some(new) = new else { continue };
            for variable in variables::keep_in_service(review.before, old, &mut (*new.spec).clone())
            {
                add_variable(review, &old.spec.name, variable.name);
            }
            service_revision(review, old);
        }
    }
}

fn newer_schemas(review: &mut Review<'_>) {
    for (old, new) in review.services() {
        if new.is_some_and(|new| new.spec_version != old.spec_version)
            && let Some(description) = newer_schema::describe(review.before, old)
        {
            review.add(Kind::NewerSchema, &old.spec.name, &description);
        }
    }
}

fn stack_variables(review: &mut Review<'_>, stack: &Stack) {
    let Review { before, after, .. } = *review;
    let name = &stack.spec.name;
    let Some(restored) = after.latest_revision(name) else { return };
    for variable in variables::changed(before, name, restored) {
        add_variable(review, name, variable.name);
    }
}

fn add_variable(review: &mut Review<'_>, object: &str, variable: &str) {
    let description = format!("returns variable {variable} to an earlier value");
    review.add(Kind::RevertedVariable, object, &description);
}

fn stack_revision(review: &mut Review<'_>, old: &Stack, new: &Stack) {
    let Some(number) = new.rollout.as_ref().map(|rollout| rollout.restored_revision) else {
        return;
    };
    // A rollback that has not succeeded can be repeated or abandoned.
    let follows_unfinished_rollback = old.rollout.as_ref().is_some_and(|last| {
        let is_unfinished =
            last.restored_revision != 0 && last.state() != StackRolloutState::Succeeded;
        is_unfinished && [last.restored_revision, last.previous_revision].contains(&number)
    });
    let is_unchanged = new.revision == old.revision;
    if is_unchanged || follows_unfinished_rollback {
        return;
    }

    if history::is_rejected(review.before, old, number) {
        add_revision(review, "stack", &old.spec.name, number);
    }
}

fn service_revision(review: &mut Review<'_>, service: &Service) {
    let Review { before, after, .. } = *review;
    let latest = after.revisions(service.id).next_back();
    let added = latest.filter(|new| !before.revisions(service.id).any(|old| old.id == new.id));
    let Some(number) = added.and_then(|added| added.restored) else { return };
    let mut since = before.revisions(service.id).skip_while(|old| old.id.number != number);
    let (Some(target), Some(successor)) = (since.next(), since.next()) else { return };

    let is_previous = since.next().is_none();
    let has_other_tasks = target.spec_version != service.spec_version;
    let was_rolled_back = match service.update.state() {
        // The rollback has failed, and this one abandons it.
        UpdateState::RollbackPaused if is_previous => false,
        // The rollback of a stack shows only in the status.
        UpdateState::RollingBack | UpdateState::RolledBack if is_previous && has_other_tasks => {
            true
        }
        _ => successor.restored.is_some(),
    };
    if target.failed || was_rolled_back {
        add_revision(review, "service", &service.spec.name, number);
    }
}

fn add_revision(review: &mut Review<'_>, noun: &str, name: &str, number: u64) {
    let description = format!(
        "returns {noun} {name} to revision {number}, which has failed or was rolled back; see its \
         history (\"ctl {noun} history {name}\"), and choose a revision (--to)"
    );
    review.add(Kind::RolledBackRevision, name, &description);
}
