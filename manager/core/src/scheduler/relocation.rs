//! Predicts whether tasks can follow their volumes to another node.

use std::sync::Arc;

use super::colocation::Colocations;
use super::filter::{self, Rejection};
use super::node_usage::Loads;
use super::task_group::TaskGroup;
use crate::rules::placement::PlacementRules;
use crate::store::{Node, Service, Store, Task};

/// Returns the name of a service that could not run on `node` if `tasks` were replaced there, and a
/// predicate that says why, such as "lacks memory".
pub(crate) fn relocation_refusal(
    store: &Store,
    services: &[&Arc<Service>],
    mut tasks: Vec<&Arc<Task>>,
    node: &Node,
) -> Option<(String, String)> {
    let refusal =
        |service: &str, rejection: Rejection| Some((service.to_owned(), rejection.predicate(1)));
    // A service that is scaled to 0 has no tasks.
    for service in services {
        if let Some(violation) = PlacementRules::for_service(service).violation(node) {
            return refusal(&service.spec.name, violation.into());
        }
    }

    // Only affinities depend on the tasks of other nodes.
    let has_affinities = tasks.iter().any(|task| !task.spec.placement().affinities.is_empty());
    let mut loads = if has_affinities { Loads::from_store(store) } else { Loads::default() };
    loads.put_node(&Arc::new(node.clone()));
    if !has_affinities {
        store.node_tasks(node.id).for_each(|task| loads.add(task));
    }
    let index = loads.index_of(node.id)?;
    tasks.iter().for_each(|task| loads.remove(task));

    let mut colocations = Colocations::default();
    loop {
        let mut rejection = |task: &Task| {
            let group = TaskGroup::new(store, task, &loads, &mut colocations);
            filter::ignoring_data(&group, task, loads.at(index))
        };
        // A task may have an affinity for another of the tasks, so take them in any order that works.
        let Some(next) = tasks.iter().position(|task| rejection(task).is_none()) else {
            let task = tasks.first()?;
            return refusal(&task.service_name, rejection(task)?);
        };
        loads.add(&Task { node: Some(node.id), ..(**tasks.swap_remove(next)).clone() });
    }
}

/// Returns why `node` could not run `services` even without other tasks, as a predicate.
pub(crate) fn standing_refusal<'a>(
    mut services: impl Iterator<Item = &'a Arc<Service>>,
    node: &Node,
) -> Option<String> {
    let violation = || {
        services
            .find_map(|service| PlacementRules::for_service(service).violation(node))
            .map(Rejection::from)
    };
    filter::schedulable(node, false).or_else(violation).map(|rejection| rejection.predicate(1))
}
