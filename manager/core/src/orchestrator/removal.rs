//! Removes services and stacks: first stops their tasks, then deletes the objects that they used.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use shoal_proto::v1::TaskState;

use super::fencing::Lost;
use super::leader_state::LeaderState;
use super::{dependency, stop};
use crate::clock_random::{Context, earliest};
use crate::rules::network_change::detach_containers;
use crate::rules::revision;
use crate::store::{Changes, Key, Network, Object, Payload, Service, Stack, Store, Task};
use crate::volume::mounts;

/// Maximum bytes of payloads rewritten per pass. A Raft entry is limited to 16 MiB and also holds
/// other changes.
const MAX_RELEASED_BYTES: usize = 2 << 20;
/// Interval between checks of a removed service that old tasks of other services still need.
const NEEDED_CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// Stops the service's tasks, deletes each once it has terminated, and finally deletes the service.
/// Returns when to check again.
pub(super) fn reconcile_service(
    store: &Store,
    service: &Service,
    leader_state: &LeaderState,
    context: &Context<'_>,
    changes: &mut Changes,
) -> Option<SystemTime> {
    if is_still_needed(store, service) {
        return Some(context.now + NEEDED_CHECK_INTERVAL);
    }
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

/// Returns whether a service that a deploy or rollback has removed must keep running for the old
/// tasks of another service: those that depend on it, or whose update waits for a migration.
/// Otherwise a failed rollout would leave the old version without its backend.
fn is_still_needed(store: &Store, service: &Service) -> bool {
    let Some(stack) = service.stack.and_then(|id| store.stack(id)) else { return false };
    let runs = |task: &&Arc<Task>| task.is_live() && task.state() == TaskState::Running;
    // A removal by hand is newer than the latest revision, and is never delayed.
    let deployed =
        store.stack_revisions(stack.id).next_back().map(|last| last.meta.created_version);
    if stack.removing
        || deployed < Some(service.meta.version)
        || service.is_job()
        || !store.service_tasks(service.id).any(|task| runs(&task))
    {
        return false;
    }
    let others = || store.stack_services(stack.id).filter(|other| !other.removing);
    let needs_it = |other: &Arc<Service>| {
        let tasks =
            store.service_tasks(other.id).filter(runs).filter(|task| !other.is_current(task));
        let old: BTreeSet<u64> = tasks.map(|task| task.spec_version).collect();
        let revisions = store.revisions(other.id).filter(|one| old.contains(&one.spec_version));
        revisions.flat_map(|one| &one.spec.depends_on).any(|one| one.service == service.spec.name)
            || !old.is_empty() && dependency::pending_one_shots(store, other).next().is_some()
    };
    others().any(needs_it) && !others().any(|other| obstructs(store, service, other))
}

/// Returns whether `other` may need the data, name, address, port or capacity that `removed` holds.
fn obstructs(store: &Store, removed: &Service, other: &Service) -> bool {
    let mut written =
        mounts::of_service(removed).filter(|one| !one.read_only && !one.source.is_empty());
    let is_unschedulable =
        |task: &Arc<Task>| task.is_live() && task.node.is_none() && !task.status.error.is_empty();
    written.any(|own| {
        mounts::of_service(other)
            .any(|one| !one.source.is_empty() && mounts::overlap(&own.source, &one.source))
    }) || removed.container_name().is_some_and(|name| other.container_name() == Some(name))
        || removed.spec.ports.iter().any(|port| port.is_fixed_host_port())
        || removed
            .spec
            .task()
            .networks
            .iter()
            .any(|one| !one.address.is_empty() || !one.address6.is_empty())
        || store.service_tasks(other.id).any(is_unschedulable)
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
