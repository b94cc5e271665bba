//! Tasks that share namespaces or volumes with those of another service. Both are of one node: whoever shares some goes
//! where the other is, and starts after it. A namespace goes with the container that it was made for, and whoever is in it
//! is made anew with that. A volume without a name passes over to the next task of its slot, and whoever has it goes on.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use shoal_proto::NodeId;
use shoal_proto::v1::{TaskSpec, TaskState};

use crate::store::{Companion, Service, ServiceMode, Slot, Store, Task};

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Share {
    Namespaces,
    Volumes,
}

/// The services that a task can only run beside, with what it shares. One that is to have no task has no volumes, and
/// nobody waits for some.
fn shared<'a>(store: &Store, spec: &'a TaskSpec) -> Vec<(&'a str, Share)> {
    let namespaces = spec.namespaces_of();
    let has_tasks = |name: &str| {
        let service = store.service_by_name(name).filter(|service| !service.removing);
        service.is_some_and(|service| service.mode() != ServiceMode::Replicated(0))
    };
    let shared = spec.companions().into_iter().map(|service| match namespaces.contains(&service) {
        true => (service, Share::Namespaces),
        false => (service, Share::Volumes),
    });
    shared.filter(|(service, share)| *share == Share::Namespaces || has_tasks(service)).collect()
}

/// Where those services have tasks: of one that is to be on every node only these nodes have a task.
#[derive(Debug, Default)]
pub(crate) struct Hosts<'a>(Vec<(&'a str, BTreeSet<NodeId>)>);

impl<'a> Hosts<'a> {
    pub(crate) fn of(store: &Store, spec: &'a TaskSpec) -> Self {
        let shared = shared(store, spec).into_iter();
        Self(shared.map(|(service, _)| (service, hosts(store, service))).collect())
    }

    /// The first of the services that has no task on the node.
    pub(crate) fn lacking(&self, node: NodeId) -> Option<&'a str> {
        self.0.iter().find(|(_, hosts)| !hosts.contains(&node)).map(|(service, _)| *service)
    }
}

/// Whether its slot is wanted, and not only kept for its files.
fn is_in_service(task: &Task) -> bool {
    task.desired < TaskState::Remove && !task.dormant
}

/// A slot whose task has ended is where that was until the next has a place, which mostly is the same.
fn hosts(store: &Store, service: &str) -> BTreeSet<NodeId> {
    let Some(service) = store.service_by_name(service) else { return BTreeSet::new() };
    let mut hosts = BTreeSet::new();
    let mut last = BTreeMap::new();
    for task in store.service_tasks(service.id).filter(|task| is_in_service(task)) {
        let Some(node) = task.node.or(task.only_node) else { continue };
        if task.is_live() {
            hosts.insert(node);
        }
        let this = (task.is_live(), task.order(), node);
        let known = last.entry(task.slot).or_insert(this);
        *known = this.max(*known);
    }
    hosts.extend(last.into_values().map(|(_, _, node)| node));
    hosts
}

/// Of each service, the task that this one is to go with; none while there is none that has a node.
pub(crate) fn of<'a>(store: &'a Store, task: &'a Task) -> Vec<(&'a str, Option<&'a Arc<Task>>)> {
    let shared = shared(store, &task.spec).into_iter();
    shared.map(|(service, share)| (service, choose(store, task, service, share))).collect()
}

/// How well somebody goes with a task; none: not at all.
fn rank(one: &Task, share: Share) -> Option<u8> {
    use TaskState::{Complete, Failed, Running, Shutdown, Starting};
    match (share, one.state()) {
        // One that is about to go, or may never run, is no companion while there is a better one.
        (Share::Namespaces, _) => one.is_live().then(|| u8::from(one.desired == Running)),
        (Share::Volumes, _) if !is_in_service(one) => None,
        (Share::Volumes, Starting | Running) => Some(2),
        (Share::Volumes, _) if one.is_live() => Some(1),
        // What it had is there until the next of its slot has it.
        (Share::Volumes, Complete | Failed | Shutdown) => Some(0),
        (Share::Volumes, _) => None,
    }
}

/// Of each slot of a service, whoever goes best with a task.
fn by_slot<'a>(
    store: &'a Store,
    task: &Task,
    service: &Service,
    share: Share,
) -> BTreeMap<Slot, &'a Arc<Task>> {
    let mut by_slot = BTreeMap::new();
    for one in store.service_tasks(service.id) {
        let is_near = task.only_node.is_none() || task.only_node == one.node;
        if one.node.is_some()
            && is_near
            && !store.is_lost(one)
            && let Some(rank) = rank(one, share)
        {
            let rank = (rank, one.order());
            let best = by_slot.entry(one.slot).or_insert((rank, one));
            if rank > best.0 {
                *best = (rank, one);
            }
        }
    }
    by_slot.into_iter().map(|(slot, (_, one))| (slot, one)).collect()
}

/// The one in its own slot, which is waited for; where the other service has fewer, they are shared out in turn.
fn choose<'a>(store: &'a Store, task: &Task, service: &str, share: Share) -> Option<&'a Arc<Task>> {
    let service = store.service_by_name(service)?;
    let by_slot = by_slot(store, task, service, share);
    if let Some(&own) = by_slot.get(&task.slot) {
        return Some(own);
    }
    // One that is bound to its node goes with whatever is there.
    if task.only_node.is_none() && has_slot(store, service, task.slot) {
        return None;
    }
    let count = u64::try_from(by_slot.len()).unwrap_or(u64::MAX);
    let turn = task.slot.0.saturating_sub(1).checked_rem(count)?;
    by_slot.into_values().nth(usize::try_from(turn).unwrap_or(0))
}

/// The one that has by now what the task was given of a companion: the volumes are their slot's.
fn heir<'a>(store: &'a Store, task: &Task, of: &Companion) -> Option<&'a Arc<Task>> {
    let service = store.service_by_name(&of.service)?;
    by_slot(store, task, service, Share::Volumes).remove(&of.slot)
}

/// Whether the service has that slot, or is about to: what is not there now has ended, has no node yet, or is
/// still to be made.
fn has_slot(store: &Store, service: &Service, slot: Slot) -> bool {
    // Nobody knows whether the node of a global service's task comes back, and nothing takes its place.
    let is_kept =
        |one: &&Arc<Task>| is_in_service(one) && !(service.is_global() && store.is_lost(one));
    let kept = store.service_tasks(service.id).filter(is_kept);
    let slots: BTreeSet<Slot> = kept.map(|one| one.slot).collect();
    let is_to_come = match service.mode() {
        ServiceMode::Replicated(replicas) => slot.0 <= replicas && (slots.len() as u64) < replicas,
        _ => false,
    };
    slots.contains(&slot) || is_to_come
}

/// The service of which this task has something that is gone, or is about to go; or which had no task when this one
/// got its place, and has now.
pub(crate) fn lost<'a>(store: &Store, task: &'a Task) -> Option<&'a str> {
    let namespaces = task.spec.namespaces_of();
    let is_there = |one: &&Companion| {
        let is_live = store.task(one.task).is_some_and(|other| other.is_live());
        let has_volumes =
            || !namespaces.contains(&one.service.as_str()) && are_taken_over(store, task, one);
        is_live || has_volumes()
    };
    let gone = task.companions.iter().find(|one| !is_there(one)).map(|one| one.service.as_str());
    let has_come = |service: &&str| {
        task.node.is_some()
            && task.companions.iter().all(|one| one.service != *service)
            && choose(store, task, service, Share::Volumes).is_some()
    };
    gone.or_else(|| {
        shared(store, &task.spec).into_iter().map(|(service, _)| service).find(has_come)
    })
}

/// Whether the volumes of one that has ended are still those of its service. The next of its slot has them on the
/// same node. Each run of a job has others.
fn are_taken_over(store: &Store, task: &Task, ended: &Companion) -> bool {
    let Some(service) = store.service_by_name(&ended.service) else { return false };
    let Some(next) = heir(store, task, ended) else { return false };
    let is_of_run = |ended: &Arc<Task>| ended.job_iteration == next.job_iteration;
    let goes_on = !service.is_job() || store.task(ended.task).is_some_and(is_of_run);
    let since = store.task(ended.task).map_or(task.order(), |ended| ended.order());
    let mut later =
        store.service_tasks(service.id).filter(|one| one.slot == ended.slot && one.order() > since);
    // The slot was taken away in between.
    let has_begun_anew = later.any(|one| one.predecessors.is_empty());
    next.id == ended.task || (next.node == task.node && goes_on && !has_begun_anew)
}

/// What a task waits for whose companions have no container yet, in words. One that has no place yet has
/// none either.
pub(crate) fn unmet(store: &Store, spec: &TaskSpec, task: Option<&Task>) -> Option<String> {
    let companion = |service: &str, share: Share| {
        let task = task?;
        let known = task.companions.iter().find(|one| one.service == service);
        let companion = match (share, known) {
            (Share::Namespaces, known) => store.task(known?.task),
            // Another may have taken its place since.
            (Share::Volumes, Some(known)) => heir(store, task, known),
            (Share::Volumes, None) => choose(store, task, service, share),
        };
        companion.filter(|one| one.node == task.node)
    };
    let has_container = |(service, share): &(&str, Share)| {
        companion(service, *share).is_some_and(|one| match one.state() {
            TaskState::Running => true,
            TaskState::Starting => one.status.pid != 0,
            state => *share == Share::Volumes && state.is_terminal(),
        })
    };
    let missing = shared(store, spec).into_iter().find(|one| !has_container(one));
    missing.map(|(service, _)| format!("waits for the container of {service}"))
}
