//! Task indexes: by service, by node, and awaiting allocation or scheduling. Derived entirely from
//! the tasks.

use imbl::{OrdMap, OrdSet};
use shoal_proto::v1::TaskState;
use shoal_proto::{NodeId, ServiceId, TaskId};

use super::object::Task;

#[derive(Debug, Clone, Default)]
pub(super) struct Indexes {
    pub(super) tasks_by_service: OrdMap<ServiceId, OrdSet<TaskId>>,
    pub(super) tasks_by_node: OrdMap<NodeId, OrdSet<TaskId>>,
    pub(super) new_tasks: OrdSet<TaskId>,
    pub(super) pending_tasks: OrdSet<TaskId>,
}

impl Indexes {
    pub(super) fn insert(&mut self, new: &Task) {
        self.tasks_by_service.entry(new.service).or_default().insert(new.id);
        if let Some(node) = new.node {
            self.tasks_by_node.entry(node).or_default().insert(new.id);
        }
        if new.is_live() && new.node.is_none() {
            match new.state() {
                TaskState::New => self.new_tasks.insert(new.id),
                _ => self.pending_tasks.insert(new.id),
            };
        }
    }

    pub(super) fn remove(&mut self, old: &Task) {
        remove_from(&mut self.tasks_by_service, old.service, old.id);
        if let Some(node) = old.node {
            remove_from(&mut self.tasks_by_node, node, old.id);
        }
        self.new_tasks.remove(&old.id);
        self.pending_tasks.remove(&old.id);
    }
}

fn remove_from<K: Ord + Copy>(index: &mut OrdMap<K, OrdSet<TaskId>>, key: K, task: TaskId) {
    if let Some(ids) = index.get_mut(&key) {
        ids.remove(&task);
        if ids.is_empty() {
            index.remove(&key);
        }
    }
}
