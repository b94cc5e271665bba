//! Stack revisions, rollback and plans.
//!
//! All three work on snapshots, which describe what a stack runs as a deployable spec. A revision
//! stores a snapshot, a rollback deploys it, and a plan compares the snapshots before and after a
//! change set that is never committed.

mod access_rules;
mod diff;
pub mod drift;
mod expired_volumes;
mod fields;
pub(crate) mod imposed;
pub mod markers;
mod plan;
mod revert;
mod rollback;
mod single_writers;
mod snapshot;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::sync::Arc;

use prost::Message;
use shoal_proto::Timestamp;
use shoal_proto::v1::{
    Author, ComposeProject, ObjectDiff, StackRolloutState, StackSource, StackSpec, UpdateState,
};

pub(crate) use access_rules::keep_access_rules;
pub use expired_volumes::expired_volumes;
pub use plan::{PlanOptions, plan};
pub use rollback::{
    RollbackOptions, changed_secrets, keep_source_variables, restored_source, roll_back,
};
pub(crate) use rollback::{restored_spec, rules_kept_after_failure, unrestored_paths};

use crate::clock_random::Context;
use crate::orchestrator::finished_work;
use crate::store::{
    Changes, Conflict, Meta, Object, RevisionKind, Stack, StackRevision, StackRevisionId, Store,
};

/// Maximum number of revisions kept per stack, including the current revision.
pub const MAX_REVISIONS: usize = 10;
/// Maximum size in bytes of the source that is stored with a revision.
pub const MAX_SOURCE_BYTES: usize = 1 << 20;

/// A kind that the history assigns by itself, and the origin that it shows for it.
type Mark = (RevisionKind, &'static str);

const FAILED: Mark = (RevisionKind::Failed, "failed deploy");
const EDITED: Mark = (RevisionKind::Edited, "changed between deploys");
const INCOMPLETE: Mark = (RevisionKind::Incomplete, "did not complete");
const EDITED_INCOMPLETE: Mark = (RevisionKind::EditedIncomplete, "changed while incomplete");

/// The circumstances of a change to a stack.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Cause<'a> {
    /// The operation, such as "deployed".
    pub(crate) origin: &'a str,
    /// The meaning of `origin`, on which rollbacks depend.
    pub(crate) kind: RevisionKind,
    /// The requesting user.
    pub(crate) author: Option<&'a Author>,
    /// The compose source.
    pub(crate) source: Option<&'a StackSource>,
    /// Whether the change undoes a failed deploy.
    pub(crate) after_failure: bool,
}

/// Adds a revision for the deploy in `changes`, unless it alters neither the stack nor its source.
/// Returns the revision that undoes the deploy, if there is anything to undo.
///
/// # Errors
/// Fails if `changes` cannot be applied to `store`.
pub(crate) fn record(
    store: &Store,
    name: &str,
    cause: Cause<'_>,
    context: &Context<'_>,
    changes: &mut Changes,
) -> Result<Option<u64>, Conflict> {
    let next = applied(store, changes)?;
    let Some(stack) = next.stack_by_name(name) else { return Ok(None) };
    let old = store.stack(stack.id);
    let last = store.stack_revisions(stack.id).next_back().map(Arc::as_ref);

    let before = snapshot::take(store, name);
    let after = snapshot::take(&next, name);
    let is_changed = !diff::is_empty(&before, &after);
    let is_undoable = is_changed && !before.services.is_empty();
    let is_incomplete = old.is_some_and(|old| is_incomplete(store, old));
    // The mark of the latest revision, if that revision did not succeed.
    let verdict =
        if cause.after_failure { Some(FAILED) } else { is_incomplete.then_some(INCOMPLETE) };

    let mut number = old.map_or(0, |old| old.revision);
    let mut added = Vec::new();

    // Save the updates of single services since the latest revision as a revision of their own.
    // Otherwise, undoing the deploy would also undo them.
    if let Some(old) = old.filter(|_| is_undoable)
        && has_unrecorded_changes(last, &before, &after)
    {
        let source = last.and_then(|last| last.source.as_ref());
        let (kind, origin) = mark_of_edits(verdict);
        let cause = Cause { origin, kind, author: None, source, ..cause };
        let recorded = last.map_or(&before, |last| &last.snapshot);
        number += 1;
        added.push(revision(old, number, recorded, &before, cause));
    }

    let undo = if !is_undoable {
        None
    } else if is_incomplete {
        // Skip the latest revision, which is not yet marked as incomplete in `store`.
        completed(store, stack).nth(1).map(|revision| revision.id.number)
    } else {
        Some(number)
    };

    let repeated = last.filter(|last| {
        !is_changed && last.id.number == number && is_same_deploy(last, &after, cause)
    });
    if let Some(last) = repeated {
        update_source(last, cause, context, changes);
    } else {
        if let Some((last, (kind, origin))) = last.zip(verdict) {
            changes
                .update(context, StackRevision { origin: origin.to_owned(), kind, ..last.clone() });
        }
        number += 1;
        added.push(revision(stack, number, &before, &after, cause));
    }

    add_revisions(store, stack, added, undo, context, changes);
    if let Some(stack) = changes.stack_mut() {
        stack.revision = number;
    }
    Ok(undo)
}

/// Returns whether the revision `last` cannot undo a deploy that leads from `before` to `after`.
fn has_unrecorded_changes(
    last: Option<&StackRevision>,
    before: &StackSpec,
    after: &StackSpec,
) -> bool {
    last.is_none_or(|last| {
        snapshot::has_drifted(&last.snapshot, before)
            || snapshot::undoes_scale(&last.snapshot, before, after)
    })
}

/// Returns the mark of a revision that saves changes made by hand. `verdict` is the mark of the
/// revision that they changed, if that did not succeed.
fn mark_of_edits(verdict: Option<Mark>) -> Mark {
    match verdict {
        Some((RevisionKind::Incomplete, _)) => EDITED_INCOMPLETE,
        Some(mark) => mark,
        None => EDITED,
    }
}

/// Returns whether a deploy that results in `after` has the snapshot and the project of `last`.
fn is_same_deploy(last: &StackRevision, after: &StackSpec, cause: Cause<'_>) -> bool {
    let has_same_project =
        cause.source.is_none() || project(cause.source) == project(last.source.as_ref());
    let is_promotion = last.snapshot.clone_origin.is_some() && after.clone_origin.is_none();
    has_same_project && !is_promotion && snapshot::is_equivalent(&last.snapshot, after)
}

/// Gives the revision `last` the source of a deploy that repeats it.
fn update_source(
    last: &StackRevision,
    cause: Cause<'_>,
    context: &Context<'_>,
    changes: &mut Changes,
) {
    if cause.source.is_none() || cause.source == last.source.as_ref() {
        return;
    }

    let mut source = cause.source.cloned();
    let mut author = last.author.clone();
    if let Some((new, old)) = source.as_mut().zip(last.source.as_ref()) {
        // A revision keeps the commit that introduced it.
        new.commit = old.commit.clone().or(new.commit.take());
        // An export attributes the stored files to the author.
        if new.mounted_files != old.mounted_files {
            author = cause.author.cloned();
        }
    }
    changes.update(context, StackRevision { source, author, ..last.clone() });
}

/// Creates the revisions `added`, and deletes those beyond the limit except the revision `undo`.
fn add_revisions(
    store: &Store,
    stack: &Stack,
    added: Vec<StackRevision>,
    undo: Option<u64>,
    context: &Context<'_>,
    changes: &mut Changes,
) {
    let oldest = store.stack_revisions(stack.id).rev().skip(MAX_REVISIONS - added.len());
    for expired in oldest.filter(|revision| Some(revision.id.number) != undo) {
        changes.delete(&Object::StackRevision(Arc::clone(expired)));
    }
    for revision in added {
        let earlier_completions = completions(store, stack);
        changes.create(context, StackRevision { earlier_completions, ..revision });
    }
}

/// Returns when the one-shot services of a stack have completed, if it has a continuous backup.
fn completions(store: &Store, stack: &Stack) -> BTreeMap<String, Timestamp> {
    let volumes = store.stack(stack.id).into_iter().flat_map(|old| &old.spec.volumes);
    if !volumes.flat_map(|volume| &volume.backup).any(|policy| policy.is_continuous()) {
        return BTreeMap::new();
    }

    let completed = store.stack_services(stack.id).filter_map(|service| {
        Some((service.spec.name.clone(), finished_work::completed_at(store, service)?))
    });
    completed.collect()
}

/// Returns whether the latest revision is stuck behind a migration, or in an update of its own. A
/// rollback to it would start code that has never worked.
fn is_incomplete(store: &Store, stack: &Stack) -> bool {
    use StackRolloutState::{Failed, InProgress, RollbackFailed};
    let Some(last) = store.stack_revisions(stack.id).next_back() else { return false };
    let is_unfinished = stack.rollout.as_ref().is_some_and(|rollout| match rollout.state() {
        Failed | InProgress => true,
        // The rollback has not started, as for lack of consent.
        RollbackFailed => rollout.revision == last.id.number,
        _ => false,
    });

    is_unfinished
        && store.stack_services(stack.id).filter(|service| !service.removing).any(|service| {
            let update = &service.update;
            let is_paused =
                matches!(update.state(), UpdateState::Paused | UpdateState::RollbackPaused)
                    && update.started_version >= last.meta.created_version;
            is_paused
                || service.is_in_canary()
                || crate::orchestrator::pending_one_shots(store, service).next().is_some()
        })
}

/// Returns the revisions, newest first, except those that are marked as incomplete.
fn completed<'a>(store: &'a Store, stack: &Stack) -> impl Iterator<Item = &'a Arc<StackRevision>> {
    store.stack_revisions(stack.id).rev().filter(|revision| {
        !matches!(revision.kind, RevisionKind::Incomplete | RevisionKind::EditedIncomplete)
    })
}

/// Returns the revision that a rollback restores by default. It skips failed deploys, and the
/// revisions that were restored after them. A rollback that has not succeeded is repeated.
#[must_use]
pub fn previous_revision(store: &Store, stack: &Stack) -> Option<u64> {
    if let Some(last) = stack.rollout.as_ref().filter(|last| last.restored_revision != 0)
        && last.state() != StackRolloutState::Succeeded
    {
        return Some(last.restored_revision);
    }
    let newest_first = || completed(store, stack);
    let mut pairs = newest_first().skip(1).zip(newest_first());
    let found = pairs
        .find(|(old, next)| old.kind != RevisionKind::Failed && next.kind != RevisionKind::Failed);
    found.map(|(old, _)| old.id.number)
}

/// Returns whether the revision `number` has failed, or was replaced by a rollback.
pub(crate) fn is_rejected(store: &Store, stack: &Stack, number: u64) -> bool {
    use RevisionKind::{Edited, EditedIncomplete, Failed, Incomplete, Rollback};
    let mut since =
        store.stack_revisions(stack.id).skip_while(|revision| revision.id.number != number);
    let Some(target) = since.next() else { return false };
    if matches!(target.kind, Failed | Incomplete | EditedIncomplete) {
        return true;
    }

    // A rollback that only undoes changes made by hand returns to the same revision.
    let successor = since.map(|revision| revision.kind).find(|kind| *kind != Edited);
    matches!(successor, Some(Rollback(restored)) if restored != number)
}

/// Returns whether the deploy in `changes` only repeats the latest revision of the stack `name`.
#[must_use]
pub fn is_repeated(
    store: &Store,
    name: &str,
    source: Option<&StackSource>,
    changes: &Changes,
) -> bool {
    let last =
        store.stack_by_name(name).and_then(|stack| store.stack_revisions(stack.id).next_back());
    last.is_some_and(|last| last.source.as_ref() == source)
        && applied(store, changes).is_ok_and(|next| {
            diff::is_empty(&snapshot::take(store, name), &snapshot::take(&next, name))
        })
}

/// Returns a stack's latest revision with the changes since its deploy, and with its payloads' data.
#[must_use]
pub fn as_running(store: &Store, name: &str) -> Option<StackRevision> {
    let stack = store.stack_by_name(name)?;
    let last = store.stack_revisions(stack.id).next_back();
    let source = last.and_then(|last| last.source.as_ref());
    let cause = Cause {
        origin: "running",
        kind: RevisionKind::Deployed,
        author: None,
        source,
        after_failure: false,
    };
    let running = snapshot::take(store, name);
    let edits = last.map(|last| last.edits.clone()).unwrap_or_default();
    let revision = revision(stack, stack.revision, &running, &running, cause);
    Some(with_data(store, &StackRevision { edits, ..revision }))
}

/// Returns `revision` with the data of the stack's own payloads.
pub(crate) fn with_data(store: &Store, revision: &StackRevision) -> StackRevision {
    StackRevision { snapshot: snapshot::with_data(store, &revision.snapshot), ..revision.clone() }
}

/// Drops the project from a source that is too large to store. Returns a warning in that case.
pub fn limit_source(source: &mut Option<StackSource>) -> Option<String> {
    let large = source.take_if(|source| source.encoded_len() > MAX_SOURCE_BYTES)?;
    let rest = large.without_contents();
    *source = (rest.encoded_len() <= MAX_SOURCE_BYTES).then_some(rest);
    let limit = MAX_SOURCE_BYTES >> 20;
    Some(format!("the compose source is not stored, because it exceeds {limit} MiB"))
}

/// Returns the differences between two revisions. `None` stands for an empty stack. `reveal`
/// includes environment values.
#[must_use]
pub fn compare(old: Option<&StackRevision>, new: &StackRevision, reveal: bool) -> Vec<ObjectDiff> {
    let empty = StackSpec::default();
    let sources = [old.and_then(|old| old.source.as_ref()), new.source.as_ref()];
    diff::between(old.map_or(&empty, |old| &old.snapshot), &new.snapshot, sources, reveal)
}

/// Describes in one line, and in the present tense, what going from `before` to `after` does to the
/// stack `name`.
pub(crate) fn describe_changes(before: &Store, after: &Store, name: &str) -> String {
    let [old, new] = [before, after].map(|store| snapshot::take(store, name));
    let summary = diff::summarize(&old, &new, ["creates", "updates", "removes"]);
    summary.unwrap_or_else(|| "changes no service".to_owned())
}

fn project(source: Option<&StackSource>) -> Option<&ComposeProject> {
    source?.project.as_ref()
}

/// Returns a copy of `store` with `changes` applied.
pub(crate) fn applied(store: &Store, changes: &Changes) -> Result<Store, Conflict> {
    let mut next = store.clone();
    next.apply(store.version() + 1, changes.as_slice().to_vec())?;
    Ok(next)
}

/// Builds the revision `number` with the snapshot `after`. `before` serves only for its
/// description.
fn revision(
    stack: &Stack,
    number: u64,
    before: &StackSpec,
    after: &StackSpec,
    cause: Cause<'_>,
) -> StackRevision {
    let all = diff::services(after);
    let declared = diff::services(&stack.spec);
    let undeclared = all.into_keys().filter(|name| !declared.contains_key(name));
    StackRevision {
        id: StackRevisionId { stack: stack.id, number },
        meta: Meta::default(),
        snapshot: after.clone(),
        undeclared: undeclared.map(str::to_owned).collect(),
        source: cause.source.cloned(),
        author: cause.author.cloned(),
        edits: Default::default(),
        origin: cause.origin.to_owned(),
        kind: cause.kind,
        description: diff::describe(before, after),
        earlier_completions: BTreeMap::new(),
    }
}
