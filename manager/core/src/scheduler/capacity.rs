//! Computes a node's reserved and free resources for display.

use shoal_proto::v1::{GenericResource, Resources};

use super::generic_resources::GenericAllocations;
use super::node_usage::Amounts;
use crate::store::{Node, Store};

/// A node's reserved and free resources.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct NodeCapacity {
    /// Resources reserved by the node's tasks.
    pub reserved: Resources,
    /// Unreserved resources. PIDs are 0 if the host has no PID limit.
    pub free: Resources,
    /// Unallocated generic resources.
    pub free_generic: Vec<GenericResource>,
}

/// Computes the reserved and free resources of `node`.
#[must_use]
pub fn node_capacity(store: &Store, node: &Node) -> NodeCapacity {
    let (mut reserved, mut held) = (Amounts::default(), GenericAllocations::default());
    for task in store.node_tasks(node.id).filter(|task| task.holds_resources()) {
        reserved = reserved.plus(Amounts::reserved(&task.spec));
        held.add(&task.generic_resources);
    }
    let free = Amounts::from(node.description.resources.unwrap_or_default()).minus(reserved);
    let generic = node.description.generic_resources.iter().filter_map(|total| {
        let free = u64::try_from(held.free(total)).unwrap_or(0);
        held.pick(total, free, &[])
    });
    // The host may now have less than was reserved.
    let resources = |amounts: Amounts| Resources {
        nano_cpus: amounts.nano_cpus.max(0),
        memory_bytes: amounts.memory_bytes.max(0),
        pids: amounts.pids.max(0),
    };
    NodeCapacity {
        reserved: resources(reserved),
        free: resources(free),
        free_generic: generic.collect(),
    }
}

#[cfg(test)]
mod tests {
    use shoal_proto::v1::TaskState;

    use super::*;
    use crate::testing::{Cluster, GIB, node, placed, service, task, task_spec_of};

    #[test]
    fn terminated_tasks_reserve_nothing() {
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
        assert_eq!(
            node_capacity(&cluster.store, &node),
            NodeCapacity { reserved, free, free_generic }
        );
    }
}
