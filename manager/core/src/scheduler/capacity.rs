//! What of a node is kept free for its tasks, and what is left, for people to see.

use shoal_proto::v1::{GenericResource, Resources};

use super::generic_resources::Held;
use super::node_usage::Amounts;
use crate::store::{Node, Store};

/// A node's resources as reservations have divided them.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct Room {
    /// For the tasks that it has.
    pub reserved: Resources,
    /// For others. No pids: there is no bound.
    pub free: Resources,
    /// The same of what only people know the meaning of.
    pub free_generic: Vec<GenericResource>,
}

/// How much room a node has.
#[must_use]
pub fn room(store: &Store, node: &Node) -> Room {
    let (mut reserved, mut held) = (Amounts::default(), Held::default());
    for task in store.node_tasks(node.id).filter(|task| task.holds_resources()) {
        reserved = reserved.plus(Amounts::reserved(&task.spec));
        held.add(&task.generic_resources);
    }
    let free = Amounts::from(node.description.resources.unwrap_or_default()).minus(reserved);
    let generic = node.description.generic_resources.iter().filter_map(|total| {
        let free = u64::try_from(held.free(total)).unwrap_or(0);
        held.pick(total, free, &[])
    });
    // A host may have lost some of what was promised of it.
    let resources = |amounts: Amounts| Resources {
        nano_cpus: amounts.nano_cpus.max(0),
        memory_bytes: amounts.memory_bytes.max(0),
        pids: amounts.pids.max(0),
    };
    Room { reserved: resources(reserved), free: resources(free), free_generic: generic.collect() }
}

#[cfg(test)]
mod tests {
    use shoal_proto::v1::TaskState;

    use super::*;
    use crate::testing::{Cluster, GIB, node, placed, service, task, task_spec_of};

    #[test]
    fn what_has_ended_holds_nothing() {
        let mut cluster = Cluster::default();
        let mut node = node(1);
        let gpus = |names: &[&str]| GenericResource {
            kind: "gpu".to_owned(),
            count: 0,
            names: names.iter().map(|&name| name.to_owned()).collect(),
        };
        node.description.generic_resources = vec![gpus(&["a", "b"])];
        cluster.put(node.clone());
        let mut web = service(1, "web", 2);
        let reserved = Resources { nano_cpus: 1_000_000_000, memory_bytes: GIB, pids: 0 };
        task_spec_of(&mut web).reservations = Some(reserved);
        for (number, state) in [(1, TaskState::Running), (2, TaskState::Failed)] {
            let mut task = placed(task(number, &web, 1), 1, state);
            task.generic_resources = vec![gpus(&["a"])];
            cluster.put(task);
        }
        let free = Resources { nano_cpus: 3_000_000_000, memory_bytes: 3 * GIB, pids: 0 };
        let free_generic = vec![gpus(&["b"])];
        assert_eq!(room(&cluster.store, &node), Room { reserved, free, free_generic });
    }
}
