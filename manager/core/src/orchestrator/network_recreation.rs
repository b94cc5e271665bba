//! Recreates a stack's networks whose addresses changed: releases every address in use, then
//! allocates the new subnets. See [`crate::network::recreate`].

use std::collections::BTreeSet;
use std::sync::Arc;

use shoal_proto::NetworkId;
use shoal_proto::v1::TaskState;

use super::stopped;
use crate::clock_random::Context;
use crate::rules::network_change;
use crate::store::{Changes, Key, Network, Service, Stack, Store, Task};

/// Records the next step for each of the stack's networks that must be recreated.
pub(super) fn reconcile(
    store: &Store,
    stack: &Stack,
    context: &Context<'_>,
    changes: &mut Changes,
) {
    let mut networks = BTreeSet::new();
    let mut services = BTreeSet::new();
    for network in store.stack_networks(stack.id) {
        let Some(spec) = network_change::pending_spec(store, network) else { continue };
        let holders: Vec<Key> = store.address_holders(network.id).collect();
        if !holders.is_empty() {
            networks.insert(network.id);
            services.extend(holders.into_iter().filter_map(|holder| match holder {
                Key::Service(id) => Some(id),
                Key::Task(id) => store.task(id).map(|task| task.service),
                _ => None,
            }));
            continue;
        }

        let network = Network {
            meta: network.meta.clone(),
            ..Network::new(network.id, spec.clone(), network.stack)
        };
        // The allocator assigns the subnets, or reports on the tasks why it cannot.
        changes.update(context, network);
    }

    for service in services.into_iter().filter_map(|id| store.service(id)) {
        release_addresses(store, service, &networks, context, changes);
    }
}

/// Stops the service's tasks that are attached to `networks`, and then drops its addresses there.
fn release_addresses(
    store: &Store,
    service: &Service,
    networks: &BTreeSet<NetworkId>,
    context: &Context<'_>,
    changes: &mut Changes,
) {
    let is_attached = |task: &&Arc<Task>| {
        task.holds_resources() && task.networks.iter().any(|held| networks.contains(&held.network))
    };
    let tasks: Vec<_> = store.service_tasks(service.id).filter(is_attached).collect();

    // The service's addresses go last, because a task may be using its stable address.
    if tasks.is_empty() {
        let mut service = service.clone();
        service.vips.retain(|vip| !networks.contains(&vip.network));
        changes.update(context, service);
    }

    for task in tasks.into_iter().filter(|task| task.is_live() || store.is_lost(task)) {
        let desired = task.desired.max(TaskState::Shutdown);
        let reason = || "its network was recreated".to_owned();
        let mut task = stopped(task, desired, reason, context);
        // An unreachable node cannot confirm the shutdown.
        if store.is_lost(&task) {
            task.networks.retain(|held| !networks.contains(&held.network));
        }
        changes.update(context, task);
    }
}
