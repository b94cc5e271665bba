//! Services that can only run beside each other: they share namespaces, or a volume, which is of one node. Whoever
//! gets a place first decides for all of them, and so goes where the others can go too, if there is such a node. Two
//! that a third one shares with have to be on one node as well, though neither knows of the other.

use std::collections::BTreeSet;
use std::sync::Arc;

use shoal_proto::v1::{GenericReservation, TaskSpec};
use shoal_proto::{NodeId, ServiceId};

use super::filter;
use super::node_usage::{Amounts, Loads, NodeLoad, sources};
use crate::placement::Rules;
use crate::store::{Service, ServiceMode, Slot, Store, Task};

/// What another service wants of the node.
pub(super) struct Sharer {
    service: ServiceId,
    /// How many it has; none: one on each node.
    slots: Option<u64>,
    /// Its tasks go where the service's are, and not the other way round.
    follows: bool,
    rules: Rules,
    /// Where each of its volumes is that some node has.
    volumes: Vec<BTreeSet<NodeId>>,
    reserved: Amounts,
    generic: Vec<GenericReservation>,
    /// Where its task is that goes with the one that is looked at.
    place: Option<NodeId>,
}

impl Sharer {
    /// Finds its task that goes with the one of a slot; `placed` has got its place just now.
    pub(super) fn look(&mut self, store: &Store, placed: &[Task], slot: Slot) {
        // Where it has fewer, they are shared out in turn.
        let turn = self.slots.and_then(|slots| slot.0.saturating_sub(1).checked_rem(slots));
        self.place = turn.and_then(|turn| {
            let known = store.service_tasks(self.service).map(|task| &**task);
            let placed = placed.iter().filter(|task| task.service == self.service);
            let is_it =
                |task: &&Task| task.slot == Slot(turn + 1) && task.node.is_some() && task.is_live();
            placed.chain(known).find(is_it)?.node
        });
    }

    fn is_on(&self, load: &NodeLoad) -> bool {
        match self.slots {
            Some(0) => true,
            Some(_) => self.place == Some(load.node.id),
            None => load.of_service(self.service) > 0,
        }
    }

    /// Whether its task can go to the node, as far as that does not hang on others.
    pub(super) fn fits(&self, load: &NodeLoad) -> bool {
        let is_elsewhere = !self.follows && self.place.is_some_and(|node| node != load.node.id);
        let mut generic = self.generic.iter();
        !is_elsewhere
            && self.rules.broken(&load.node).is_none()
            && self.volumes.iter().all(|nodes| nodes.contains(&load.node.id))
            && (self.is_on(load) || generic.all(|one| load.generic_part(one, &[]).is_some()))
    }
}

/// Whether a node has room for a task, and for all that are to come there with it.
pub(super) fn have_room(sharers: &[Sharer], task: &TaskSpec, load: &NodeLoad) -> bool {
    let to_come = sharers.iter().filter(|sharer| !sharer.is_on(load));
    let own = Amounts::reserved(task);
    let wanted = to_come.fold(own, |wanted, sharer| wanted.plus(sharer.reserved));
    filter::lacking(wanted, load.available()).is_none()
}

/// Those of the service's stack that it shares with, and that these share with in turn.
pub(super) fn of(store: &Store, service: ServiceId, loads: &Loads) -> Vec<Sharer> {
    let Some((first, stack)) = store.service(service).and_then(|one| Some((one, one.stack?)))
    else {
        return Vec::new();
    };
    let mut known = vec![first];
    let mut next = 0;
    while let Some(one) = known.get(next).copied() {
        next += 1;
        for other in store.stack_services(stack).filter(|other| !other.removing) {
            if known.iter().all(|known| known.id != other.id) && are_together(one, other) {
                known.push(other);
            }
        }
    }
    let followers = followers(&known);
    let place = |name: &str| {
        let there = loads.iter().filter(|load| load.has_volume(name));
        there.map(|load| load.node.id).collect::<BTreeSet<_>>()
    };
    let sharers = known.into_iter().skip(1).filter_map(|sharer| {
        let task = sharer.spec.task.as_ref()?;
        let slots = match sharer.mode() {
            ServiceMode::Replicated(slots) => Some(slots),
            ServiceMode::ReplicatedJob { completions, .. } => Some(completions),
            ServiceMode::Global | ServiceMode::GlobalJob => None,
        };
        Some(Sharer {
            service: sharer.id,
            slots,
            follows: followers.contains(sharer.spec.name.as_str()),
            rules: Rules::of(task),
            volumes: volumes(task).map(place).filter(|nodes| !nodes.is_empty()).collect(),
            reserved: Amounts::reserved(task),
            generic: task.generic_reservations.clone(),
            place: None,
        })
    });
    sharers.collect()
}

/// The first one's name, with those of the services whose tasks go where its own are, or where theirs are.
fn followers<'a>(known: &[&'a Arc<Service>]) -> BTreeSet<&'a str> {
    let mut followers: BTreeSet<&str> =
        known.first().map(|first| first.spec.name.as_str()).into_iter().collect();
    let follows = |service: &Service, followers: &BTreeSet<&str>| {
        let mut companions = service.spec.task.iter().flat_map(TaskSpec::companions);
        companions.any(|other| followers.contains(other))
    };
    while let Some(next) = known.iter().find(|service| {
        !followers.contains(service.spec.name.as_str()) && follows(service, &followers)
    }) {
        followers.insert(next.spec.name.as_str());
    }
    followers
}

fn are_together(one: &Arc<Service>, other: &Arc<Service>) -> bool {
    let (Some(task), Some(theirs)) = (&one.spec.task, &other.spec.task) else { return false };
    task.companions().contains(&other.spec.name.as_str())
        || theirs.companions().contains(&one.spec.name.as_str())
        || volumes(task).any(|name| volumes(theirs).any(|their| their == name))
}

/// Volumes that are the same for all tasks.
fn volumes(task: &TaskSpec) -> impl Iterator<Item = &str> {
    sources(task).filter(|name| !name.contains("{{"))
}
