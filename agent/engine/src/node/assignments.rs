//! The node's assignments, as a snapshot that is cheap to clone and to compare with earlier ones.

mod files;

use std::collections::{BTreeMap, BTreeSet};
use std::ops::RangeInclusive;
use std::sync::Arc;

use shoal_network::{OrdMap, OrdSet};
use shoal_proto::v1::assignment_change::Change;
use shoal_proto::v1::{
    Assignments, ClusterVolume, Container, Endpoint, IngressSettings, Network, Payload, Peer,
    PortSpec, ProxyCertificate, PublishMode, ServiceFrontend, Task, TaskStatus, VolumeStep,
    WalAssignment,
};

pub(super) use files::AssignmentFiles;

/// Number of consecutive ports that share an index entry, which keeps port ranges cheap.
const PORT_BLOCK_SIZE: u32 = 32;

/// Objects by ID.
type Objects<T> = OrdMap<String, Arc<T>>;

/// All state that the managers have sent to this node.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct Assigned {
    /// Cluster epoch, or `None` if no manager has reported it.
    pub(crate) epoch: Option<u64>,
    tasks: Objects<Task>,
    pub(crate) networks: Objects<Network>,
    pub(crate) frontends: Objects<ServiceFrontend>,
    /// Index of `frontends`: pairs of a block of ports and a service that publishes one of them.
    publishers: OrdSet<(u32, String)>,
    /// Service endpoints by task ID.
    pub(crate) endpoints: Objects<Endpoint>,
    /// Secrets and configs. Their data is dropped once it has been stored.
    payloads: Objects<Payload>,
    /// Standalone containers on any node.
    pub(crate) containers: Objects<Container>,
    /// All nodes by ID, including this node.
    pub(crate) peers: Arc<BTreeMap<String, Peer>>,
    /// Records of the volumes of which this node has a copy.
    pub(crate) volumes: Arc<BTreeMap<String, ClusterVolume>>,
    /// Running volume operations. They are not saved, so they are unknown after a restart.
    volume_steps: Option<Arc<[VolumeStep]>>,
    /// The continuous backups, which arrive with the volume operations.
    pub(crate) wal_assignments: Option<Arc<[WalAssignment]>>,
    /// Templates of the tasks that a mirror's failover would start here. They are not saved.
    pub(crate) standby_tasks: Arc<[Task]>,
    /// Templates of the tasks that an update has yet to start. They are not saved.
    pub(crate) upcoming_tasks: Arc<[Task]>,
    /// Settings of the HTTP ingress. Like its certificates and password files, they are not saved,
    /// so they are unknown after a restart.
    pub(crate) ingress: Option<IngressSettings>,
    pub(crate) certificates: Objects<ProxyCertificate>,
}

impl Assigned {
    /// Returns the local task with this ID.
    pub fn task(&self, id: &str) -> Option<&Task> {
        self.tasks.get(id).map(Arc::as_ref)
    }

    /// Iterates over the local tasks in the order of their IDs.
    pub(crate) fn tasks(&self) -> impl Iterator<Item = &Task> {
        self.tasks.values().map(Arc::as_ref)
    }

    /// Returns whether `task` uses a mirror, or is co-located with a task that does.
    pub(crate) fn is_tied_to_mirror(&self, task: &Task) -> bool {
        let uses_mirror = |task: &Task| {
            let mut records =
                task.volume_claims.iter().filter_map(|claim| self.volumes.get(&claim.volume_id));
            records.any(|record| record.mirror.is_some())
        };
        let joins = |joiner: &Task, other: &Task| {
            joiner.colocated_tasks.iter().any(|to| to.task_id == other.id)
        };
        let is_colocated = |other: &Task| joins(task, other) || joins(other, task);

        uses_mirror(task) || self.tasks().any(|other| uses_mirror(other) && is_colocated(other))
    }

    /// Returns the running volume operations by ID, if they are known.
    pub(crate) fn volume_steps(&self) -> Option<BTreeMap<String, VolumeStep>> {
        let with_id = |step: &VolumeStep| Some((step.operation.as_ref()?.id.clone(), step.clone()));
        Some(self.volume_steps.as_ref()?.iter().filter_map(with_id).collect())
    }

    /// Returns the ID and the epoch of each mirror, and the state of its volume.
    pub(crate) fn mirror_epochs(&self) -> Vec<(String, u64, i32)> {
        let epoch = |volume: &ClusterVolume| {
            volume.mirror.as_ref().map(|mirror| (mirror.id.clone(), mirror.epoch, volume.state))
        };
        self.volumes.values().filter_map(epoch).collect()
    }

    /// Returns the peers' advertised addresses, as `HOST:PORT`.
    pub(crate) fn peer_addresses(&self) -> impl Iterator<Item = &str> {
        self.peers.values().map(|peer| peer.address.as_str())
    }

    /// Returns whether containers must not reach cloud metadata services. Every peer carries the
    /// cluster's setting.
    pub(crate) fn blocks_cloud_metadata(&self) -> bool {
        self.peers.values().next().is_some_and(|peer| peer.block_cloud_metadata)
    }

    /// Returns the time before which a standalone container is exempt from that block, if any.
    pub(crate) fn metadata_blocked_at(&self) -> Option<std::time::SystemTime> {
        self.peers.values().next()?.metadata_blocked_at?.try_into().ok()
    }

    /// Returns whether the node `node_id` leaves ingress ports and the HTTP ingress to edge nodes.
    pub(crate) fn is_private(&self, node_id: &str) -> bool {
        self.peers.get(node_id).is_some_and(|peer| peer.private)
    }

    /// Returns the IDs of the nodes that are not edge nodes.
    pub(crate) fn private_nodes(&self) -> impl Iterator<Item = &String> {
        self.peers.iter().filter(|(_, peer)| peer.private).map(|(id, _)| id)
    }

    /// Returns whether a service's `port` applies to the node `node_id`.
    pub(crate) fn may_open(&self, node_id: &str, port: &PortSpec) -> bool {
        port.mode() == PublishMode::Host || !self.is_private(node_id)
    }

    /// Returns a service and its published port that overlaps `wanted` on the node `node_id`.
    pub(crate) fn publisher(
        &self,
        node_id: &str,
        wanted: &PortSpec,
    ) -> Option<(&ServiceFrontend, &PortSpec)> {
        let (first, last) = port_blocks(wanted).into_inner();
        let mut nearby = self.publishers.range((first, String::new())..(last + 1, String::new()));
        nearby.find_map(|(_, id)| {
            let service = self.frontends.get(id)?.as_ref();
            let port = numbered_ports(service)
                .find(|port| port.overlaps(wanted) && self.may_open(node_id, port))?;
            Some((service, port))
        })
    }

    /// Applies a message from the managers.
    pub(crate) fn update(&mut self, assignments: Assignments) {
        if assignments.full {
            *self = Self { epoch: assignments.epoch, ..Self::default() };
            // Saved assignments have no sequence number. They lack these, which stay unknown.
            let is_from_manager = assignments.sequence > 0;
            self.volume_steps = is_from_manager.then(Arc::default);
            self.wal_assignments = is_from_manager.then(Arc::default);
            self.ingress = is_from_manager.then(IngressSettings::default);
        }
        for change in assignments.changes.into_iter().filter_map(|change| change.change) {
            self.apply(change);
        }
    }

    /// Applies one change.
    pub(crate) fn apply(&mut self, change: Change) {
        match change {
            Change::Task(task) => _ = self.tasks.insert(task.id.clone(), task.into()),
            Change::Network(network) => {
                _ = self.networks.insert(network.id.clone(), network.into())
            }
            Change::Frontend(frontend) => {
                self.set_frontend(frontend.service_id.clone(), Some(frontend))
            }
            Change::Endpoint(endpoint) => {
                _ = self.endpoints.insert(endpoint.task_id.clone(), endpoint.into())
            }
            Change::Payload(payload) => {
                _ = self.payloads.insert(payload.id.clone(), payload.into())
            }
            Change::Container(container) => {
                _ = self.containers.insert(container.id.clone(), container.into())
            }
            Change::Peer(peer) => {
                _ = Arc::make_mut(&mut self.peers).insert(peer.node_id.clone(), peer)
            }
            Change::Volume(volume) => {
                _ = Arc::make_mut(&mut self.volumes).insert(volume.id.clone(), volume)
            }
            Change::VolumeSteps(all) => {
                self.volume_steps = Some(all.steps.into());
                self.wal_assignments = Some(all.wal.into());
            }
            Change::StandbyTasks(all) => self.standby_tasks = all.tasks.into(),
            Change::UpcomingTasks(all) => self.upcoming_tasks = all.tasks.into(),
            Change::IngressSettings(settings) => self.ingress = Some(settings),
            Change::Certificate(certificate) => {
                _ = self.certificates.insert(certificate.id.clone(), certificate.into())
            }
            Change::RemoveTask(id) => _ = self.tasks.remove(&id),
            Change::RemoveNetwork(id) => _ = self.networks.remove(&id),
            Change::RemoveFrontend(id) => self.set_frontend(id, None),
            Change::RemoveEndpoint(task) => _ = self.endpoints.remove(&task),
            Change::RemovePayload(id) => _ = self.payloads.remove(&id),
            Change::RemoveContainer(id) => _ = self.containers.remove(&id),
            Change::RemovePeer(id) => _ = Arc::make_mut(&mut self.peers).remove(&id),
            Change::RemoveVolume(id) => _ = Arc::make_mut(&mut self.volumes).remove(&id),
            Change::RemoveCertificate(id) => _ = self.certificates.remove(&id),
        }
    }

    /// Replaces or removes a service, and updates the index of published ports.
    fn set_frontend(&mut self, id: String, new: Option<ServiceFrontend>) {
        if let Some(old) = self.frontends.remove(&id) {
            for block in numbered_ports(&old).flat_map(port_blocks) {
                self.publishers.remove(&(block, id.clone()));
            }
        }
        if let Some(new) = new {
            for block in numbered_ports(&new).flat_map(port_blocks) {
                self.publishers.insert((block, id.clone()));
            }
            self.frontends.insert(id, new.into());
        }
    }

    /// Merges in the terminal statuses of local tasks, which the managers do not echo back. A
    /// finished task's address may already have been reassigned.
    pub(crate) fn merge_terminal_statuses(&mut self, status: impl Fn(&str) -> Option<TaskStatus>) {
        let is_terminal = |status: &TaskStatus| status.state().is_terminal();
        for (id, task) in &self.tasks.clone() {
            if !task.status.as_ref().is_some_and(is_terminal)
                && let Some(ended) = status(id).filter(is_terminal)
            {
                self.apply(Change::Task(Task { status: Some(ended), ..Task::clone(task) }));
            }
        }
    }

    /// Passes each payload that still has data to `store`, and drops the data if it returns `true`.
    pub(crate) fn drain_payloads(&mut self, mut store: impl FnMut(&Payload) -> bool) {
        for (id, payload) in &self.payloads.clone() {
            if **payload != stub(id) && store(payload) {
                self.apply(Change::Payload(stub(id)));
            }
        }
    }

    /// Returns the IDs of the secrets and configs that this node's tasks need.
    pub(crate) fn payloads(&self) -> BTreeSet<&str> {
        self.payloads.keys().map(String::as_str).collect()
    }
}

fn numbered_ports(service: &ServiceFrontend) -> impl Iterator<Item = &PortSpec> {
    service.ports.iter().filter(|port| port.published_port != 0)
}

fn port_blocks(port: &PortSpec) -> RangeInclusive<u32> {
    let (first, last) = port.published_ports().into_inner();
    first / PORT_BLOCK_SIZE..=last / PORT_BLOCK_SIZE
}

/// Returns a placeholder with only the payload's ID, which differs even from an empty payload.
fn stub(id: &str) -> Payload {
    Payload { id: id.to_owned(), ..Payload::default() }
}

#[cfg(test)]
mod tests;
