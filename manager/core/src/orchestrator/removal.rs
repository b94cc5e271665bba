//! Removes services and stacks: first stops their tasks, then deletes the objects that they used.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use shoal_proto::v1::TaskState;

use super::fencing::{self, Lost};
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

    let mut awaits_agents = false;
    let mut wake_at = None;
    for task in store.service_tasks(service.id) {
        let lost = leader_state.lost(store, task, context.now);
        if let Lost::Until(at) = lost {
            wake_at = earliest(wake_at, Some(at));
        }

        // Lost tasks can be deleted, because a returning node stops all unassigned tasks. Fenced
        // tasks are kept until their lease expires, and the only writer on shared storage until its
        // node returns, in case the service or another writer is deployed.
        if task.state().is_terminal() || lost == Lost::Gone {
            changes.delete(&Object::Task(Arc::clone(task)));
        } else {
            awaits_agents |= task.node.is_some();
            let reason = || "service is being removed".to_owned();
            stop(task, TaskState::Remove, reason, context, changes);
            explain_wait(store, task, lost, context, changes);
        }
    }

    if !awaits_agents {
        changes.delete(&Object::from(service.clone()));
    }
    wake_at
}

/// Records why the removal of a stopped task waits for its node, a wait that has no time limit.
fn explain_wait(
    store: &Store,
    task: &Task,
    lost: Lost,
    context: &Context<'_>,
    changes: &mut Changes,
) {
    if !task.spec.waits_for_node || task.desired < TaskState::Remove {
        return;
    }
    let waiting_for = match lost {
        Lost::Until(_) => fencing::waiting_reason(store, task),
        Lost::No | Lost::Gone => String::new(),
    };
    if waiting_for != task.waiting_for {
        changes.update(context, Task { waiting_for, ..task.clone() });
    }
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
        let revisions =
            store.revisions(other.id).filter(|revision| old.contains(&revision.spec_version));
        let depends_on_it = revisions
            .flat_map(|revision| &revision.spec.depends_on)
            .any(|dependency| dependency.service == service.spec.name);
        let awaits_migration =
            !old.is_empty() && dependency::pending_one_shots(store, other).next().is_some();
        depends_on_it || awaits_migration
    };
    others().any(needs_it) && !others().any(|other| obstructs(store, service, other))
}

/// Returns whether `other` may need the data, name, address, port or capacity that `removed` holds.
fn obstructs(store: &Store, removed: &Service, other: &Service) -> bool {
    let mut written =
        mounts::of_service(removed).filter(|mount| !mount.read_only && !mount.source.is_empty());
    let shares_data = written.any(|own| {
        mounts::of_service(other)
            .any(|mount| !mount.source.is_empty() && mounts::overlap(&own.source, &mount.source))
    });
    let shares_name =
        removed.container_name().is_some_and(|name| other.container_name() == Some(name));

    let has_fixed_port = removed.spec.ports.iter().any(|port| port.is_fixed_host_port());
    let attachments = &removed.spec.task().networks;
    let has_fixed_address = attachments
        .iter()
        .any(|attached| !attached.address.is_empty() || !attached.address6.is_empty());

    let lacks_capacity = store
        .service_tasks(other.id)
        .any(|task| task.is_live() && task.node.is_none() && !task.status.error.is_empty());
    shares_data || shares_name || has_fixed_port || has_fixed_address || lacks_capacity
}

/// Tears down a stack marked for removal: its services, then its networks, then the stack itself.
/// Deletes an empty implicit stack. For other stacks, deletes unused networks that are no longer
/// declared.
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

    let (unused_networks, used_networks): (Vec<_>, Vec<_>) =
        store.stack_networks(stack.id).partition(|network| is_unused(store, stack, network));
    // Payloads are removed after all services.
    let are_services_gone = stack.removing && services.is_empty();
    let payloads = are_services_gone.then(|| store.payloads()).into_iter().flatten();
    let (unused_payloads, used_payloads): (Vec<_>, Vec<_>) = payloads
        .filter(|payload| payload.stack == Some(stack.id))
        .partition(|payload| revision::needed_by(store, Key::Payload(payload.id)).is_empty());

    delete_unused(store, &unused_networks, &unused_payloads, context, changes);
    if are_services_gone {
        delete_stack(stack, &used_networks, &used_payloads, context, changes);
    }
}

/// Returns whether a network of `stack` can be deleted.
fn is_unused(store: &Store, stack: &Stack, network: &Network) -> bool {
    let key = Key::Network(network.id);
    if stack.removing {
        return revision::needed_by(store, key).is_empty();
    }
    // Revisions keep the network alive for rollbacks; standalone containers do not.
    !stack.declares(network) && store.users(key).all(|user| matches!(user, Key::Container(_)))
}

/// Deletes `networks` and `payloads`, together with the revisions that refer to them.
fn delete_unused(
    store: &Store,
    networks: &[&Arc<Network>],
    payloads: &[&Arc<Payload>],
    context: &Context<'_>,
    changes: &mut Changes,
) {
    let keys = networks.iter().map(|network| Key::Network(network.id));
    let keys = keys.chain(payloads.iter().map(|payload| Key::Payload(payload.id)));
    revision::delete_referencing(store, &keys.collect(), changes);
    detach_containers(
        store,
        &networks.iter().map(|network| network.id).collect(),
        context,
        changes,
    );

    for &network in networks {
        changes.delete(&Object::Network(Arc::clone(network)));
    }
    for &payload in payloads {
        changes.delete(&Object::Payload(Arc::clone(payload)));
    }
}

/// Detaches the objects that are still in use from the stack, and deletes the stack after the last.
fn delete_stack(
    stack: &Stack,
    networks: &[&Arc<Network>],
    payloads: &[&Arc<Payload>],
    context: &Context<'_>,
    changes: &mut Changes,
) {
    for &network in networks {
        changes.update(context, Network { stack: None, ..(**network).clone() });
    }

    let mut written = 0;
    for &payload in payloads {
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
    let needed: BTreeSet<&str> =
        dependencies.map(|dependency| dependency.service.as_str()).collect();
    let is_cycle = services.iter().all(|service| needed.contains(service.spec.name.as_str()));
    services
        .iter()
        .copied()
        .filter(move |service| is_cycle || !needed.contains(service.spec.name.as_str()))
}
