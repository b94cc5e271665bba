//! Removes a preview with everything that it has left.
//!
//! Its source stays as the record of the removal until each node has confirmed that it has deleted its
//! part. A node that is down therefore does so when it returns.

use std::collections::BTreeSet;
use std::sync::Arc;

use shoal_proto::NodeId;
use shoal_proto::v1::{GitSecrets, NodeState, PreviewRemains};

use crate::clock_random::Context;
use crate::deploy;
use crate::git_source::{cancel, commit_status};
use crate::rules::name::has_stack_prefix;
use crate::store::{Changes, GitSource, Object, Store, Volume};

/// Starts the removal of the preview that has `source`, unless it has begun.
pub fn retire(source: &GitSource, reason: &str, context: &Context<'_>, changes: &mut Changes) {
    let mut source = source.clone();
    let live = source.status.preview.as_mut().filter(|preview| preview.removal.is_empty());
    let Some(preview) = live else { return };
    reason.clone_into(&mut preview.removal);
    preview.url.clear();
    source.status.suspension = format!("it is being removed, because {reason}");
    cancel(&mut source, context);

    // The record may last for as long as a node is down.
    commit_status::turn_off(&mut source);
    let webhook_secret = std::mem::take(&mut source.secrets.webhook_secret);
    source.secrets = GitSecrets { webhook_secret, ..GitSecrets::default() };
    source.log.clear();
    changes.update(context, source);
}

/// Takes the next step of a removal. The nodes in `cleaned` have deleted their part.
pub fn advance(
    store: &Store,
    source: &Arc<GitSource>,
    cleaned: &BTreeSet<NodeId>,
    context: &Context<'_>,
    changes: &mut Changes,
) {
    let name = &source.status.stack;
    let stack = store.stack_by_name(name);
    let mut new = GitSource::clone(source);
    let Some(preview) = &mut new.status.preview else { return };

    let remains = preview.remains.get_or_insert_with(|| list_remains(store, name));
    remains
        .node_ids
        .retain(|id| id.parse().is_ok_and(|id| store.node(id).is_some() && !cleaned.contains(&id)));
    let is_cleaned = remains.node_ids.is_empty();

    match stack {
        Some(stack) => deploy::remove_stack(stack, context, changes),
        None => {
            let unused = records(store, name, remains).filter(|record| is_unused(store, record));
            unused.for_each(|record| changes.delete(&Object::Volume(Arc::clone(record))));
        }
    }

    if is_cleaned && stack.is_none() && !is_copying(store, name, remains) {
        changes.delete(&Object::GitSource(Arc::clone(source)));
    } else if new != **source {
        changes.update(context, new);
    }
}

/// Returns the nodes that can now delete their part of a removed preview.
#[must_use]
pub fn due_nodes(store: &Store, source: &GitSource) -> Vec<NodeId> {
    let name = &source.status.stack;
    let remains = source.status.preview.as_ref().and_then(|preview| preview.remains.as_ref());
    let Some(remains) = remains.filter(|remains| !is_copying(store, name, remains)) else {
        return Vec::new();
    };

    let stack = store.stack_by_name(name);
    let services = stack.into_iter().flat_map(|stack| store.stack_services(stack.id));
    let tasks = services.flat_map(|service| store.service_tasks(service.id));
    let busy: BTreeSet<NodeId> = tasks.filter_map(|task| task.node).collect();

    let nodes = remains.node_ids.iter().filter_map(|id| store.node(id.parse().ok()?));
    let ready = nodes.filter(|node| node.status.state() == NodeState::Ready);
    ready.map(|node| node.id).filter(|id| !busy.contains(id)).collect()
}

/// Lists all nodes, because any of them may have built or stored the stack's images.
fn list_remains(store: &Store, stack: &str) -> PreviewRemains {
    let anonymous = store.volumes().filter(|record| {
        record.is_anonymous() && record.anonymous_mounts.iter().any(|mount| mount.stack == stack)
    });
    let nodes = store.nodes().filter(|node| !store.is_isolated_from(node.id));
    PreviewRemains {
        node_ids: nodes.map(|node| node.id.to_string()).collect(),
        volumes: anonymous.map(|record| record.name.clone()).collect(),
    }
}

fn records<'a>(
    store: &'a Store,
    stack: &'a str,
    remains: &'a PreviewRemains,
) -> impl Iterator<Item = &'a Arc<Volume>> {
    store.volumes().filter(move |record| {
        has_stack_prefix(&record.name, stack) || remains.volumes.contains(&record.name)
    })
}

/// Returns whether no operation runs on a volume, and no admin has given it to another stack.
fn is_unused(store: &Store, record: &Volume) -> bool {
    record.running_operation().is_none()
        && record.services().all(|service| store.service_by_name(service).is_none())
}

/// Returns whether an operation may still create one of the preview's volumes.
fn is_copying(store: &Store, stack: &str, remains: &PreviewRemains) -> bool {
    records(store, stack, remains).any(|record| record.running_operation().is_some())
}
