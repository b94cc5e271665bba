//! Placement of services that must be co-located because they share namespaces or a node-local
//! volume.
//!
//! The first task to be scheduled determines the node for all of them, so it prefers a node on
//! which the others also fit. Co-location is transitive: two services that share with a third must
//! be on the same node.

mod ties;

use std::cell::LazyCell;
use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;
use std::sync::Arc;

use shoal_proto::v1::{GenericReservation, TaskSpec};
use shoal_proto::{NodeId, ServiceId, StackId};

use self::ties::StackTies;
use super::filter;
use super::node_usage::{Amounts, NodeLoad};
use crate::rules::placement::PlacementRules;
use crate::store::{Service, ServiceMode, Slot, Store, Task};
use crate::volume::mounts::{self, FIRST_SLOT};
use crate::volume::placement::{Request, Requirement};
use crate::volume::written_sources::WrittenSources;

/// The node requirements of a co-located service.
#[derive(Clone)]
pub(super) struct ColocatedService {
    service: ServiceId,
    /// Number of slots, or `None` for a global service.
    slots: Option<u64>,
    /// Whether this service follows the service being scheduled, rather than the reverse.
    follows: bool,
    rules: Rc<PlacementRules>,
    /// Where this service finds the data that all its slots share.
    volumes: Rc<[Requirement]>,
    reserved: Amounts,
    generic: Vec<GenericReservation>,
    /// Node of this service's task that is paired with the task being scheduled.
    node: Option<NodeId>,
}

impl ColocatedService {
    /// Locates this service's task that is paired with `slot`. `placed` holds the tasks scheduled
    /// in this run.
    pub(super) fn locate_task(&mut self, store: &Store, placed: &[Task], slot: Slot) {
        // If this service has fewer slots, they are paired round-robin.
        let index = self.slots.and_then(|slots| slot.0.saturating_sub(1).checked_rem(slots));
        self.node = index.and_then(|index| {
            let known = store.service_tasks(self.service).map(|task| &**task);
            let placed = placed.iter().filter(|task| task.service == self.service);
            let is_paired = |task: &&Task| {
                task.slot == Slot(index + 1) && task.node.is_some() && task.is_live()
            };
            placed.chain(known).find(is_paired)?.node
        });
    }

    /// Returns whether the paired task is already on the node, or the service has no tasks to
    /// place.
    fn is_on(&self, load: &NodeLoad) -> bool {
        match self.slots {
            Some(0) => true,
            Some(_) => self.node == Some(load.node.id),
            None => load.service_task_count(self.service) > 0,
        }
    }

    /// Returns whether this service's task could run on the node, considered on its own.
    pub(super) fn fits(&self, load: &NodeLoad) -> bool {
        let is_elsewhere = !self.follows && self.node.is_some_and(|node| node != load.node.id);
        let mut generic = self.generic.iter();
        !is_elsewhere
            && self.rules.violation(&load.node).is_none()
            && self.volumes.iter().all(|volume| volume.allows(load.node.id))
            && (self.is_on(load) || generic.all(|wanted| load.pick_generic(wanted, &[]).is_some()))
    }
}

/// Returns the primary of a mirror whose user follows the only replica of `task`'s service. On any
/// other node, the task would keep that user from starting, even after a failover.
pub(super) fn mirror_node(
    store: &Store,
    sharers: &[ColocatedService],
    task: &Task,
) -> Option<NodeId> {
    let followers = sharers.iter().filter(|sharer| sharer.follows);
    let node =
        followers.filter_map(|sharer| store.service(sharer.service)).find_map(|service| {
            let name = service.spec.name.as_str();
            let mut mirrors =
                store.service_volumes(name).filter(|volume| volume.standby().is_some());
            mirrors.find(|volume| volume.services().any(|user| user == name))?.node
        })?;
    (store.service(task.service)?.mode() == ServiceMode::Replicated(1)).then_some(node)
}

/// Returns whether the node has capacity for `task` and all co-located tasks that will follow it.
pub(super) fn have_capacity(
    sharers: &[ColocatedService],
    task: &TaskSpec,
    load: &NodeLoad,
) -> bool {
    let not_yet_on_node = sharers.iter().filter(|sharer| !sharer.is_on(load));
    let own = Amounts::reserved(task);
    let wanted = not_yet_on_node.fold(own, |wanted, sharer| wanted.plus(sharer.reserved));
    filter::lacking(wanted, load.available()).is_none()
}

/// Caches what the task groups of one scheduler run need to know about their stacks.
#[derive(Default)]
pub(super) struct Colocations {
    ties: BTreeMap<StackId, StackTies>,
    described: BTreeMap<ServiceId, ColocatedService>,
    pub(super) written: WrittenSources,
}

impl Colocations {
    /// Returns the services in the same stack that are transitively co-located with `service`.
    pub(super) fn for_service(
        &mut self,
        store: &Store,
        service: ServiceId,
    ) -> Vec<ColocatedService> {
        let Some(stack) = store.service(service).and_then(|service| service.stack) else {
            return Vec::new();
        };
        let ties = self.ties.entry(stack).or_insert_with(|| StackTies::new(store, stack));
        let known = ties.colocated_with(service);
        let followers = followers(&known);

        let mut sharers = Vec::new();
        for sharer in known.iter().skip(1) {
            let described = self.described.entry(sharer.id);
            let described = described.or_insert_with(|| describe(store, sharer, &mut self.written));
            let follows = followers.contains(sharer.spec.name.as_str());
            sharers.push(ColocatedService { follows, ..described.clone() });
        }
        sharers
    }
}

fn describe(store: &Store, service: &Service, sources: &mut WrittenSources) -> ColocatedService {
    let task = service.spec.task();
    let slots = match service.mode() {
        ServiceMode::Replicated(slots) => Some(slots),
        ServiceMode::ReplicatedJob { completions, .. } => Some(completions),
        ServiceMode::Global | ServiceMode::GlobalJob => None,
    };
    ColocatedService {
        service: service.id,
        slots,
        follows: false,
        rules: Rc::new(PlacementRules::for_service(service)),
        volumes: shared_data(store, service, sources).into(),
        reserved: Amounts::reserved(task),
        generic: task.generic_reservations.clone(),
        node: None,
    }
}

/// Returns the name of the first service and of all services that transitively follow it.
fn followers(known: &[Arc<Service>]) -> BTreeSet<&str> {
    let mut followers: BTreeSet<&str> =
        known.first().map(|first| first.spec.name.as_str()).into_iter().collect();
    let providers = known.iter().map(|service| service.spec.task().colocated_services());
    let mut others: Vec<_> = known.iter().zip(providers).collect();
    while let Some(position) = others.iter().position(|(_, providers)| {
        followers.iter().any(|name| providers.binary_search(name).is_ok())
    }) {
        followers.insert(others.swap_remove(position).0.spec.name.as_str());
    }
    followers
}

fn shared_data(store: &Store, service: &Service, sources: &mut WrittenSources) -> Vec<Requirement> {
    if service.is_global() || mounts::has_slot_volumes(store, service) {
        return Vec::new();
    }
    let spec = service.spec.task();
    let request = Request { store, service, spec, slot: FIRST_SLOT, pinned_node: None };
    let written = LazyCell::new(|| sources.get(store, service, FIRST_SLOT));
    request.requirements(&written).unwrap_or_default()
}
