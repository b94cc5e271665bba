//! Co-location of tasks that share the namespaces or volumes of another service.
//!
//! A dependent task runs on the same node as its provider and starts after it. Namespaces die with
//! the provider's container, so dependents are replaced along with it. Anonymous volumes are
//! inherited by the next task in the provider's slot, so dependents keep running.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use shoal_proto::NodeId;
use shoal_proto::v1::{TaskSpec, TaskState};

use crate::store::{ColocatedTask, Service, ServiceMode, Slot, Store, Task};

/// The kind of resource that a task shares with its provider.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Share {
    Namespaces,
    Volumes,
}

/// Returns the services that a task must be co-located with, and what it shares with each. Volume
/// providers that are removed or scaled to zero are skipped.
fn shared<'a>(store: &Store, spec: &'a TaskSpec) -> Vec<(&'a str, Share)> {
    let namespaces = spec.namespace_services();
    let has_tasks = |name: &str| {
        let service = store.service_by_name(name).filter(|service| !service.removing);
        service.is_some_and(|service| service.mode() != ServiceMode::Replicated(0))
    };
    let shared =
        spec.colocated_services().into_iter().map(|service| match namespaces.contains(&service) {
            true => (service, Share::Namespaces),
            false => (service, Share::Volumes),
        });
    shared.filter(|(service, share)| *share == Share::Namespaces || has_tasks(service)).collect()
}

/// The nodes on which each provider service has tasks. A dependent global service only runs on
/// these nodes.
#[derive(Debug, Default)]
pub(crate) struct ProviderNodes<'a>(Vec<(&'a str, BTreeSet<NodeId>)>);

impl<'a> ProviderNodes<'a> {
    pub(crate) fn for_spec(store: &Store, spec: &'a TaskSpec) -> Self {
        let shared = shared(store, spec).into_iter();
        Self(shared.map(|(service, _)| (service, hosts(store, service))).collect())
    }

    /// Returns the first provider service that has no task on `node`.
    pub(crate) fn missing_on(&self, node: NodeId) -> Option<&'a str> {
        self.0.iter().find(|(_, hosts)| !hosts.contains(&node)).map(|(service, _)| *service)
    }
}

/// Returns whether the task's slot is active, rather than removed or retained only for its storage.
fn is_in_service(task: &Task) -> bool {
    task.desired < TaskState::Remove && !task.dormant
}

/// Returns the nodes that host the service's slots. A slot whose task has terminated stays on that
/// node until its replacement is scheduled, usually on the same node.
fn hosts(store: &Store, service: &str) -> BTreeSet<NodeId> {
    let Some(service) = store.service_by_name(service) else { return BTreeSet::new() };
    let mut hosts = BTreeSet::new();
    let mut last = BTreeMap::new();
    for task in store.service_tasks(service.id).filter(|task| is_in_service(task)) {
        let Some(node) = task.node.or(task.pinned_node) else { continue };
        if task.is_live() {
            hosts.insert(node);
        }
        // In each slot, a live task takes precedence, and then the newest task.
        let candidate = (task.is_live(), task.order(), node);
        let known = last.entry(task.slot).or_insert(candidate);
        *known = candidate.max(*known);
    }
    hosts.extend(last.into_values().map(|(_, _, node)| node));
    hosts
}

/// Selects a provider task from each service that `task` is co-located with. The provider is `None`
/// until a suitable task is scheduled.
pub(crate) fn of<'a>(store: &'a Store, task: &'a Task) -> Vec<(&'a str, Option<&'a Arc<Task>>)> {
    let shared = shared(store, &task.spec).into_iter();
    shared.map(|(service, share)| (service, choose(store, task, service, share))).collect()
}

/// Ranks a candidate provider task. Higher is better; `None` means unusable.
fn rank(task: &Task, share: Share) -> Option<u8> {
    use TaskState::{Complete, Failed, Running, Shutdown, Starting};
    match (share, task.state()) {
        // Prefer a task that should be running over one that may never start.
        (Share::Namespaces, _) => task.is_live().then(|| u8::from(task.desired == Running)),
        (Share::Volumes, _) if !is_in_service(task) => None,
        (Share::Volumes, Starting | Running) => Some(2),
        (Share::Volumes, _) if task.is_live() => Some(1),
        // A terminated task's volumes remain until its successor inherits them.
        (Share::Volumes, Complete | Failed | Shutdown) => Some(0),
        (Share::Volumes, _) => None,
    }
}

/// Returns the best provider for `task` in each slot of `service`.
fn by_slot<'a>(
    store: &'a Store,
    task: &Task,
    service: &Service,
    share: Share,
) -> BTreeMap<Slot, &'a Arc<Task>> {
    let mut by_slot = BTreeMap::new();
    for provider in store.service_tasks(service.id) {
        let is_on_allowed_node = task.pinned_node.is_none() || task.pinned_node == provider.node;
        if provider.node.is_some()
            && is_on_allowed_node
            && !store.is_lost(provider)
            && let Some(rank) = rank(provider, share)
        {
            let rank = (rank, provider.order());
            let best = by_slot.entry(provider.slot).or_insert((rank, provider));
            if rank > best.0 {
                *best = (rank, provider);
            }
        }
    }
    by_slot.into_iter().map(|(slot, (_, provider))| (slot, provider)).collect()
}

/// Selects the provider with the same slot number, or `None` while that slot is pending. If the
/// provider service has fewer slots, they are assigned round-robin.
fn choose<'a>(store: &'a Store, task: &Task, service: &str, share: Share) -> Option<&'a Arc<Task>> {
    let service = store.service_by_name(service)?;
    let by_slot = by_slot(store, task, service, share);
    if let Some(&same_slot) = by_slot.get(&task.slot) {
        return Some(same_slot);
    }
    // A task pinned to a node uses any provider on that node.
    if task.pinned_node.is_none() && has_slot(store, service, task.slot) {
        return None;
    }
    let count = u64::try_from(by_slot.len()).unwrap_or(u64::MAX);
    let index = task.slot.0.saturating_sub(1).checked_rem(count)?;
    by_slot.into_values().nth(usize::try_from(index).unwrap_or(0))
}

/// Returns the task that now owns the volumes of the provider's slot.
fn successor<'a>(store: &'a Store, task: &Task, of: &ColocatedTask) -> Option<&'a Arc<Task>> {
    let service = store.service_by_name(&of.service)?;
    by_slot(store, task, service, Share::Volumes).remove(&of.slot)
}

/// Returns whether the service has `slot` or is about to create it, even if the slot has no usable
/// task yet.
fn has_slot(store: &Store, service: &Service, slot: Slot) -> bool {
    // A global service's lost task is never replaced, and its node may never return.
    let is_kept =
        |task: &&Arc<Task>| is_in_service(task) && !(service.is_global() && store.is_lost(task));
    let kept = store.service_tasks(service.id).filter(is_kept);
    let slots: BTreeSet<Slot> = kept.map(|task| task.slot).collect();
    let is_pending = match service.mode() {
        ServiceMode::Replicated(replicas) => slot.0 <= replicas && (slots.len() as u64) < replicas,
        _ => false,
    };
    slots.contains(&slot) || is_pending
}

/// Returns a provider service that requires `task` to be replaced: either its shared resources are
/// going away, or it had no task when `task` was scheduled and has one now.
pub(crate) fn stale_provider<'a>(store: &Store, task: &'a Task) -> Option<&'a str> {
    let namespaces = task.spec.namespace_services();
    let is_still_provided = |colocated: &&ColocatedTask| {
        let is_live = store.task(colocated.task).is_some_and(|other| other.is_live());
        let has_volumes = || {
            !namespaces.contains(&colocated.service.as_str())
                && volumes_inherited(store, task, colocated)
        };
        is_live || has_volumes()
    };

    let gone = task
        .colocated_tasks
        .iter()
        .find(|colocated| !is_still_provided(colocated))
        .map(|colocated| colocated.service.as_str());
    let has_appeared = |service: &&str| {
        task.node.is_some()
            && task.colocated_tasks.iter().all(|colocated| colocated.service != *service)
            && choose(store, task, service, Share::Volumes).is_some()
    };
    gone.or_else(|| {
        shared(store, &task.spec).into_iter().map(|(service, _)| service).find(has_appeared)
    })
}

/// Returns whether a terminated provider's volumes still belong to its slot. A successor on the
/// same node inherits them, but each job run gets new volumes.
fn volumes_inherited(store: &Store, task: &Task, ended: &ColocatedTask) -> bool {
    let Some(service) = store.service_by_name(&ended.service) else { return false };
    let Some(next) = successor(store, task, ended) else { return false };
    let is_of_run = |ended: &Arc<Task>| ended.job_iteration == next.job_iteration;
    let same_run = !service.is_job() || store.task(ended.task).is_some_and(is_of_run);

    let since = store.task(ended.task).map_or(task.order(), |ended| ended.order());
    let mut later = store
        .service_tasks(service.id)
        .filter(|other| other.slot == ended.slot && other.order() > since);
    // The slot was removed and recreated in the meantime.
    let slot_recreated = later.any(|other| other.predecessors.is_empty());
    next.id == ended.task || (next.node == task.node && same_run && !slot_recreated)
}

/// Returns a waiting message if a provider has no container yet. An unscheduled task always waits
/// for its providers.
pub(crate) fn waiting_reason(
    store: &Store,
    spec: &TaskSpec,
    task: Option<&Task>,
) -> Option<String> {
    let provider_of = |service: &str, share: Share| {
        let task = task?;
        let known = task.colocated_tasks.iter().find(|colocated| colocated.service == service);
        let provider = match (share, known) {
            (Share::Namespaces, known) => store.task(known?.task),
            // The original provider may have been replaced.
            (Share::Volumes, Some(known)) => successor(store, task, known),
            (Share::Volumes, None) => choose(store, task, service, share),
        };
        provider.filter(|provider| provider.node == task.node)
    };

    let has_container = |(service, share): &(&str, Share)| {
        provider_of(service, *share).is_some_and(|provider| match provider.state() {
            TaskState::Running => {
                *share == Share::Volumes || !provider.status.is_stopped_manually()
            }
            TaskState::Starting => provider.status.pid != 0,
            state => *share == Share::Volumes && state.is_terminal(),
        })
    };
    let missing = shared(store, spec).into_iter().find(|provider| !has_container(provider));
    missing.map(|(service, _)| format!("waiting for the container of {service}"))
}
