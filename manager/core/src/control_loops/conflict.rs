//! Salvages a pass after a write conflict. Services are reconciled independently, so only the
//! conflicting services must be reconciled again.

use std::collections::BTreeSet;

use shoal_proto::ServiceId;

use super::node_of;
use crate::store::{Change, Conflict, Key, Object, Store};

/// Splits a failed pass into the services to requeue and the changes to retry. Returns `None` if
/// the conflict cannot be attributed to specific services.
pub(super) fn split(
    store: &Store,
    changes: Vec<Change>,
    conflict: &Conflict,
) -> Option<(BTreeSet<ServiceId>, Vec<Change>)> {
    // If two objects conflict, the uncommitted object yields.
    let key = match conflict {
        Conflict::Stale { key, .. } => *key,
        Conflict::Taken { by, .. } | Conflict::Missing { by, .. } => *by,
        Conflict::InUse { .. } => return None,
    };
    let requeued: BTreeSet<ServiceId> = match key {
        Key::Node(_) => {
            let there = changes.iter().filter(|change| node_of(change) == Some(key));
            there.filter_map(|change| service_of(store, change)).collect()
        }
        _ => {
            let about = changes.iter().filter(|change| change.changed() == Some(key));
            about.filter_map(|change| service_of(store, change)).collect()
        }
    };
    if requeued.is_empty() {
        return None;
    }
    let stays =
        |change: &Change| service_of(store, change).is_none_or(|id| !requeued.contains(&id));
    let mut remaining: Vec<Change> = changes.into_iter().filter(stays).collect();
    let nodes: BTreeSet<Key> = remaining.iter().filter_map(node_of).collect();
    remaining
        .retain(|change| !matches!(change, Change::Expect { key: key @ Key::Node(_), .. } if !nodes.contains(key)));
    Some((requeued, remaining))
}

/// Returns the service that a change belongs to.
fn service_of(store: &Store, change: &Change) -> Option<ServiceId> {
    if let Change::Put { object: Object::Task(task), .. } = change {
        return Some(task.service);
    }
    match change.changed()? {
        Key::Task(id) => Some(store.task(id)?.service),
        Key::Service(id) => Some(id),
        Key::Revision(id) | Key::JobRun(id) => Some(id.service),
        _ => None,
    }
}
