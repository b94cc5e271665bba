//! Adds and collects the immutable versions of secrets, configs and other payloads.

use std::sync::Arc;

use shoal_proto::v1::{PayloadSpec, ReadProjectPathResponse};
use shoal_proto::{PayloadId, StackId};

use super::file_updates::{self, FollowedPath};
use crate::clock_random::Context;
use crate::store::{Changes, Key, Meta, Object, Payload, Store, is_implicit};

/// Records the creation of the next version of the named payload.
pub(crate) fn add(
    store: &Store,
    spec: PayloadSpec,
    data: &[u8],
    stack: Option<StackId>,
    context: &mut Context<'_>,
    changes: &mut Changes,
) -> PayloadId {
    let newest = store.newest_payload(spec.kind(), &spec.name);
    let id = PayloadId::from_random(context.bits());
    let payload = Payload {
        id,
        meta: Meta::default(),
        number: newest.map_or(0, |newest| newest.number) + 1,
        data: data.into(),
        stack,
        spec: Arc::new(spec),
    };
    changes.create(context, payload);
    id
}

/// Stores the `files` that a node has read at `path`, for the copies in tasks.
pub fn add_file_update(
    store: &Store,
    path: &FollowedPath,
    files: &ReadProjectPathResponse,
    context: &mut Context<'_>,
    changes: &mut Changes,
) {
    if let Some((spec, stack)) = file_updates::new_update(store, path, files) {
        add(store, spec, &files.data, stack, context, changes);
    }
}

/// Records the removal of unreferenced old versions.
pub(crate) fn collect(store: &Store, changes: &mut Changes) {
    for payload in store.older_payloads(is_implicit) {
        if file_updates::is_current(store, payload) {
            continue;
        }
        // The next deploy compares the project's value with the value that it last supplied.
        let is_from_project = || {
            let stack = payload.stack.and_then(|id| store.stack(id));
            let id = stack.and_then(|stack| stack.spec.project_secrets.get(&payload.spec.name));
            id == Some(&payload.id.to_string())
        };
        if store.users(Key::Payload(payload.id)).next().is_none() && !is_from_project() {
            changes.delete(&Object::Payload(Arc::clone(payload)));
        }
    }
}
