//! Placement of services that must be co-located because they share namespaces or a node-local
//! volume.
//!
//! The first task to be scheduled determines the node for all of them, so it prefers a node on
//! which the others also fit. Co-location is transitive: two services that share with a third must
//! be on the same node.

use std::cell::LazyCell;
use std::collections::BTreeSet;
use std::ops::Deref;
use std::sync::Arc;

use shoal_proto::v1::{GenericReservation, Mount, MountType, TaskSpec};
use shoal_proto::{NodeId, ServiceId, StackId};

use super::filter;
use super::node_usage::{Amounts, NodeLoad};
use crate::placement::PlacementRules;
use crate::store::{Service, ServiceMode, Slot, Store, Task};
use crate::volume::mounts::{self, FIRST_SLOT, SourceSet};
use crate::volume::placement::{Request, Requirement};

/// Maximum number of co-located services that influence the choice of a node. Each service of a
/// stack examines them, so the work would otherwise grow with the cube of the stack's size.
const MAX_COLOCATED: usize = 32;

/// The node requirements of a co-located service.
pub(super) struct ColocatedService {
    service: ServiceId,
    /// Number of slots, or `None` for a global service.
    slots: Option<u64>,
    /// Whether this service follows the service being scheduled, rather than the reverse.
    follows: bool,
    rules: PlacementRules,
    /// Where this service finds the data that all its slots share.
    volumes: Vec<Requirement>,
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
            let is_it = |task: &&Task| {
                task.slot == Slot(index + 1) && task.node.is_some() && task.is_live()
            };
            placed.chain(known).find(is_it)?.node
        });
    }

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
            && (self.is_on(load) || generic.all(|one| load.pick_generic(one, &[]).is_some()))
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
    let to_come = sharers.iter().filter(|sharer| !sharer.is_on(load));
    let own = Amounts::reserved(task);
    let wanted = to_come.fold(own, |wanted, sharer| wanted.plus(sharer.reserved));
    filter::lacking(wanted, load.available()).is_none()
}

/// Returns the services in the same stack that are transitively co-located with `service`.
pub(super) fn for_service(store: &Store, service: ServiceId) -> Vec<ColocatedService> {
    let Some((first, stack)) = store.service(service).and_then(|one| Some((one, one.stack?)))
    else {
        return Vec::new();
    };
    let known = colocated_with(store, first, stack);
    let followers = followers(&known);
    let written = LazyCell::new(|| mounts::written_in_stack(store, first, FIRST_SLOT));
    let sharers = known.into_iter().skip(1).filter_map(|sharer| {
        let task = sharer.spec.task.as_ref()?;
        let slots = match sharer.mode() {
            ServiceMode::Replicated(slots) => Some(slots),
            ServiceMode::ReplicatedJob { completions, .. } => Some(completions),
            ServiceMode::Global | ServiceMode::GlobalJob => None,
        };
        Some(ColocatedService {
            service: sharer.id,
            slots,
            follows: followers.contains(sharer.spec.name.as_str()),
            rules: PlacementRules::for_service(sharer),
            volumes: shared_data(store, sharer, &written),
            reserved: Amounts::reserved(task),
            generic: task.generic_reservations.clone(),
            node: None,
        })
    });
    sharers.collect()
}

/// Returns the name of the first service and of all services that transitively follow it.
fn followers<'a>(known: &[&'a Arc<Service>]) -> BTreeSet<&'a str> {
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

/// Returns `first` and up to [`MAX_COLOCATED`] services that are co-located with it, nearest first.
fn colocated_with<'a>(
    store: &'a Store,
    first: &'a Arc<Service>,
    stack: StackId,
) -> Vec<&'a Arc<Service>> {
    let mut known = vec![first];
    let mut next = 0;
    while let Some(service) = known.get(next).copied() {
        next += 1;
        let ties = Ties::new(service);
        for other in store.stack_services(stack).filter(|other| !other.removing) {
            if ties.bind(other) && known.iter().all(|known| known.id != other.id) {
                known.push(other);
            }
            if known.len() > MAX_COLOCATED {
                return known;
            }
        }
    }
    known
}

/// The namespaces and data through which a service can be co-located with others.
struct Ties<'a> {
    name: &'a str,
    providers: Vec<&'a str>,
    mounted: SourceSet,
    /// The part of `mounted` that is shared even with a service that only reads it.
    exclusive: SourceSet,
}

impl<'a> Ties<'a> {
    fn new(service: &'a Service) -> Self {
        let task = service.spec.task();
        let is_only_read = |mount: &Mount| mount.r#type() == MountType::Bind && mount.read_only;
        let exclusive = local_mounts(task).filter(|mount| !is_only_read(mount));
        Self {
            name: &service.spec.name,
            providers: task.colocated_services(),
            mounted: local_mounts(task).map(|mount| &mount.source).collect(),
            exclusive: exclusive.map(|mount| &mount.source).collect(),
        }
    }

    /// Returns whether `other` must run on the same node.
    fn bind(&self, other: &Service) -> bool {
        let shares_data = |mount: &Mount| {
            let sources = if mount.read_only { &self.exclusive } else { &self.mounted };
            sources.overlapping(&mount.source).next().is_some()
        };
        let task = other.spec.task();
        self.providers.contains(&other.spec.name.as_str())
            || task.colocated_services().contains(&self.name)
            || local_mounts(task).any(shares_data)
    }
}

/// Returns the mounts of node-local data whose sources are not templated.
fn local_mounts(task: &TaskSpec) -> impl Iterator<Item = &Mount> {
    mounts::of_task(task).filter(|mount| mount.is_node_local() && !mount.source.contains("{{"))
}

fn shared_data(
    store: &Store,
    service: &Service,
    written: &impl Deref<Target = SourceSet>,
) -> Vec<Requirement> {
    if service.is_global() || mounts::has_slot_volumes(store, service) {
        return Vec::new();
    }
    let spec = service.spec.task();
    let request = Request { store, service, spec, slot: FIRST_SLOT, pinned_node: None };
    request.requirements(written).unwrap_or_default()
}
