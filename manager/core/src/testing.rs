//! Shared test fixtures: a store with immediate commits, a manual clock, sequential IDs and
//! builders for minimal objects.

mod agent;
mod property;

use std::net::IpAddr;
use std::sync::Arc;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use shoal_proto::api::time::{proto_duration, timestamp};
use shoal_proto::v1::{
    ContainerSpec, JobStatus, NetworkAttachmentSpec, NetworkSpec, NodeDescription, NodeSpec,
    NodeState, NodeStatus, PortSpec, PublishMode, ReplicatedMode, Resources, ServiceMode,
    ServiceSpec, StackNetwork, StackService, StackSpec, TaskSpec, TaskState, TaskStatus,
    UpdateConfig, UpdateStatus, service_mode,
};
use shoal_proto::{ContainerId, NetworkId, NodeId, ServiceId, StackId, TaskId};

pub(crate) use agent::Agent;
pub(crate) use property::for_any;

use crate::clock_random::Context;
use crate::store::{
    Attachment, Change, Changes, Conflict, Container, Event, Key, Meta, Network, Node, Object,
    Observation, Service, Slot, Stack, Store, Task,
};

/// One gibibyte.
pub(crate) const GIB: i64 = 1 << 30;

/// A store with a test clock and ID generator.
#[derive(Clone)]
pub(crate) struct Cluster {
    pub(crate) store: Store,
    pub(crate) now: SystemTime,
    last_id: u128,
}

impl Default for Cluster {
    fn default() -> Self {
        let now = UNIX_EPOCH + Duration::from_secs(1_700_000_000);
        // Start above all IDs that tests assign manually.
        Self { store: Store::default(), now, last_id: 1 << 64 }
    }
}

impl Cluster {
    /// Calls `run` with the current store and a context.
    pub(crate) fn with<R>(&mut self, run: impl FnOnce(&Store, &mut Context<'_>) -> R) -> R {
        let last_id = &mut self.last_id;
        let mut random = move || {
            *last_id += 1;
            *last_id
        };
        run(&self.store, &mut Context { now: self.now, random: &mut random })
    }

    /// Calls `run` and returns its changes without committing them.
    pub(crate) fn propose<R>(
        &mut self,
        run: impl FnOnce(&Store, &mut Context<'_>, &mut Changes) -> R,
    ) -> (R, Vec<Change>) {
        let mut changes = Changes::default();
        let result = self.with(|store, context| run(store, context, &mut changes));
        (result, changes.into_vec())
    }

    /// Calls `run` and commits its changes.
    pub(crate) fn commit<R>(
        &mut self,
        run: impl FnOnce(&Store, &mut Context<'_>, &mut Changes) -> R,
    ) -> R {
        let (result, changes) = self.propose(run);
        self.apply(changes);
        result
    }

    /// Commits changes, panicking on a conflict.
    pub(crate) fn apply(&mut self, changes: Vec<Change>) -> Vec<Event> {
        let index = self.store.version() + 1;
        self.store.apply(index, changes).expect("the changes do not conflict")
    }

    /// Creates or replaces an object, first creating any missing objects that it references.
    pub(crate) fn put(&mut self, object: impl Into<Object>) -> Vec<Event> {
        let object = object.into();
        let expected = self.version_of(object.key());
        loop {
            let index = self.store.version() + 1;
            let mut changes = vec![Change::Put { expected, object: object.clone() }];
            // A put does not update a node's observed state.
            if let Object::Node(node) = &object {
                let description = Box::new(node.description.clone());
                let seen = [
                    Observation::Description(description),
                    Observation::Status(Box::new(node.status.clone())),
                ];
                changes.extend(seen.map(|seen| Change::Observe { node: node.id, seen }));
            }
            match self.store.apply(index, changes) {
                Ok(events) => return events,
                Err(Conflict::Missing { key, .. }) => drop(self.put(minimal_object(key))),
                Err(conflict) => panic!("cannot store the object: {conflict}"),
            }
        }
    }

    /// Deletes an object after deleting the objects that reference it.
    pub(crate) fn delete(&mut self, key: Key) -> Vec<Event> {
        let expected = self.version_of(key);
        loop {
            let index = self.store.version() + 1;
            match self.store.apply(index, vec![Change::Delete { expected, key }]) {
                Ok(events) => return events,
                Err(Conflict::InUse { by, .. }) => drop(self.delete(by)),
                Err(conflict) => panic!("cannot delete {key}: {conflict}"),
            }
        }
    }

    /// Returns the object's version, or 0 if it does not exist.
    pub(crate) fn version_of(&self, key: Key) -> u64 {
        self.store.object(key).map_or(0, |object| object.meta().version)
    }

    /// Simulates an agent reporting that the task has just entered `state`.
    pub(crate) fn report(&mut self, task: TaskId, state: TaskState) -> Vec<Event> {
        let since = Some(timestamp(self.now));
        let mut status = TaskStatus { state: state.into(), since, ..TaskStatus::default() };
        if let Some(before) = self.store.task(task).map(|task| &task.status) {
            (status.container_id, status.lineage) = (before.container_id.clone(), before.lineage);
            status.anonymous_volumes.clone_from(&before.anonymous_volumes);
        }
        if state == TaskState::Running {
            status.set_health(shoal_proto::v1::Health::Healthy);
        }
        self.apply(vec![Change::Report { task, status }])
    }

    /// Simulates all agents bringing their tasks to the desired state.
    pub(crate) fn run_agents(&mut self) -> Vec<Event> {
        let behind: Vec<Arc<Task>> = self
            .store
            .tasks()
            .filter(|task| task.node.is_some() && !task.state().is_terminal())
            .filter(|task| task.state() < task.desired)
            .cloned()
            .collect();
        let mut events = Vec::new();
        for task in behind {
            events.extend(self.report(task.id, task.desired.min(TaskState::Shutdown)));
        }
        events
    }

    /// Returns the task with the given numeric ID.
    pub(crate) fn task(&self, number: u128) -> &Task {
        self.store.task(TaskId::from_bits(number)).expect("the task exists")
    }
}

/// Builds a minimal object for `key`.
fn minimal_object(key: Key) -> Object {
    match key {
        Key::Node(id) => node(id.bits()).into(),
        Key::Stack(id) => stack(id.bits(), &format!("stack-{}", id.bits())).into(),
        Key::Network(id) => network(id.bits(), &format!("network-{}", id.bits()), "").into(),
        Key::Service(id) => service(id.bits(), &format!("service-{}", id.bits()), 0).into(),
        _ => panic!("{key} must be created first"),
    }
}

/// A seeded linear congruential generator for deterministic tests.
pub(crate) struct Lcg(pub(crate) u64);

impl Lcg {
    /// Returns a number in `0..bound`.
    pub(crate) fn below(&mut self, bound: u64) -> u64 {
        self.0 = self.0.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963);
        (self.0 >> 33) % bound
    }
}

pub(crate) fn ip(text: &str) -> IpAddr {
    text.parse().unwrap()
}

/// Builds a ready node with four CPUs and 4 GiB of memory.
pub(crate) fn node(number: u128) -> Node {
    let resources = Resources { nano_cpus: 4_000_000_000, memory_bytes: 4 * GIB, pids: 0 };
    Node {
        id: NodeId::from_bits(number),
        meta: Meta::default(),
        spec: NodeSpec { name: format!("node-{number}"), ..NodeSpec::default() },
        description: NodeDescription { resources: Some(resources), ..NodeDescription::default() },
        status: NodeStatus { state: NodeState::Ready.into(), ..NodeStatus::default() },
        raft_id: None,
        overlay_address: None,
    }
}

/// Returns `node` with a full disk, of which `users` have the most.
pub(crate) fn with_full_disk(mut node: Node, users: Vec<shoal_proto::v1::DiskUser>) -> Node {
    use shoal_proto::v1::{DiskReport, NodeCondition};
    node.status.unschedulable_reason = Some(NodeCondition::DiskFull.with_message("0B free"));
    node.status.warnings.get_or_insert_default().disk_report =
        Some(DiskReport { users, lacks_inodes: false });
    node
}

/// Builds a user of `mebibytes` of disk space, which `tasks` own or mount at `/data`.
pub(crate) fn disk_user(
    kind: shoal_proto::v1::DiskUserKind,
    name: &str,
    mebibytes: u64,
    tasks: &[&Task],
) -> shoal_proto::v1::DiskUser {
    let holders = tasks.iter().map(|task| shoal_proto::v1::DiskHolder {
        name: format!("{}.{}", task.service_name, task.slot),
        task_id: task.id.to_string(),
        running: task.state() == TaskState::Running,
        mount_path: "/data".to_owned(),
    });
    shoal_proto::v1::DiskUser {
        kind: kind.into(),
        name: name.to_owned(),
        bytes: mebibytes << 20,
        holders: holders.collect(),
        ..Default::default()
    }
}

/// Builds an unallocated network. An empty `subnet` requests automatic allocation.
pub(crate) fn network(number: u128, name: &str, subnet: &str) -> Network {
    let spec =
        NetworkSpec { name: name.to_owned(), subnet: subnet.to_owned(), ..NetworkSpec::default() };
    Network::new(NetworkId::from_bits(number), spec, None)
}

/// Enables IPv6 on a network. An empty `subnet6` requests automatic allocation.
pub(crate) fn dual_stack(mut network: Network, subnet6: &str) -> Network {
    let spec = Arc::make_mut(&mut network.spec);
    spec.enable_ipv6 = true;
    subnet6.clone_into(&mut spec.subnet6);
    network
}

pub(crate) fn attached(network: &Network) -> NetworkAttachmentSpec {
    NetworkAttachmentSpec { network_id: network.id.to_string(), ..NetworkAttachmentSpec::default() }
}

pub(crate) fn service_spec(name: &str, replicas: u64) -> ServiceSpec {
    let container = ContainerSpec { image: "app:1".to_owned(), ..ContainerSpec::default() };
    let mode = service_mode::Mode::Replicated(ReplicatedMode { replicas });
    ServiceSpec {
        name: name.to_owned(),
        task: Some(TaskSpec { container: Some(container), ..TaskSpec::default() }),
        mode: Some(ServiceMode { mode: Some(mode) }),
        // Skip the monitor period.
        update: Some(UpdateConfig {
            monitor: Some(proto_duration(Duration::ZERO)),
            ..UpdateConfig::default()
        }),
        ..ServiceSpec::default()
    }
}

pub(crate) fn service(number: u128, name: &str, replicas: u64) -> Service {
    Service {
        id: ServiceId::from_bits(number),
        meta: Meta::default(),
        spec: Arc::new(service_spec(name, replicas)),
        stack: None,
        short_name: name.into(),
        spec_version: 1,
        vips: Vec::new(),
        ports: Vec::new(),
        removing: false,
        run: Default::default(),
        last_spec_version: 1,
        update: UpdateStatus::default(),
        job: JobStatus::default(),
        registry_auth: None,
        untrusted_tag: false,
        image_limits: Vec::new(),
        image_platforms: Vec::new(),
        image_update: Box::default(),
        imposed_constraints: Vec::new(),
        keeps_cloud_metadata: false,
        strict_mounts: false,
    }
}

/// Returns a mutable reference to the service's spec.
pub(crate) fn spec_of(service: &mut Service) -> &mut ServiceSpec {
    Arc::make_mut(&mut service.spec)
}

/// Returns a mutable reference to the service's task spec.
pub(crate) fn task_spec_of(service: &mut Service) -> &mut TaskSpec {
    spec_of(service).task.get_or_insert_default()
}

/// Builds an ingress port for container port 80. 0 requests a dynamic port.
pub(crate) fn port(published: u32) -> PortSpec {
    PortSpec { target_port: 80, published_port: published, ..PortSpec::default() }
}

/// Builds a host-mode port for container port 80. 0 lets the node pick the port.
pub(crate) fn host_port(published: u32) -> PortSpec {
    PortSpec { mode: PublishMode::Host.into(), ..port(published) }
}

pub(crate) fn stack(number: u128, name: &str) -> Stack {
    Stack {
        id: StackId::from_bits(number),
        meta: Meta::default(),
        spec: Arc::new(StackSpec { name: name.to_owned(), ..StackSpec::default() }),
        revision: 1,
        removing: false,
        reserved: Default::default(),
        rollout: None,
        cutover: None,
        maintenance: Vec::new(),
        markers: Vec::new(),
    }
}

/// Builds a stack with single-replica services `NAME_SERVICE` on network `NAME_net`.
pub(crate) fn stack_spec(name: &str, services: &[&str]) -> StackSpec {
    let service = |service: &&str| {
        let mut spec = service_spec(&format!("{name}_{service}"), 1);
        let network_id = "net".to_owned();
        spec.task.get_or_insert_default().networks =
            vec![NetworkAttachmentSpec { network_id, ..NetworkAttachmentSpec::default() }];
        StackService { name: (*service).to_owned(), spec: Some(spec), replicas_omitted: None }
    };
    let net = NetworkSpec { name: format!("{name}_net"), ..NetworkSpec::default() };
    StackSpec {
        name: name.to_owned(),
        services: services.iter().map(service).collect(),
        networks: vec![StackNetwork { key: "net".to_owned(), spec: Some(net), external: false }],
        ..StackSpec::default()
    }
}

/// Returns the spec of a stack's service by its short name.
pub(crate) fn declared<'a>(stack: &'a mut StackSpec, name: &str) -> &'a mut ServiceSpec {
    let service = stack.services.iter_mut().find(|service| service.name == name);
    service.and_then(|service| service.spec.as_mut()).expect("the stack has the service")
}

/// Builds a task in state `New`.
pub(crate) fn task(number: u128, service: &Service, slot: u64) -> Task {
    Task {
        id: TaskId::from_bits(number),
        meta: Meta::default(),
        service: service.id,
        service_name: service.spec.name.as_str().into(),
        slot: Slot(slot),
        node: None,
        spec: service.task_spec(),
        spec_version: service.spec_version,
        desired: TaskState::Running,
        status: TaskStatus::default(),
        networks: Vec::new(),
        ports: service.spec.ports.clone(),
        not_before: None,
        failures: 0,
        first_start: false,
        untrusted_tag: false,
        waiting_for: String::new(),
        generic_resources: Vec::new(),
        stop_reason: String::new(),
        preempted: false,
        volume_warning: String::new(),
        volume_claims: Vec::new(),
        pinned_node: None,
        job_iteration: service.job.iteration,
        moving: false,
        predecessors: Vec::new(),
        storage_superseded: false,
        manual_stop: Default::default(),
        dormant: false,
        colocated_tasks: Vec::new(),
    }
}

/// Moves a task to state `Pending`.
pub(crate) fn pending(mut task: Task) -> Task {
    task.status.set_state(TaskState::Pending);
    task
}

/// Assigns a task to a node and sets its state.
pub(crate) fn placed(mut task: Task, node: u128, state: TaskState) -> Task {
    task.node = Some(NodeId::from_bits(node));
    task.status.set_state(state);
    task
}

/// Builds a service on network `net`, with an ingress port if `open` is set.
pub(crate) fn networked_service(number: u128, net: u128, open: bool) -> Service {
    let mut service = service(number, &format!("service-{number}"), 1);
    task_spec_of(&mut service).networks = vec![attached(&network(net, "", ""))];
    service.ports = if open { vec![port(8000 + number as u32)] } else { Vec::new() };
    service
}

fn on_network(net: u128, host: u128) -> Vec<Attachment> {
    let address = format!("10.9.{net}.{host}/24").parse().unwrap();
    vec![Attachment {
        network: NetworkId::from_bits(net),
        address,
        aliases: Vec::new(),
        stable: false,
    }]
}

/// Builds a scheduled task with an address on network `net`.
pub(crate) fn attached_task(
    number: u128,
    service: &Service,
    net: u128,
    node: u128,
    state: TaskState,
) -> Task {
    let networks = on_network(net, number);
    Task { networks, ..placed(task(number, service, number as u64), node, state) }
}

/// Builds a standalone container on network `net`. Its address does not collide with task
/// addresses.
pub(crate) fn standalone_container(number: u128, net: u128, node: u128) -> Container {
    Container {
        id: ContainerId::from_bits(number),
        meta: Meta::default(),
        node: NodeId::from_bits(node),
        names: vec![format!("c{number}")],
        networks: on_network(net, 100 + number),
        running: true,
    }
}

/// Sets the node's advertised address.
pub(crate) fn with_address(mut node: Node) -> Node {
    node.status.address = format!("192.0.2.{}:2377", node.id.bits());
    node
}

/// Returns a cluster object of the current version that selects edge nodes with `constraints`.
pub(crate) fn edge_cluster(constraints: &[&str]) -> crate::store::Cluster {
    let state = shoal_proto::v1::ClusterState {
        protocol: shoal_proto::PROTOCOL_VERSION,
        edge_constraints: constraints.iter().map(|text| (*text).to_owned()).collect(),
        ..Default::default()
    };
    crate::store::Cluster { meta: Meta::default(), state }
}
