//! A model agent that applies assignment messages, and a reference implementation that computes its
//! expected state from the store without the catalog.

use std::collections::{BTreeMap, BTreeSet};

use shoal_proto::v1::assignment_change::Change;
use shoal_proto::v1::{self, NodeState, PayloadKind, TaskState};
use shoal_proto::{NetworkId, NodeId};

use crate::dispatch::catalog::discovery::{self, frontend};
use crate::store::{Service, Store, Task};

/// The assignments known to an agent, excluding task statuses.
#[derive(Debug, Default, PartialEq)]
pub(crate) struct Agent {
    pub(crate) tasks: BTreeMap<String, v1::Task>,
    pub(crate) networks: BTreeMap<String, v1::Network>,
    pub(crate) services: BTreeMap<String, v1::ServiceFrontend>,
    pub(crate) endpoints: BTreeMap<String, v1::Endpoint>,
    pub(crate) payloads: BTreeMap<String, v1::Payload>,
    pub(crate) peers: BTreeMap<String, v1::Peer>,
    pub(crate) containers: BTreeMap<String, v1::Container>,
    pub(crate) volumes: BTreeMap<String, v1::ClusterVolume>,
}

impl Agent {
    /// Applies a message, asserting that every removed entry existed.
    pub(crate) fn apply(&mut self, message: v1::Assignments) {
        if message.full {
            *self = Self::default();
        }
        let changes = message.decode_shared().unwrap().changes;
        for change in changes {
            match change.change.expect("no change is empty") {
                Change::Task(mut task) => {
                    task.status = None;
                    task.dependencies.clear();
                    task.port_gate = None;
                    task.departure = None;
                    self.tasks.insert(task.id.clone(), task);
                }
                Change::Network(network) => drop(self.networks.insert(network.id.clone(), network)),
                Change::Frontend(frontend) => {
                    drop(self.services.insert(frontend.service_id.clone(), frontend))
                }
                Change::Endpoint(endpoint) => {
                    drop(self.endpoints.insert(endpoint.task_id.clone(), endpoint))
                }
                Change::Payload(payload) => drop(self.payloads.insert(payload.id.clone(), payload)),
                Change::Peer(peer) => drop(self.peers.insert(peer.node_id.clone(), peer)),
                Change::Container(container) => {
                    drop(self.containers.insert(container.id.clone(), container))
                }
                Change::Volume(volume) => drop(self.volumes.insert(volume.id.clone(), volume)),
                Change::VolumeSteps(_)
                | Change::StandbyTasks(_)
                | Change::UpcomingTasks(_)
                | Change::IngressSettings(_)
                | Change::Certificate(_)
                | Change::RemoveCertificate(_) => {}
                Change::RemoveVolume(id) => assert!(self.volumes.remove(&id).is_some()),
                Change::RemoveTask(id) => assert!(self.tasks.remove(&id).is_some()),
                Change::RemoveNetwork(id) => assert!(self.networks.remove(&id).is_some()),
                Change::RemoveFrontend(id) => assert!(self.services.remove(&id).is_some()),
                Change::RemoveEndpoint(id) => assert!(self.endpoints.remove(&id).is_some()),
                Change::RemovePayload(id) => assert!(self.payloads.remove(&id).is_some()),
                Change::RemovePeer(id) => assert!(self.peers.remove(&id).is_some()),
                Change::RemoveContainer(id) => assert!(self.containers.remove(&id).is_some()),
            }
        }
    }

    /// Computes the state that the agent of `node` should have.
    pub(crate) fn expected(store: &Store, node: NodeId) -> Self {
        let tasks = || store.node_tasks(node);
        let live = || tasks().filter(|task| task.holds_resources());
        let own = store.containers().filter(|container| container.node == node);
        let held = live().flat_map(|task| &task.networks);
        let held = held.chain(own.flat_map(|container| &container.networks));
        let here: BTreeSet<NetworkId> = held.map(|held| held.network).collect();
        let is_edge = !crate::rules::edge::is_limited(store)
            || crate::rules::edge::nodes(store).any(|edge| edge.id == node);
        let is_published = |service: &Service| is_edge && store.is_published(service);
        let networks_of = |service: &Service| networks_of(store, service);
        let published = store.services().filter(|service| is_published(service));
        // The node forwards into the networks of published services.
        let networks: BTreeSet<NetworkId> = here
            .iter()
            .copied()
            .chain(published.flat_map(|service| networks_of(service)))
            .collect();
        let can_reach = |service: &&std::sync::Arc<Service>| {
            is_published(service)
                || networks_of(service).iter().any(|network| here.contains(network))
        };
        let services: Vec<_> = store.services().filter(can_reach).collect();
        let used =
            live().flat_map(|task| &task.spec.container).flat_map(|container| &container.payloads);
        let used = used.filter_map(|used| used.payload_id.parse().ok());
        let wanted = live().filter(|task| task.desired <= v1::TaskState::Running);
        let logins = wanted.filter_map(|task| store.service(task.service)?.registry_auth);
        let payloads = used.chain(logins).filter_map(|id| store.payload(id));
        let logins = store.payloads().filter(|payload| payload.kind() == PayloadKind::Login);
        let payloads = payloads.chain(logins);
        let peers = store.nodes().filter(|other| !other.status.address.is_empty());
        let containers = store.containers().filter(|container| {
            container.networks.iter().any(|held| networks.contains(&held.network))
        });
        Self {
            tasks: tasks()
                .map(|task| v1::Task { status: None, ..(&**task).into() })
                .map(|task| (task.id.clone(), task))
                .collect(),
            networks: networks
                .iter()
                .filter_map(|id| store.network(*id))
                .map(|network| (network.id.to_string(), (&**network).into()))
                .collect(),
            endpoints: services
                .iter()
                .flat_map(|service| endpoints(store, service))
                .map(|endpoint| (endpoint.task_id.clone(), endpoint))
                .collect(),
            services: services
                .iter()
                .map(|service| (service.id.to_string(), frontend(store, service)))
                .collect(),
            payloads: payloads
                .map(|payload| (payload.id.to_string(), (&**payload).into()))
                .collect(),
            peers: peers
                .map(|node| v1::Peer {
                    node_id: node.id.to_string(),
                    address: node.status.address.clone(),
                    host_addresses: node.status.host_addresses.clone(),
                    heartbeat_expired: node.status.state() == NodeState::Down,
                    encryption: crate::rules::encryption::peer(store, node),
                    private: !crate::rules::edge::includes(store, node),
                    isolated: store.is_isolated(),
                    serves_dashboard: crate::ingress::dashboard::is_served_by(store, node),
                    block_cloud_metadata: crate::rules::settings::Settings::from_store(store)
                        .block_cloud_metadata,
                    metadata_blocked_at: crate::rules::cloud_metadata::blocked_at(store),
                    host_ports: crate::rules::host_firewall::host_ports_for(store, node),
                    overlay_address: v1::Node::from(&**node).overlay_address,
                })
                .map(|peer| (peer.node_id.clone(), peer))
                .collect(),
            volumes: store
                .node_volumes(node)
                .map(|volume| (volume.id.to_string(), (&**volume).into()))
                .collect(),
            containers: containers
                .map(|container| (container.id.to_string(), (&**container).into()))
                .collect(),
        }
    }

    /// Counts the endpoints that accept connections.
    pub(crate) fn serving_count(&self) -> usize {
        self.endpoints
            .values()
            .filter(|endpoint| {
                matches!(endpoint.state(), v1::EndpointState::Ready | v1::EndpointState::Lost)
            })
            .count()
    }
}

fn networks_of(store: &Store, service: &Service) -> Vec<NetworkId> {
    let attached = service.spec.task.iter().flat_map(|spec| &spec.networks);
    let tasks = store.service_tasks(service.id).filter(|_| store.is_published(service));
    let tasks = tasks.filter(|task| task.node.is_some() && task.holds_resources());
    let held = tasks.flat_map(|task| &task.networks).map(|held| held.network);
    attached.filter_map(|attached| attached.network_id.parse().ok()).chain(held).collect()
}

fn endpoints(store: &Store, service: &Service) -> Vec<v1::Endpoint> {
    let runs = |task: &Task| task.is_healthy();
    let is_serving =
        |task: &Task| runs(task) && task.desired <= TaskState::Running && !store.is_lost(task);
    let none_serving = !store.service_tasks(service.id).any(|task| is_serving(task));
    let placed = store.service_tasks(service.id).filter(|task| task.node.is_some());
    let placed = placed.filter(|task| task.holds_resources());
    let endpoint = |task: &std::sync::Arc<Task>| {
        let may_be_serving =
            runs(task) && task.desired <= TaskState::Shutdown && store.is_lost(task);
        discovery::endpoint(store, task, is_serving(task) || (none_serving && may_be_serving))
    };
    placed.map(endpoint).collect()
}
