//! Finds the revision that a stack ran at a time, and compares it with a store.

use std::collections::BTreeMap;
use std::time::SystemTime;

use shoal_proto::Timestamp;
use shoal_proto::v1::{Mount, ServiceSpec};

use crate::stack::history;
use crate::store::{StackRevision, Store, Volume};
use crate::volume::wal::time_of;

/// The times at which one-shot services have completed, by full service name.
pub(super) type Completions = BTreeMap<String, Timestamp>;

/// Returns the revision of the stack that ran at `time`, unless it has expired. For an earlier revision
/// than the latest, also returns when its one-shot services had completed.
pub(super) fn revision_at(
    store: &Store,
    stack: &str,
    time: SystemTime,
) -> Option<(StackRevision, Option<Completions>)> {
    let mut next: Option<&StackRevision> = None;
    for revision in store.stack_revisions(store.stack_by_name(stack)?.id).rev() {
        if time_of(Some(revision.meta.created_at)) > time {
            next = Some(revision);
            continue;
        }

        let Some(next) = next else { return Some((history::as_running(store, stack)?, None)) };
        // A revision that undoes a deploy outlives those after it, of which any may have run then.
        let is_last_by_then = next.id.number == revision.id.number + 1;
        let completions = Some(next.earlier_completions.clone());
        return is_last_by_then.then(|| (history::with_data(store, revision), completions));
    }
    None
}

pub(super) fn specs(revision: &StackRevision) -> impl Iterator<Item = &ServiceSpec> {
    revision.snapshot.services.iter().flat_map(|service| &service.spec)
}

fn mounts(spec: &ServiceSpec) -> impl Iterator<Item = &Mount> {
    spec.task().container().mounts.iter().filter(|mount| !mount.source.is_empty())
}

/// Returns whether `store` has all services of `revision` with their mounts. It then has the records
/// of their volumes, and the limits of those services.
pub(super) fn fits(revision: &StackRevision, store: &Store) -> bool {
    specs(revision).all(|spec| {
        let Some(service) = store.service_by_name(&spec.name) else { return false };
        mounts(spec).all(|wanted| mounts(&service.spec).any(|mount| mount.source == wanted.source))
    })
}

pub(super) fn is_used_by(revision: &StackRevision, volume: &Volume) -> bool {
    specs(revision).any(|spec| {
        let mut anonymous = volume.anonymous_mounts.iter();
        mounts(spec).any(|mount| mount.source == volume.source)
            || anonymous.any(|mount| mount.service == spec.name)
    })
}
