//! Indexes of the objects that the control loops look for after each commit.
//! Derived entirely from those objects.

use std::sync::Arc;

use imbl::{OrdMap, OrdSet};
use shoal_proto::v1::{NodeState, TaskState};
use shoal_proto::{NetworkId, NodeId, ServiceId, TaskId};

use super::auth_services::AuthIndex;
use super::{Network, Node, Object, Store, Task};

#[derive(Debug, Clone, Default)]
pub(super) struct Indexes {
    pub(super) tasks_by_service: OrdMap<ServiceId, OrdSet<TaskId>>,
    pub(super) tasks_by_node: OrdMap<NodeId, OrdSet<TaskId>>,
    pub(super) new_tasks: OrdSet<TaskId>,
    pub(super) pending_tasks: OrdSet<TaskId>,
    tasks_with_assigned_ports: OrdSet<TaskId>,
    pub(super) auth_users: AuthIndex,
    down_nodes: OrdSet<NodeId>,
    nodes_with_port_conflicts: OrdSet<NodeId>,
    unallocated_networks: OrdSet<NetworkId>,
}

impl Store {
    /// Returns the tasks whose status lists host ports that their node has assigned.
    pub(crate) fn tasks_with_assigned_ports(&self) -> impl Iterator<Item = &Arc<Task>> {
        self.resolve(Some(&self.indexes.tasks_with_assigned_ports))
    }

    /// Returns the IDs of the nodes that are down.
    pub fn down_nodes(&self) -> impl Iterator<Item = NodeId> {
        self.indexes.down_nodes.iter().copied()
    }

    /// Returns the nodes that cannot open a published port.
    pub(crate) fn nodes_with_port_conflicts(&self) -> impl Iterator<Item = &Arc<Node>> {
        self.indexes.nodes_with_port_conflicts.iter().filter_map(|id| self.node(*id))
    }

    /// Returns the networks that have no subnet yet.
    pub(crate) fn unallocated_networks(&self) -> impl Iterator<Item = &Arc<Network>> {
        self.indexes.unallocated_networks.iter().filter_map(|id| self.network(*id))
    }
}

impl Indexes {
    /// Adds an object. Its previous version must have been removed.
    pub(super) fn insert(&mut self, new: &Object) {
        match new {
            Object::Task(task) => self.insert_task(task),
            Object::Service(service) => self.auth_users.insert(service),
            Object::Node(node) => {
                if node.status.state() == NodeState::Down {
                    self.down_nodes.insert(node.id);
                }
                if !node.status.port_conflicts.is_empty() {
                    self.nodes_with_port_conflicts.insert(node.id);
                }
            }
            Object::Network(network) if network.subnet.is_none() => {
                self.unallocated_networks.insert(network.id);
            }
            _ => {}
        }
    }

    pub(super) fn remove(&mut self, old: &Object) {
        match old {
            Object::Task(task) => self.remove_task(task),
            Object::Service(service) => self.auth_users.remove(service),
            Object::Node(node) => {
                self.down_nodes.remove(&node.id);
                self.nodes_with_port_conflicts.remove(&node.id);
            }
            Object::Network(network) => {
                self.unallocated_networks.remove(&network.id);
            }
            _ => {}
        }
    }

    fn insert_task(&mut self, new: &Task) {
        if !new.status.ports.is_empty() {
            self.tasks_with_assigned_ports.insert(new.id);
        }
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

    fn remove_task(&mut self, old: &Task) {
        self.tasks_with_assigned_ports.remove(&old.id);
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
