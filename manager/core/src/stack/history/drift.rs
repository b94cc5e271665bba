//! Tracks the changes to a stack that its compose files do not have, and their authors.
//!
//! The latest revision lists each field that was changed by hand or by an upload, with a hash of
//! the value that it had before. An edit counts only while the field differs from that value, so an
//! update that was rolled back needs no bookkeeping. See docs/internals/stacks.md#drift.

mod report;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use shoal_proto::stable_hash;
use shoal_proto::v1::{Author, StackDrift, StackEdit, StackEdits, StackSpec};

use super::fields::REPLICAS;
use super::{Cause, applied, diff, snapshot};
use crate::clock_random::Context;
use crate::rules::revision::replicas;
use crate::store::{Change, Changes, Conflict, Object, Stack, StackRevision, Store};

/// Maximum number of edits per revision. The oldest are dropped first.
const MAX_EDITS: usize = 1000;
/// Maximum length in bytes of the path of a tracked field.
const MAX_PATH_LEN: usize = 512;

/// Returns the changes that a deploy of the stack's unchanged files would undo.
#[must_use]
pub fn of(store: &Store, stack: &Stack) -> Vec<StackDrift> {
    let Some(last) = store.stack_revisions(stack.id).next_back() else { return Vec::new() };
    let edits = last.edits.entries.iter().filter(|edit| match edit.uploaded {
        true => !last.edits.upload_only,
        false => {
            let is_in_files = is_declared(stack, edit) || is_inactive(stack, edit);
            is_in_files && !is_kept_scale(store, edit)
        }
    });
    let edits: Vec<StackEdit> = edits.cloned().collect();
    if edits.is_empty() {
        return Vec::new();
    }
    report::group(&in_effect(edits, &snapshot::take(store, &stack.spec.name)))
}

/// Records who changes the services of stacks in `changes`, unless `changes` deploys the stack.
pub fn record_edits(
    store: &Store,
    author: Option<&Author>,
    context: &Context<'_>,
    changes: &mut Changes,
) {
    let mut edited = BTreeSet::new();
    let mut deployed = BTreeSet::new();
    let mut names = BTreeSet::new();
    for change in changes.as_slice() {
        match change {
            Change::Put { object: Object::Service(new), .. } => {
                let old = store.service(new.id).map(|old| (&old.spec, old.removing));
                let is_edited = old != Some((&new.spec, new.removing));
                names.insert(new.spec.name.clone());
                if is_edited {
                    edited.extend(new.stack);
                }
            }
            Change::Put { object: Object::StackRevision(new), .. } => {
                deployed.insert(new.id.stack);
            }
            _ => {}
        }
    }

    if edited.is_subset(&deployed) {
        return;
    }

    // The commit reports conflicts.
    let Ok(next) = applied(store, changes) else { return };
    for id in edited.difference(&deployed) {
        let Some(last) = store.stack_revisions(*id).next_back() else { continue };
        // Scaling one service should not copy and compare all others.
        names.extend(last.edits.entries.iter().map(|edit| edit.name.clone()));
        let only_services = last.edits.entries.iter().all(|edit| edit.kind == "service");
        let [before, after] = [store, &next].map(|state| match state.stack(*id) {
            Some(stack) if only_services => {
                snapshot::excerpt(state, stack, |name| names.contains(name))
            }
            _ => snapshot::take(state, &last.snapshot.name),
        });

        let uploaded = false;
        let mut new = edits_between(&before, &after, author, uploaded);
        new.retain(|edit| edit.kind == "service" && !is_secret_version(&edit.path));
        let entries = merge(in_effect(last.edits.entries.clone(), &before), new);
        set_edits(last, StackEdits { entries, ..last.edits }, context, changes);
    }
}

/// Passes on the edits that outlast the deploy in `changes`, after [`super::record`] has added its
/// revision. `restored` is the target of a rollback.
///
/// # Errors
/// Fails if `changes` cannot be applied to `store`.
pub(crate) fn record_deploy(
    store: &Store,
    name: &str,
    restored: Option<&StackRevision>,
    cause: Cause<'_>,
    context: &Context<'_>,
    changes: &mut Changes,
) -> Result<(), Conflict> {
    let next = applied(store, changes)?;
    let Some(stack) = next.stack_by_name(name) else { return Ok(()) };
    let last = store.stack_revisions(stack.id).next_back();
    let [before, after] = [store, &next].map(|state| snapshot::take(state, name));

    let is_upload = restored.is_none() && cause.source.is_some_and(|source| source.uploaded);
    let old = last.map(|last| last.edits.clone());
    let old = old.unwrap_or(StackEdits { entries: Vec::new(), upload_only: true });
    let current = in_effect(old.entries.clone(), &before);
    let (mut entries, replaced): (Vec<_>, Vec<_>) = current.into_iter().partition(|edit| {
        let follows_upload = is_upload && edit.uploaded;
        let outlasts_failure = cause.after_failure && !edit.uploaded;
        let is_left_alone = is_inactive(stack, edit) || is_orphan(&next, stack, edit);
        let stays = restored.is_none() && is_left_alone;
        follows_upload || outlasts_failure || stays || is_kept_scale(&next, edit)
    });

    if let Some(restored) = restored {
        entries = merge(restored.edits.entries.clone(), entries);
    } else if is_upload {
        // An upload that adopts or undoes a manual change is compared with the value before it.
        let user = cause.author.map(|author| author.user.clone()).unwrap_or_default();
        let as_uploaded = |edit| StackEdit { uploaded: true, user: user.clone(), ..edit };
        let taken_over = replaced.into_iter().map(as_uploaded).collect();
        let new = merge(taken_over, edits_between(&before, &after, cause.author, is_upload));
        entries = merge(entries, in_effect(new, &after));
    }

    let upload_only = old.upload_only && (is_upload || restored.is_some());
    let edits = StackEdits { entries: in_effect(entries, &after), upload_only };

    // Store the edits with the latest revision, which is either in `changes` or already stored.
    let mut is_written = false;
    for object in changes.objects_mut() {
        let Object::StackRevision(revision) = object else { continue };
        let is_latest = revision.id.number == stack.revision;
        is_written |= is_latest;
        Arc::make_mut(revision).edits = if is_latest { edits.clone() } else { old.clone() };
    }
    if let Some(last) = last.filter(|_| !is_written) {
        set_edits(last, edits, context, changes);
    }
    Ok(())
}

/// Passes the stack's edits on to the revisions in `changes`, which neither add nor undo any.
pub(crate) fn keep_edits(store: &Store, name: &str, changes: &mut Changes) {
    let Some(last) = store.latest_revision(name) else { return };
    let entries = in_effect(last.edits.entries.clone(), &snapshot::take(store, name));
    for object in changes.objects_mut() {
        if let Object::StackRevision(revision) = object {
            Arc::make_mut(revision).edits = StackEdits { entries: entries.clone(), ..last.edits };
        }
    }
}

/// Returns the edits of the stack `name` that the deploy or rollback from `before` to `after` undoes.
pub(crate) fn undone(
    [before, after]: [&Store; 2],
    name: &str,
    is_rollback: bool,
) -> Vec<StackDrift> {
    let Some(last) = before.latest_revision(name) else { return Vec::new() };
    let source = after.latest_revision(name).and_then(|new| new.source.as_ref());
    let is_upload = source.is_some_and(|source| source.uploaded);

    // An upload is an edited copy of the previous upload.
    let knows_uploads = if is_rollback { last.edits.upload_only } else { is_upload };
    let foreign = last.edits.entries.iter().filter(|edit| !(edit.uploaded && knows_uploads));
    let foreign: Vec<StackEdit> = foreign.cloned().collect();
    if foreign.is_empty() {
        return Vec::new();
    }

    let [before, after] = [before, after].map(|state| snapshot::take(state, name));
    let foreign = in_effect(foreign, &before);
    let mut undone = Vec::new();
    for change in edits_between(&before, &after, None, false) {
        let of_object =
            foreign.iter().filter(|edit| edit.name == change.name && edit.kind == change.kind);
        let known = undone.len();
        let hit =
            of_object.clone().filter(|edit| change.path.is_empty() || edit.path == change.path);
        undone.extend(hit.cloned());
        if undone.len() == known {
            // The user who created an object has set all of its other fields.
            let created = of_object.filter(|edit| edit.path.is_empty());
            undone.extend(
                created.map(|edit| StackEdit { path: change.path.clone(), ..edit.clone() }),
            );
        }
    }

    report::group(&undone)
}

/// Returns whether a deploy of the stack's files would undo a part of what the change from `before` to
/// `after` does to the named service.
pub(crate) fn diverges([before, after]: [&Store; 2], stack: &Stack, service: &str) -> bool {
    let [old, new] =
        [before, after].map(|state| snapshot::excerpt(state, stack, |name| name == service));
    let uploaded = false;
    let mut made = edits_between(&old, &new, None, uploaded);
    made.retain(|edit| {
        let is_kept = is_secret_version(&edit.path) || is_kept_scale(after, edit);
        edit.kind == "service" && is_declared(stack, edit) && !is_kept
    });

    // A change can also return a field to the value that the files have.
    let last = before.latest_revision(&stack.spec.name);
    let mut earlier = last.map(|last| last.edits.entries.clone()).unwrap_or_default();
    earlier.retain(|edit| edit.name == service && made.iter().any(|new| new.path == edit.path));
    !in_effect(merge(in_effect(earlier, &old), made), &new).is_empty()
}

fn set_edits(old: &StackRevision, edits: StackEdits, context: &Context<'_>, changes: &mut Changes) {
    if old.edits != edits {
        changes.update(context, StackRevision { edits, ..old.clone() });
    }
}

/// Returns an edit for each field that differs, with a hash of its value in `before`.
fn edits_between(
    before: &StackSpec,
    after: &StackSpec,
    author: Option<&Author>,
    uploaded: bool,
) -> Vec<StackEdit> {
    let mut edits = Vec::new();
    for object in diff::differences(before, after) {
        let values = object.old_values().into_iter().filter(|(path, _)| path.len() <= MAX_PATH_LEN);
        edits.extend(values.map(|(path, value)| StackEdit {
            kind: object.kind.to_owned(),
            name: object.name.to_owned(),
            path,
            original: value.map(stable_hash),
            user: author.map(|author| author.user.clone()).unwrap_or_default(),
            uploaded,
        }));
    }
    edits
}

/// Adds `new` to `edits`. A field that is edited again keeps its original value.
fn merge(mut edits: Vec<StackEdit>, new: Vec<StackEdit>) -> Vec<StackEdit> {
    for edit in new.into_iter().take(MAX_EDITS) {
        let key = (&edit.path, &edit.name, &edit.kind, edit.uploaded);
        match edits.iter_mut().find(|old| (&old.path, &old.name, &old.kind, old.uploaded) == key) {
            Some(old) => old.user = edit.user,
            None => edits.push(edit),
        }
    }
    edits.split_off(edits.len().saturating_sub(MAX_EDITS))
}

/// Returns the edits whose fields in `snapshot` differ from their original values.
fn in_effect(mut edits: Vec<StackEdit>, snapshot: &StackSpec) -> Vec<StackEdit> {
    let parts = diff::parts(snapshot);
    let mut cache = BTreeMap::new();
    edits.retain(|edit| {
        let part = parts.iter().find(|(key, _)| key.1 == edit.name && key.0 == edit.kind);
        if edit.path.is_empty() {
            // The edit has created or removed the whole object.
            let existed = edit.original.is_some();
            return part.is_some() != existed;
        }
        part.is_some_and(|(key, part)| {
            let fields = cache.entry(*key).or_insert_with(|| part.fields());
            fields.get(&edit.path).map(|field| stable_hash(&field.text)) != edit.original
        })
    });
    edits
}

/// Returns whether `path` holds the version of a secret. A deploy keeps a manual rotation.
fn is_secret_version(path: &str) -> bool {
    path.ends_with(".data")
        && ["secrets[", "x-shoal-ingress["].iter().any(|key| path.starts_with(key))
}

fn is_declared(stack: &Stack, edit: &StackEdit) -> bool {
    stack
        .spec
        .services
        .iter()
        .flat_map(|declared| &declared.spec)
        .any(|spec| spec.name == edit.name)
}

/// Returns whether `edit` concerns a service that the files have, but the latest deploy has skipped.
fn is_inactive(stack: &Stack, edit: &StackEdit) -> bool {
    edit.kind == "service" && stack.spec.inactive.contains(&edit.name)
}

/// Returns whether `edit` concerns a service that the latest deploy has left alone.
fn is_orphan(store: &Store, stack: &Stack, edit: &StackEdit) -> bool {
    edit.kind == "service"
        && !is_declared(stack, edit)
        && store.service_by_name(&edit.name).is_some()
}

/// Returns whether `edit` is a manual scale that deploys keep.
fn is_kept_scale(store: &Store, edit: &StackEdit) -> bool {
    let Some(service) = store.service_by_name(&edit.name) else { return false };
    !edit.uploaded
        && edit.path == REPLICAS
        && store.declaration(service).is_some_and(|declared| declared.replicas_omitted())
        && replicas(&service.spec) > Some(0)
}
