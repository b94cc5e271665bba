//! Services and stacks on their way out: tasks stop first, then what they used goes.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::SystemTime;

use shoal_proto::NetworkId;
use shoal_proto::v1::TaskState;

use super::fencing::Lost;
use super::leader_state::Memory;
use super::stop;
use crate::context::{Context, earliest};
use crate::revision;
use crate::store::{Attachment, Changes, Key, Network, Object, Payload, Service, Stack, Store};

/// Bytes of secrets and configs that one pass writes anew: an entry of the log has room for 16 MiB, and other
/// decisions are in it too.
const MOST_HANDED_OVER: usize = 2 << 20;

/// Stops the service's tasks; deletes each that has ended, and the service after the last. Returns when
/// to look again, if nothing happens until then.
pub(super) fn reconcile_service(
    store: &Store,
    service: &Service,
    memory: &Memory,
    context: &Context<'_>,
    changes: &mut Changes,
) -> Option<SystemTime> {
    let mut left = false;
    let mut wake_at = None;
    for task in store.service_tasks(service.id) {
        let lost = memory.lost(store, task, context.now);
        if let Lost::Until(at) = lost {
            wake_at = earliest(wake_at, Some(at));
        }
        // A node that comes back is told what it has, and stops all else. The service may be deployed
        // again before: what is fenced is known until it has certainly ended.
        if task.state().is_terminal() || lost == Lost::Gone {
            changes.delete(&Object::Task(Arc::clone(task)));
        } else {
            left |= task.node.is_some();
            let reason = || "the service is removed".to_owned();
            stop(task, TaskState::Remove, reason, context, changes);
        }
    }
    if !left {
        changes.delete(&Object::from(service.clone()));
    }
    wake_at
}

/// Takes a stack apart that is to be removed: its services, then its networks, then itself.
/// A network is also removed when a deploy has dropped it and nothing uses it any more.
pub fn reconcile_stack(store: &Store, stack: &Stack, context: &Context<'_>, changes: &mut Changes) {
    let services: Vec<&Arc<Service>> = store.stack_services(stack.id).collect();
    if stack.removing {
        for service in next_to_go(&services).filter(|service| !service.removing) {
            changes.update(context, service.leaving());
        }
    }
    let networks = store.stack_networks(stack.id);
    let (gone, kept): (Vec<_>, Vec<_>) = networks.partition(|network| {
        let key = Key::Network(network.id);
        match stack.removing {
            true => revision::needed_by(store, key).is_empty(),
            // Single containers don't keep it; revisions that may come back do.
            false => {
                let mut users = store.users(key);
                !stack.declares(network) && !users.any(|user| !matches!(user, Key::Container(_)))
            }
        }
    });
    // They go last.
    let is_over = stack.removing && services.is_empty();
    let payloads = is_over.then(|| store.payloads()).into_iter().flatten();
    let payloads = payloads.filter(|payload| payload.stack == Some(stack.id));
    let (unused, used): (Vec<_>, Vec<_>) = payloads
        .partition(|payload| revision::needed_by(store, Key::Payload(payload.id)).is_empty());
    let keys = gone.iter().map(|network| Key::Network(network.id));
    let keys = keys.chain(unused.iter().map(|payload| Key::Payload(payload.id)));
    revision::forget(store, &keys.collect(), changes);
    leave(store, &gone.iter().map(|network| network.id).collect(), context, changes);
    for network in gone {
        changes.delete(&Object::Network(Arc::clone(network)));
    }
    for payload in unused {
        changes.delete(&Object::Payload(Arc::clone(payload)));
    }
    if !is_over {
        return;
    }
    // What others use stays, and is of no stack.
    for network in kept {
        changes.update(context, Network { stack: None, ..(**network).clone() });
    }
    let mut written = 0;
    for payload in used {
        if written > MOST_HANDED_OVER {
            // The stack is looked at again when these are written.
            return;
        }
        written += payload.data.len();
        changes.update(context, Payload { stack: None, ..(**payload).clone() });
    }
    changes.delete(&Object::from(stack.clone()));
}

/// Those that none of the others depends on (compose specification, "depends_on"); all where they do so in a circle.
fn next_to_go<'a>(services: &[&'a Arc<Service>]) -> impl Iterator<Item = &'a Arc<Service>> {
    let dependencies = services.iter().flat_map(|service| &service.spec.depends_on);
    let needed: BTreeSet<&str> = dependencies.map(|one| one.service.as_str()).collect();
    let is_circle = services.iter().all(|service| needed.contains(service.spec.name.as_str()));
    services
        .iter()
        .copied()
        .filter(move |service| is_circle || !needed.contains(service.spec.name.as_str()))
}

/// Takes single containers off networks that go with their stack.
fn leave(store: &Store, gone: &BTreeSet<NetworkId>, context: &Context<'_>, changes: &mut Changes) {
    let is_gone = |held: &Attachment| gone.contains(&held.network);
    for container in store.containers().filter(|one| one.networks.iter().any(is_gone)) {
        let mut left = (**container).clone();
        left.networks.retain(|held| !is_gone(held));
        match left.networks.is_empty() {
            true => changes.delete(&Object::Container(Arc::clone(container))),
            false => changes.update(context, left),
        }
    }
}
