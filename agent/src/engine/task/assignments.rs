//! The node's assignments; [`desired_network`] has the network that they ask for.

mod desired_network;

use std::collections::{BTreeMap, BTreeSet};

use shoal_proto::v1::assignment_change::Change;
use shoal_proto::v1::{
    AssignmentChange, Assignments, Container, Endpoint, Network, Payload, Peer, ServiceFrontend,
    Task, TaskStatus,
};

pub(crate) use desired_network::mtu;
pub(super) use desired_network::{asked_mtu, hostname, network};

use crate::engine::node::ClusterView;

/// Everything that the managers have told this node.
#[derive(Debug, Clone, Default)]
pub(crate) struct Assigned {
    /// The cluster's; none where no manager has told this.
    epoch: Option<u64>,
    tasks: BTreeMap<String, Task>,
    networks: BTreeMap<String, Network>,
    frontends: BTreeMap<String, ServiceFrontend>,
    /// All that is known of the services' tasks, by the task.
    endpoints: BTreeMap<String, Endpoint>,
    /// Secrets and configs, without their data once those were taken.
    payloads: BTreeMap<String, Payload>,
    /// Single containers, of this node and of others.
    containers: BTreeMap<String, Container>,
    /// Where the other nodes are.
    peers: BTreeMap<String, Peer>,
}

impl Assigned {
    pub(crate) fn epoch(&self) -> Option<u64> {
        self.epoch
    }

    pub(crate) fn tasks(&self) -> &BTreeMap<String, Task> {
        &self.tasks
    }

    pub(crate) fn networks(&self) -> &BTreeMap<String, Network> {
        &self.networks
    }

    /// Where the other nodes say that they are, each as `HOST:PORT`.
    pub(crate) fn peer_addresses(&self) -> impl Iterator<Item = &str> {
        self.peers.values().map(|peer| peer.address.as_str())
    }

    pub(crate) fn take(&mut self, assignments: Assignments) {
        if assignments.full {
            *self = Self { epoch: assignments.epoch, ..Self::default() };
        }
        for change in assignments.changes.into_iter().filter_map(|change| change.change) {
            match change {
                Change::Task(task) => drop(self.tasks.insert(task.id.clone(), task)),
                Change::Network(network) => {
                    drop(self.networks.insert(network.id.clone(), network));
                }
                Change::Frontend(service) => {
                    drop(self.frontends.insert(service.service_id.clone(), service));
                }
                Change::Endpoint(endpoint) => {
                    drop(self.endpoints.insert(endpoint.task_id.clone(), endpoint));
                }
                Change::Payload(payload) => {
                    drop(self.payloads.insert(payload.id.clone(), payload));
                }
                Change::Container(container) => {
                    drop(self.containers.insert(container.id.clone(), container));
                }
                Change::RemoveContainer(id) => drop(self.containers.remove(&id)),
                Change::Peer(peer) => drop(self.peers.insert(peer.node_id.clone(), peer)),
                Change::RemovePeer(id) => drop(self.peers.remove(&id)),
                Change::RemovePayload(id) => drop(self.payloads.remove(&id)),
                Change::RemoveTask(id) => drop(self.tasks.remove(&id)),
                Change::RemoveNetwork(id) => drop(self.networks.remove(&id)),
                Change::RemoveFrontend(id) => drop(self.frontends.remove(&id)),
                Change::RemoveEndpoint(task) => drop(self.endpoints.remove(&task)),
            }
        }
    }

    /// Takes in how tasks have ended: the managers send no echo of what the node itself has told them. One that is over
    /// has no address any more, which may be another's by now.
    pub(crate) fn note_ends(&mut self, status: impl Fn(&str) -> Option<TaskStatus>) {
        let is_over = |status: &TaskStatus| status.state().is_terminal();
        for (id, task) in &mut self.tasks {
            if !task.status.as_ref().is_some_and(is_over)
                && let Some(ended) = status(id).filter(is_over)
            {
                task.status = Some(ended);
            }
        }
    }

    /// What the single containers of this node are to go by.
    pub(crate) fn view(&self, own: &str) -> ClusterView {
        let own = self.containers.values().filter(|container| container.node_id == own);
        ClusterView {
            networks: self
                .networks
                .iter()
                .filter_map(|(id, known)| Some((id.clone(), network(known)?)))
                .collect(),
            mtus: self
                .networks
                .iter()
                .filter_map(|(id, known)| Some((id.clone(), asked_mtu(known)?)))
                .collect(),
            containers: own.map(|container| (container.id.clone(), container.clone())).collect(),
        }
    }

    /// Gives the secrets and configs that have come with their data to `keep`; the data of those
    /// that are kept there are not kept here.
    pub(crate) fn hand_over(&mut self, mut keep: impl FnMut(&Payload) -> bool) {
        for payload in self.payloads.values_mut().filter(|payload| !payload.data.is_empty()) {
            if keep(payload) {
                payload.data = Vec::new();
            }
        }
    }

    /// Ids of the secrets and configs that this node's tasks need.
    pub(crate) fn payloads(&self) -> BTreeSet<&str> {
        self.payloads.keys().map(String::as_str).collect()
    }

    /// As one full message, without the data of secrets and configs: it may go to disk.
    pub(crate) fn to_message(&self) -> Assignments {
        let networks = self.networks.values().cloned().map(Change::Network);
        let frontends = self.frontends.values().cloned().map(Change::Frontend);
        let endpoints = self.endpoints.values().cloned().map(Change::Endpoint);
        let tasks = self.tasks.values().cloned().map(Change::Task);
        let without = |payload: &Payload| Payload { data: Vec::new(), ..payload.clone() };
        let payloads = self.payloads.values().map(without).map(Change::Payload);
        let peers = self.peers.values().cloned().map(Change::Peer);
        let containers = self.containers.values().cloned().map(Change::Container);
        let changes = peers.chain(networks).chain(frontends).chain(endpoints).chain(containers);
        let changes = changes.chain(payloads).chain(tasks);
        let changes = changes.map(|change| AssignmentChange { change: Some(change) }).collect();
        Assignments { full: true, changes, epoch: self.epoch, ..Assignments::default() }
    }
}

#[cfg(test)]
mod tests;
