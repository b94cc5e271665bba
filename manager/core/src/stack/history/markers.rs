//! Records who changed a stack and when, in markers that outlive its revisions.
//!
//! A deploy's marker repeats the summary of its revision. A manual change has no revision until the
//! next deploy saves it, and that revision takes its users and its time from the markers.

mod manual;
mod result;
#[cfg(test)]
mod tests;

use std::collections::BTreeSet;
use std::sync::Arc;

use shoal_proto::v1::{Author, GitCommit, RevisionResult, StackMarker, StackRevisionSummary};
use shoal_proto::{ServiceId, StackId};

pub(crate) use result::keep_results;

use crate::clock_random::Context;
use crate::store::{Change, Changes, Object, Revision, RevisionKind, Stack, StackRevision, Store};

/// Maximum number of deploys, and of manual changes, that a stack remembers. The limits are separate,
/// so that a script that scales a service cannot displace the deploys.
const MAX_MARKERS: usize = 100;

/// Adds the marker of the revision that `changes` creates, and links the new revisions of the
/// stack's services to it.
pub(crate) fn record_deploy(changes: &mut Changes) {
    let newest = created_revisions(changes).max_by_key(|revision| revision.id.number);
    let Some(revision) = newest.cloned() else { return };
    let marker = marker_of(&revision);

    let services = services_of(changes, revision.id.stack);
    for created in created_service_revisions(changes) {
        if services.contains(&created.id.service) {
            created.stack_revision = Some(marker.revision);
            created.user.clone_from(&marker.user);
        }
    }

    if let Some(stack) = written_stack(changes, revision.id.stack) {
        add(stack, marker);
    }
}

/// Records the author of the service revisions in a user's `changes`, and adds a marker to each stack
/// that they change without a deploy.
pub fn record_request(
    store: &Store,
    author: Option<&Author>,
    context: &Context<'_>,
    changes: &mut Changes,
) {
    let user = author.map(|author| author.user.clone()).unwrap_or_default();
    for created in created_service_revisions(changes) {
        created.user.clone_from(&user);
    }

    let deployed = created_revisions(changes).map(|revision| revision.id.stack).collect();
    for (id, description) in manual::describe(store, changes, &deployed) {
        if written_stack(changes, id).is_none()
            && let Some(stack) = store.stack(id).filter(|stack| !stack.removing)
        {
            changes.update(context, Stack::clone(stack));
        }

        let Some(stack) = written_stack(changes, id).filter(|stack| !stack.removing) else {
            continue;
        };
        let marker = StackMarker {
            time: Some(context.stamp()),
            revision: stack.revision,
            manual: true,
            user: user.clone(),
            origin: "changed by hand".to_owned(),
            description,
            ..StackMarker::default()
        };
        add(stack, marker);
    }
}

/// Returns the stack's deploys and manual changes, newest first.
#[must_use]
pub fn list(store: &Store, stack: &Stack) -> Vec<StackMarker> {
    // Releases before protocol 12 record revisions without markers.
    let unmarked = store.stack_revisions(stack.id).filter(|revision| {
        deploy(stack, revision.id.number).is_none()
            && !matches!(revision.kind, RevisionKind::Edited | RevisionKind::EditedIncomplete)
            && saved_changes(stack, revision).is_empty()
    });

    let mut markers = stack.markers.clone();
    markers.extend(unmarked.map(|revision| marker_of(revision)));
    for marker in markers.iter_mut().filter(|marker| !marker.manual) {
        marker.set_result(result::of(stack, marker.revision));
    }
    markers.sort_by_key(|marker| (marker.revision, marker.manual));
    markers.reverse();
    markers
}

/// Returns the manual changes that `revision` saves, oldest first. A deploy's own revision saves none.
#[must_use]
pub fn saved_changes<'a>(stack: &'a Stack, revision: &StackRevision) -> Vec<&'a StackMarker> {
    let number = revision.id.number;
    if revision.author.is_some() || deploy(stack, number).is_some() {
        return Vec::new();
    }
    stack.markers.iter().filter(|marker| marker.manual && marker.revision + 1 == number).collect()
}

/// Describes `revision` of `stack` without any of its values.
#[must_use]
pub fn summary(stack: &Stack, revision: &StackRevision) -> StackRevisionSummary {
    let saved = saved_changes(stack, revision);
    let deployer = revision.author.iter().map(|author| &author.user);
    let users: BTreeSet<&String> =
        saved.iter().map(|change| &change.user).chain(deployer).collect();
    let source = revision.source.as_ref();

    StackRevisionSummary {
        stack: revision.snapshot.name.clone(),
        number: revision.id.number,
        created_at: Some(revision.meta.created_at),
        changed_at: saved.last().map_or(Some(revision.meta.created_at), |change| change.time),
        changed_by: users.into_iter().filter(|user| !user.is_empty()).cloned().collect(),
        author: revision.author.clone(),
        origin: revision.origin.clone(),
        description: revision.description.clone(),
        result: result::of(stack, revision.id.number).into(),
        current: stack.revision == revision.id.number,
        uploaded: source.is_some_and(|source| source.uploaded),
        commit: revision.commit().cloned(),
        has_source: source.is_some_and(|source| source.project.is_some()),
    }
}

/// Returns the commit from which the stack's revision `number` comes.
pub(crate) fn commit<'a>(store: &'a Store, stack: &'a Stack, number: u64) -> Option<&'a GitCommit> {
    match store.stack_revisions(stack.id).find(|revision| revision.id.number == number) {
        Some(retained) => retained.commit(),
        None => deploy(stack, number)?.commit.as_ref(),
    }
}

fn deploy(stack: &Stack, number: u64) -> Option<&StackMarker> {
    stack.markers.iter().rfind(|marker| !marker.manual && marker.revision == number)
}

fn marker_of(revision: &StackRevision) -> StackMarker {
    StackMarker {
        time: Some(revision.meta.created_at),
        revision: revision.id.number,
        manual: false,
        user: revision.author.as_ref().map(|author| author.user.clone()).unwrap_or_default(),
        origin: revision.origin.clone(),
        description: revision.description.clone(),
        commit: revision.commit().cloned(),
        result: RevisionResult::Unspecified.into(),
    }
}

/// Appends `marker`, and drops the oldest marker of its kind if there are too many.
fn add(stack: &mut Stack, marker: StackMarker) {
    let is_manual = marker.manual;
    let has_same_kind = |other: &StackMarker| other.manual == is_manual;
    stack.markers.push(marker);

    if stack.markers.iter().filter(|other| has_same_kind(other)).count() > MAX_MARKERS
        && let Some(oldest) = stack.markers.iter().position(has_same_kind)
    {
        stack.markers.remove(oldest);
    }
}

fn created_revisions(changes: &Changes) -> impl Iterator<Item = &Arc<StackRevision>> {
    changes.as_slice().iter().filter_map(|change| match change {
        Change::Put { expected: 0, object: Object::StackRevision(revision) } => Some(revision),
        _ => None,
    })
}

fn created_service_revisions(changes: &mut Changes) -> impl Iterator<Item = &mut Revision> {
    changes.objects_mut().filter_map(|object| match object {
        Object::Revision(revision) if revision.meta.version == 0 => Some(Arc::make_mut(revision)),
        _ => None,
    })
}

/// Returns the services of `stack` that `changes` writes.
fn services_of(changes: &Changes, stack: StackId) -> BTreeSet<ServiceId> {
    let services = changes.as_slice().iter().filter_map(|change| match change {
        Change::Put { object: Object::Service(service), .. } if service.stack == Some(stack) => {
            Some(service.id)
        }
        _ => None,
    });
    services.collect()
}

fn written_stack(changes: &mut Changes, id: StackId) -> Option<&mut Stack> {
    changes.objects_mut().find_map(|object| match object {
        Object::Stack(stack) if stack.id == id => Some(Arc::make_mut(stack)),
        _ => None,
    })
}
