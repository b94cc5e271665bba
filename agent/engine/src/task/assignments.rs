//! The node's assignments; [`desired_network`] derives their network state.

mod desired_network;
mod encryption;
mod http_ingress;
mod stable_address;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use shoal_proto::v1::assignment_change::Change;
use shoal_proto::v1::{
    AssignmentChange, Assignments, ClusterVolume, Container, Endpoint, IngressSettings, Network,
    Payload, Peer, ProxyCertificate, ServiceFrontend, Task, TaskStatus, VolumeStep,
};

pub(crate) use desired_network::mtu;
pub(super) use desired_network::{configured_mtu, network, port_holder};

use crate::node::ClusterView;

/// All state that the managers have sent to this node.
#[derive(Debug, Clone, Default)]
pub(crate) struct Assigned {
    /// Cluster epoch, or `None` if no manager has reported it.
    epoch: Option<u64>,
    tasks: BTreeMap<String, Task>,
    networks: BTreeMap<String, Network>,
    frontends: BTreeMap<String, ServiceFrontend>,
    /// Service endpoints by task ID.
    endpoints: BTreeMap<String, Endpoint>,
    /// Secrets and configs. Their data is dropped once it has been stored.
    payloads: BTreeMap<String, Payload>,
    /// Standalone containers on any node.
    containers: BTreeMap<String, Container>,
    /// All nodes by ID, including this node.
    peers: BTreeMap<String, Peer>,
    /// Records of the volumes of which this node has a copy.
    volumes: BTreeMap<String, ClusterVolume>,
    /// Running volume operations. They are not saved, so they are unknown after a restart.
    volume_steps: Option<Vec<VolumeStep>>,
    /// Settings of the HTTP ingress. Like its certificates and password files, they are not saved,
    /// so they are unknown after a restart.
    ingress: Option<IngressSettings>,
    certificates: BTreeMap<String, Arc<ProxyCertificate>>,
}

impl Assigned {
    pub(crate) fn epoch(&self) -> Option<u64> {
        self.epoch
    }

    pub(crate) fn tasks(&self) -> &BTreeMap<String, Task> {
        &self.tasks
    }

    pub(crate) fn volumes(&self) -> &BTreeMap<String, ClusterVolume> {
        &self.volumes
    }

    /// Returns the running volume operations by ID, if they are known.
    pub(crate) fn volume_steps(&self) -> Option<BTreeMap<String, VolumeStep>> {
        let with_id = |step: &VolumeStep| Some((step.operation.as_ref()?.id.clone(), step.clone()));
        Some(self.volume_steps.as_ref()?.iter().filter_map(with_id).collect())
    }

    pub(crate) fn networks(&self) -> &BTreeMap<String, Network> {
        &self.networks
    }

    /// Returns the peers' advertised addresses, as `HOST:PORT`.
    pub(crate) fn peer_addresses(&self) -> impl Iterator<Item = &str> {
        self.peers.values().map(|peer| peer.address.as_str())
    }

    pub(crate) fn peers(&self) -> &BTreeMap<String, Peer> {
        &self.peers
    }

    /// Returns whether containers must not reach cloud metadata services. Every peer carries the
    /// cluster's setting.
    pub(crate) fn blocks_cloud_metadata(&self) -> bool {
        self.peers.values().next().is_some_and(|peer| peer.block_cloud_metadata)
    }

    pub(crate) fn update(&mut self, assignments: Assignments) {
        if assignments.full {
            *self = Self { epoch: assignments.epoch, ..Self::default() };
            // Only saved assignments have no sequence number.
            self.volume_steps = (assignments.sequence > 0).then(Vec::new);
            self.ingress = (assignments.sequence > 0).then(IngressSettings::default);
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
                Change::Volume(volume) => drop(self.volumes.insert(volume.id.clone(), volume)),
                Change::VolumeSteps(all) => self.volume_steps = Some(all.steps),
                Change::IngressSettings(settings) => self.ingress = Some(settings),
                Change::Certificate(one) => {
                    drop(self.certificates.insert(one.id.clone(), one.into()))
                }
                Change::RemoveCertificate(id) => drop(self.certificates.remove(&id)),
                Change::RemoveVolume(id) => drop(self.volumes.remove(&id)),
                Change::RemovePeer(id) => drop(self.peers.remove(&id)),
                Change::RemovePayload(id) => drop(self.payloads.remove(&id)),
                Change::RemoveTask(id) => drop(self.tasks.remove(&id)),
                Change::RemoveNetwork(id) => drop(self.networks.remove(&id)),
                Change::RemoveFrontend(id) => drop(self.frontends.remove(&id)),
                Change::RemoveEndpoint(task) => drop(self.endpoints.remove(&task)),
            }
        }
    }

    /// Merges in the terminal statuses of local tasks, which the managers do not echo back. A
    /// finished task's address may already have been reassigned.
    pub(crate) fn merge_terminal_statuses(&mut self, status: impl Fn(&str) -> Option<TaskStatus>) {
        let is_terminal = |status: &TaskStatus| status.state().is_terminal();
        for (id, task) in &mut self.tasks {
            if !task.status.as_ref().is_some_and(is_terminal)
                && let Some(ended) = status(id).filter(is_terminal)
            {
                task.status = Some(ended);
            }
        }
    }

    /// Returns the cluster state for this node's standalone containers.
    pub(crate) fn view(&self, own: &str) -> ClusterView {
        let own = self.containers.values().filter(|container| container.node_id == own);
        ClusterView {
            networks: self
                .networks
                .iter()
                .filter_map(|(id, known)| Some((id.clone(), network(known)?)))
                .collect(),
            network_objects: self.networks.values().cloned().collect(),
            mtus: self
                .networks
                .iter()
                .filter_map(|(id, known)| Some((id.clone(), configured_mtu(known)?)))
                .collect(),
            containers: own.map(|container| (container.id.clone(), container.clone())).collect(),
        }
    }

    /// Passes each payload that still has data to `keep`, and drops the data if it returns `true`.
    pub(crate) fn drain_payloads(&mut self, mut keep: impl FnMut(&Payload) -> bool) {
        for payload in self.payloads.values_mut().filter(|payload| **payload != stub(payload)) {
            if keep(payload) {
                *payload = stub(payload);
            }
        }
    }

    /// Returns the IDs of the secrets and configs that this node's tasks need.
    pub(crate) fn payloads(&self) -> BTreeSet<&str> {
        self.payloads.keys().map(String::as_str).collect()
    }

    /// Encodes the state as a full assignment without payload data, so that it is safe to write to
    /// disk.
    pub(crate) fn to_message(&self) -> Assignments {
        let networks = self.networks.values().cloned().map(Change::Network);
        let frontends = self.frontends.values().map(|service| {
            Change::Frontend(ServiceFrontend { password_files: BTreeMap::new(), ..service.clone() })
        });
        let endpoints = self.endpoints.values().cloned().map(Change::Endpoint);
        let tasks = self.tasks.values().cloned().map(Change::Task);
        let payloads = self.payloads.values().map(stub).map(Change::Payload);
        let peers = self.peers.values().cloned().map(Change::Peer);
        let containers = self.containers.values().cloned().map(Change::Container);
        let changes = peers.chain(networks).chain(frontends).chain(endpoints).chain(containers);
        let volumes = self.volumes.values().cloned().map(Change::Volume);
        let changes = changes.chain(volumes).chain(payloads).chain(tasks);
        let changes = changes.map(|change| AssignmentChange { change: Some(change) }).collect();
        Assignments { full: true, changes, epoch: self.epoch, ..Assignments::default() }
    }
}

/// Returns a placeholder with only the payload's ID, which differs even from an empty payload.
fn stub(payload: &Payload) -> Payload {
    Payload { id: payload.id.clone(), ..Payload::default() }
}

#[cfg(test)]
mod tests;
