//! Removes services and stacks: first stops their tasks, then deletes the objects that they used.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::SystemTime;

use shoal_proto::v1::TaskState;

use super::fencing::Lost;
use super::leader_state::LeaderState;
use super::stop;
use crate::clock_random::{Context, earliest};
use crate::network_change::detach_containers;
use crate::revision;
use crate::store::{Changes, Key, Network, Object, Payload, Service, Stack, Store};

/// Maximum bytes of payloads rewritten per pass. A Raft entry is limited to 16 MiB and also holds
/// other changes.
const MAX_RELEASED_BYTES: usize = 2 << 20;

/// Stops the service's tasks, deletes each once it has terminated, and finally deletes the service.
/// Returns when to check again.
pub(super) fn reconcile_service(
    store: &Store,
    service: &Service,
    leader_state: &LeaderState,
    context: &Context<'_>,
    changes: &mut Changes,
) -> Option<SystemTime> {
    let mut left = false;
    let mut wake_at = None;
    for task in store.service_tasks(service.id) {
        let lost = leader_state.lost(store, task, context.now);
        if let Lost::Until(at) = lost {
            wake_at = earliest(wake_at, Some(at));
        }
        // Lost tasks can be deleted, because a returning node stops all unassigned tasks. Fenced
        // tasks are kept until their lease expires, in case the service is redeployed.
        if task.state().is_terminal() || lost == Lost::Gone {
            changes.delete(&Object::Task(Arc::clone(task)));
        } else {
            left |= task.node.is_some();
            let reason = || "service is being removed".to_owned();
            stop(task, TaskState::Remove, reason, context, changes);
        }
    }
    if !left {
        changes.delete(&Object::from(service.clone()));
    }
    wake_at
}

/// Tears down a stack marked for removal: its services, then its networks, then the stack itself.
/// Deletes an empty implicit stack. For other stacks,
/// deletes unused networks that are no longer declared.
pub(super) fn reconcile_stack(
    store: &Store,
    stack: &Stack,
    context: &Context<'_>,
    changes: &mut Changes,
) {
    if stack.is_implicit() && !stack.removing {
        if store.users(Key::Stack(stack.id)).next().is_none() {
            changes.delete(&Object::from(stack.clone()));
        }
        return;
    }
    let services: Vec<&Arc<Service>> = store.stack_services(stack.id).collect();
    if stack.removing {
        for service in next_to_remove(&services).filter(|service| !service.removing) {
            changes.update(context, service.marked_for_removal());
        }
    }
    let networks = store.stack_networks(stack.id);
    let (gone, kept): (Vec<_>, Vec<_>) = networks.partition(|network| {
        let key = Key::Network(network.id);
        match stack.removing {
            true => revision::needed_by(store, key).is_empty(),
            // Revisions keep the network alive for rollbacks; standalone containers do not.
            false => {
                let mut users = store.users(key);
                !stack.declares(network) && !users.any(|user| !matches!(user, Key::Container(_)))
            }
        }
    });
    // Payloads are removed after all services.
    let is_over = stack.removing && services.is_empty();
    let payloads = is_over.then(|| store.payloads()).into_iter().flatten();
    let payloads = payloads.filter(|payload| payload.stack == Some(stack.id));
    let (unused, used): (Vec<_>, Vec<_>) = payloads
        .partition(|payload| revision::needed_by(store, Key::Payload(payload.id)).is_empty());
    let keys = gone.iter().map(|network| Key::Network(network.id));
    let keys = keys.chain(unused.iter().map(|payload| Key::Payload(payload.id)));
    revision::delete_referencing(store, &keys.collect(), changes);
    detach_containers(store, &gone.iter().map(|network| network.id).collect(), context, changes);
    for network in gone {
        changes.delete(&Object::Network(Arc::clone(network)));
    }
    for payload in unused {
        changes.delete(&Object::Payload(Arc::clone(payload)));
    }
    if !is_over {
        return;
    }
    // Objects that are still in use are detached from the stack instead.
    for network in kept {
        changes.update(context, Network { stack: None, ..(**network).clone() });
    }
    let mut written = 0;
    for payload in used {
        if written > MAX_RELEASED_BYTES {
            // Committing this batch requeues the stack.
            return;
        }
        written += payload.data.len();
        changes.update(context, Payload { stack: None, ..(**payload).clone() });
    }
    changes.delete(&Object::from(stack.clone()));
}

/// Returns the services that no other service depends on (compose specification, "depends_on"), or
/// all services if there is a cycle.
fn next_to_remove<'a>(services: &[&'a Arc<Service>]) -> impl Iterator<Item = &'a Arc<Service>> {
    let dependencies = services.iter().flat_map(|service| &service.spec.depends_on);
    let needed: BTreeSet<&str> = dependencies.map(|one| one.service.as_str()).collect();
    let is_cycle = services.iter().all(|service| needed.contains(service.spec.name.as_str()));
    services
        .iter()
        .copied()
        .filter(move |service| is_cycle || !needed.contains(service.spec.name.as_str()))
}
