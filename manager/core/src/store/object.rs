//! Store objects with parsed IDs and states. The `shoal.v1` messages are their wire and disk format
//! ([`super::convert`]).

use std::collections::BTreeMap;
use std::fmt;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::num::NonZeroU64;
use std::str::FromStr;
use std::sync::Arc;
use std::time::SystemTime;

use ipnet::{IpNet, Ipv6Net};
use shoal_proto::api::time::system_time;
use shoal_proto::net::dual_stack::AddressPairs;
use shoal_proto::v1::service_mode::Mode;
use shoal_proto::v1::{
    ClusterState, GenericResource, Health, JobStatus, ManualState, ManualStop, NodeCondition,
    NodeDescription, NodeRole, NodeSpec, NodeStatus, PayloadKind, PayloadSpec, PortSpec, RunState,
    RunStatus, ServiceSpec, StackSpec, TaskActivity, TaskSpec, TaskState, TaskStatus, UpdateState,
    UpdateStatus, VolumeClaim, VolumeCopy,
};
use shoal_proto::{
    ContainerId, IdError, NetworkId, NodeId, PayloadId, ServiceId, StackId, TaskId, Timestamp,
    VolumeId,
};

/// Metadata common to all objects.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct Meta {
    /// Raft index of the last change by a manager; 0 before the first commit.
    pub version: u64,
    /// Raft index of the first commit, or 0 before it. Used to order objects by age, because
    /// managers' clocks are unreliable.
    pub created_version: u64,
    /// Time of the first commit, by the proposer's clock.
    pub created_at: Timestamp,
    /// Time of the last change by a manager, by the proposer's clock.
    pub updated_at: Timestamp,
}

/// A host with an agent.
#[derive(Debug, Clone, PartialEq)]
pub struct Node {
    /// The node ID, which also appears in its certificate.
    pub id: NodeId,
    /// Version and timestamps.
    pub meta: Meta,
    /// Settings controlled by operators.
    pub spec: NodeSpec,
    /// Host information reported by the agent.
    pub description: NodeDescription,
    /// Observed status, including reachability.
    pub status: NodeStatus,
    /// Raft member ID, or `None` for a worker. A demoted node keeps it until it has been removed
    /// from the Raft group.
    pub raft_id: Option<NonZeroU64>,
    /// The node's address inside the overlay, or `None` if it has not been allocated yet.
    pub overlay_address: Option<std::net::Ipv4Addr>,
}

impl Node {
    /// Returns whether `new` differs only in the list of services that have logs on the node. No
    /// control loop depends on that list.
    pub(crate) fn differs_only_in_logs(&self, new: &Self) -> bool {
        if self.status.logged_services == new.status.logged_services {
            return false;
        }
        let mut old = self.clone();
        old.status.logged_services.clone_from(&new.status.logged_services);
        old == *new
    }

    /// Returns a shell-safe reference to the node for suggested commands. Nodes choose their own
    /// names, so a name with special characters is replaced by the ID.
    #[must_use]
    pub fn shell_safe_name(&self) -> String {
        let name = &self.spec.name;
        let is_plain = name
            .chars()
            .all(|character| character.is_ascii_alphanumeric() || "-_.".contains(character));
        if is_plain && !name.starts_with('-') { name.clone() } else { self.id.to_string() }
    }

    /// Returns the copy that the node has reported under a volume name or host path.
    #[must_use]
    pub fn copy(&self, name: &str) -> Option<&VolumeCopy> {
        self.description.volumes.get(name).filter(|copy| !copy.removed)
    }

    /// Returns the condition that keeps new tasks off this node, if any.
    #[must_use]
    pub fn condition(&self) -> Option<NodeCondition> {
        self.status.unschedulable_reason.as_ref().map(|reason| reason.condition())
    }

    /// Returns whether the node's agent has announced a restart and has not returned yet.
    #[must_use]
    pub fn is_restarting(&self) -> bool {
        self.condition() == Some(NodeCondition::Restarting)
    }

    /// Returns whether the node's host is shutting down, or has done so and is not overdue yet.
    #[must_use]
    pub fn is_shutting_down(&self) -> bool {
        self.condition() == Some(NodeCondition::HostShutdown)
    }

    /// Returns whether the node has announced a restart of its agent or a shutdown of its host.
    #[must_use]
    pub fn has_announced_stop(&self) -> bool {
        self.is_restarting() || self.is_shutting_down()
    }

    /// Returns whether the node's agent is running and not about to stop, as far as the managers
    /// know.
    #[must_use]
    pub fn is_connected(&self) -> bool {
        self.status.state() == shoal_proto::v1::NodeState::Ready && !self.has_announced_stop()
    }

    /// Returns the node's effective role. A demoted node remains a manager until it has left the
    /// Raft group, because its vote may be needed for that change.
    #[must_use]
    pub fn effective_role(&self) -> NodeRole {
        match self.raft_id {
            Some(_) => NodeRole::Manager,
            None => NodeRole::Worker,
        }
    }
}

/// A virtual IP of a service.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct Vip {
    /// The network that the address belongs to.
    pub network: NetworkId,
    /// The address.
    pub address: IpAddr,
    /// Whether this is the stable address of a single-container service, which its task uses.
    pub stable: bool,
}

/// A service: a desired set of identical tasks.
#[derive(Debug, Clone, PartialEq)]
pub struct Service {
    /// The service ID.
    pub id: ServiceId,
    /// Version and timestamps.
    pub meta: Meta,
    /// The user-supplied spec.
    pub spec: Arc<ServiceSpec>,
    /// The owning stack, if any.
    pub stack: Option<StackId>,
    /// The service name without the stack prefix.
    pub short_name: Arc<str>,
    /// Version of the task spec. Changes whenever tasks must be replaced.
    pub spec_version: u64,
    /// One virtual IP per network, once allocated.
    pub vips: Vec<Vip>,
    /// The spec's ports with published ports filled in, once allocated.
    pub ports: Vec<PortSpec>,
    /// Whether the service is being removed. It is deleted after its tasks have stopped.
    pub removing: bool,
    /// Whether a user has stopped the service.
    pub run: RunStatus,
    /// The highest `spec_version` assigned so far.
    pub last_spec_version: u64,
    /// Status of the most recent update.
    pub update: UpdateStatus,
    /// Status of the most recent run, for jobs.
    pub job: JobStatus,
    /// The service's own registry credentials, if any. See [`crate::image::registry_auth`].
    pub registry_auth: Option<PayloadId>,
    /// Whether a deployer has chosen the digest for a tag that the deployer may not assign. Nodes
    /// then do not adopt the tags of the service's images.
    pub untrusted_tag: bool,
    /// The images in the service's revisions that a deployer chose, and what they may resolve to.
    pub image_limits: Vec<shoal_proto::v1::ImageLimit>,
    /// The platforms of the images in the service's revisions, as far as they were looked up.
    pub image_platforms: Vec<shoal_proto::v1::ImagePlatforms>,
    /// The results of checks for other images under the tag that the service follows.
    pub image_update: Box<shoal_proto::v1::ImageUpdateStatus>,
    /// The placement constraints of the deployers who have changed the service, in sorted order.
    /// They apply to the tasks of all revisions.
    pub imposed_constraints: Vec<String>,
    /// Whether the service could reach cloud metadata services when an upgrade blocked them, and no
    /// spec has decided that since.
    pub keeps_cloud_metadata: bool,
    /// Whether nodes check the tasks' bind mounts as under `strict-mounts`, because a deployer has
    /// configured them.
    pub strict_mounts: bool,
}

/// Returns the custom container name, which applies in addition to `NAME.SLOT`.
pub(crate) fn container_name(spec: &ServiceSpec) -> Option<&String> {
    let container = spec.task.as_ref()?.container.as_ref()?;
    Some(&container.name).filter(|name| !name.is_empty())
}

/// How many tasks a service runs, and whether they run to completion.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ServiceMode {
    /// A fixed number of long-running tasks.
    Replicated(u64),
    /// One long-running task on each eligible node.
    Global,
    /// A job that runs until a given number of tasks have succeeded.
    ReplicatedJob {
        /// Maximum number of concurrent tasks.
        concurrent: u64,
        /// Number of tasks that must succeed.
        completions: u64,
    },
    /// A job that must succeed once on each eligible node.
    GlobalJob,
}

impl Service {
    /// Returns whether edge nodes forward to the service, through an ingress-mode port or a route.
    /// That continues while the service is being removed, so that its requests can finish.
    pub(crate) fn is_published(&self) -> bool {
        !self.spec.routes.is_empty()
            || self.ports.iter().any(|port| port.mode() == shoal_proto::v1::PublishMode::Ingress)
    }

    /// Returns the image in the current spec.
    #[must_use]
    pub fn image(&self) -> &str {
        let container = self.spec.task.as_ref().and_then(|task| task.container.as_ref());
        container.map_or("", |container| &container.image)
    }

    /// Returns the name under which nodes fetch the image in advance. They adopt its tag, if any.
    pub(crate) fn image_to_prefetch(&self) -> String {
        match self.untrusted_tag {
            true => shoal_proto::spec::image_name::without_tag(self.image()),
            false => self.image().to_owned(),
        }
    }

    /// Returns the service's mode. Defaults to one replica.
    #[must_use]
    pub fn mode(&self) -> ServiceMode {
        match self.spec.mode.as_ref().and_then(|mode| mode.mode.as_ref()) {
            Some(Mode::Replicated(mode)) => ServiceMode::Replicated(mode.replicas),
            Some(Mode::Global(_)) => ServiceMode::Global,
            Some(Mode::ReplicatedJob(mode)) => ServiceMode::ReplicatedJob {
                concurrent: match mode.max_concurrent {
                    0 => mode.total_completions,
                    bound => bound.min(mode.total_completions),
                },
                completions: mode.total_completions,
            },
            Some(Mode::GlobalJob(_)) => ServiceMode::GlobalJob,
            None => ServiceMode::Replicated(1),
        }
    }

    /// Returns the custom container name, which applies in addition to `NAME.SLOT`.
    #[must_use]
    pub fn container_name(&self) -> Option<&String> {
        container_name(&self.spec)
    }

    /// Returns whether the service is a job.
    #[must_use]
    pub fn is_job(&self) -> bool {
        matches!(self.mode(), ServiceMode::ReplicatedJob { .. } | ServiceMode::GlobalJob)
    }

    /// Returns whether `task` belongs to the current spec or job run. A rollback reuses an earlier
    /// spec version, so tasks that were shut down and predate the current update do not count.
    #[must_use]
    pub fn is_current(&self, task: &Task) -> bool {
        if self.is_job() {
            return task.job_iteration == self.job.iteration;
        }
        task.spec_version == self.spec_version
            && (task.desired <= TaskState::Running
                || task.meta.created_version >= self.update.started_version)
    }

    /// Returns whether no update or rollback is in progress or paused.
    #[must_use]
    pub fn is_updated(&self) -> bool {
        use UpdateState::{Completed, None, RolledBack};
        matches!(self.update.state(), None | Completed | RolledBack)
    }

    /// Returns whether the service is stopped or stopping, possibly as part of a restart.
    #[must_use]
    pub fn is_stopped(&self) -> bool {
        self.run.state() != RunState::Started
    }

    /// Returns whether `task` was shut down before or by the latest stop. The service starts as if
    /// such a task had never run, except that it reuses the task's storage.
    pub(crate) fn has_retired(&self, task: &Task) -> bool {
        task.desired > TaskState::Running
            && (self.is_stopped() || task.meta.created_version <= self.run.last_task_version)
    }

    /// Returns whether the service runs one task per node.
    #[must_use]
    pub fn is_global(&self) -> bool {
        matches!(self.mode(), ServiceMode::Global | ServiceMode::GlobalJob)
    }

    /// Returns the service marked for removal. Its published ports are released immediately.
    #[must_use]
    pub fn marked_for_removal(&self) -> Self {
        Self { removing: true, ports: Vec::new(), ..self.clone() }
    }

    /// Returns the number allocated to the dynamic port at `index` in the spec, if the allocation
    /// still matches the spec.
    #[must_use]
    pub fn allocated_port(&self, index: usize) -> Option<u32> {
        let (wanted, allocated) = self.spec.ports.get(index).zip(self.ports.get(index))?;
        let matches_spec = wanted.published_port == 0
            && !wanted.is_node_assigned()
            && wanted.candidates().contains(&allocated.published_port)
            && (wanted.protocol, wanted.target_port) == (allocated.protocol, allocated.target_port);
        matches_spec.then_some(allocated.published_port)
    }

    /// Returns whether the service has Compose semantics and never runs two tasks at once, so that
    /// its tasks can use the same address in turn.
    #[must_use]
    pub fn is_single_container(&self) -> bool {
        use shoal_proto::v1::{Semantics, UpdateOrder};
        let mut updates = self.spec.update.iter().chain(&self.spec.rollback);
        matches!(self.mode(), ServiceMode::Replicated(0 | 1))
            && self.spec.task.as_ref().is_some_and(|task| task.semantics() == Semantics::Compose)
            && updates.all(|config| config.order() == UpdateOrder::StopFirst)
    }

    /// Returns the published ports that the service claims, with their numbers resolved.
    pub fn published(&self) -> impl Iterator<Item = PortSpec> {
        let ports = self.spec.ports.iter().enumerate().filter(|_| !self.removing);
        ports.filter_map(|(index, port)| {
            let number = match port.published_port {
                0 => self.allocated_port(index)?,
                number => number,
            };
            Some(PortSpec {
                published_port: number,
                extra_ports: port.extra_ports,
                protocol: port.protocol,
                mode: port.mode,
                host_ip: port.host_ip.clone(),
                ..PortSpec::default()
            })
        })
    }

    /// Returns the spec for the service's tasks.
    #[must_use]
    pub fn task_spec(&self) -> Arc<TaskSpec> {
        Arc::new(self.spec.task.clone().unwrap_or_default())
    }
}

/// ID of a service revision.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct RevisionId {
    /// The owning service.
    pub service: ServiceId,
    /// Revision number within the service, starting at 1.
    pub number: u64,
}

impl fmt::Display for RevisionId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}.{}", self.service, self.number)
    }
}

impl FromStr for RevisionId {
    type Err = IdError;

    fn from_str(text: &str) -> Result<Self, IdError> {
        let error = || IdError { text: text.to_owned() };
        let (service, number) = text.split_once('.').ok_or_else(error)?;
        Ok(Self { service: service.parse()?, number: number.parse().map_err(|_| error())? })
    }
}

/// A recorded version of a service's spec. It is deleted with its service, and keeps the objects
/// that it references alive.
#[derive(Debug, Clone, PartialEq)]
pub struct Revision {
    /// The revision ID.
    pub id: RevisionId,
    /// Version and timestamps.
    pub meta: Meta,
    /// The spec. Its replica count is ignored.
    pub spec: Arc<ServiceSpec>,
    /// Spec version of the tasks created from this revision.
    pub spec_version: u64,
    /// Human-readable cause of the revision.
    pub origin: String,
    /// Whether the revision had failed tasks and no working tasks when it was superseded.
    pub failed: bool,
    /// Whether the revision adds ingress ports, and has not yet converged without a conflict for
    /// them.
    pub has_new_ports: bool,
}

/// A replica position in a service, filled by one task at a time. Numbered from 1.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Slot(pub u64);

impl fmt::Display for Slot {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

/// An address that a task or standalone container holds on a network.
#[derive(Debug, Clone, PartialEq)]
pub struct Attachment {
    /// The network.
    pub network: NetworkId,
    /// The address, with the network's prefix length.
    pub address: IpNet,
    /// Additional DNS names of the service or container on this network.
    pub aliases: Vec<String>,
    /// Whether this is the service's stable address. The service holds it, not the task.
    pub stable: bool,
}

/// One attempt to run one container. It never moves and never restarts.
#[derive(Debug, Clone, PartialEq)]
pub struct Task {
    /// The task ID.
    pub id: TaskId,
    /// Version and timestamps.
    pub meta: Meta,
    /// The owning service.
    pub service: ServiceId,
    /// The full name of the owning service.
    pub service_name: Arc<str>,
    /// The slot that the task fills.
    pub slot: Slot,
    /// The assigned node, once scheduled.
    pub node: Option<NodeId>,
    /// The task spec.
    pub spec: Arc<TaskSpec>,
    /// The service's `spec_version` when the task was created.
    pub spec_version: u64,
    /// The desired state, set by the managers.
    pub desired: TaskState,
    /// The observed status. Set by the managers until the task is scheduled, then by its agent.
    pub status: TaskStatus,
    /// Network attachments, once allocated.
    pub networks: Vec<Attachment>,
    /// The service's ports at the time the task was allocated.
    pub ports: Vec<PortSpec>,
    /// Earliest time at which the task may be scheduled.
    pub not_before: Option<Timestamp>,
    /// Number of consecutive failures in the slot before this task.
    pub failures: u32,
    /// Whether no earlier task in the slot has got past startup with this spec.
    pub first_start: bool,
    /// See [`Service::untrusted_tag`].
    pub untrusted_tag: bool,
    /// Reason why a ready task has not been started.
    pub waiting_for: String,
    /// Generic resources assigned by the scheduler.
    pub generic_resources: Vec<GenericResource>,
    /// Reason why the managers are stopping the task.
    pub stop_reason: String,
    /// Whether the scheduler stopped the task to free resources for a task of higher priority.
    pub preempted: bool,
    /// Warning for the operator if the task was placed away from its slot's volumes.
    pub volume_warning: String,
    /// The copies of volumes and host paths that the task must mount, once scheduled.
    pub volume_claims: Vec<VolumeClaim>,
    /// The node that the task is pinned to, if any.
    pub pinned_node: Option<NodeId>,
    /// The job run that the task belongs to.
    pub job_iteration: u64,
    /// Whether the task is to be replaced by a task on another node.
    pub moving: bool,
    /// Earlier tasks in the slot whose storage may be reused, in order of preference, followed by
    /// those not known to have had a container.
    pub predecessors: Vec<Predecessor>,
    /// Whether the slot has moved on to other storage, so that this task's storage will not be
    /// reused.
    pub storage_superseded: bool,
    /// How a manual stop carries over between the tasks of the slot.
    pub manual_stop: ManualStop,
    /// Whether the task's slot is not needed at present: it was scaled down, or it belongs to a
    /// global service and its node is drained or ineligible. The node keeps its storage.
    pub dormant: bool,
    /// Tasks whose namespaces or volumes this task shares, once scheduled.
    pub colocated_tasks: Vec<ColocatedTask>,
}

impl Stack {
    /// Returns whether the stack is active and declares `network` as non-external.
    #[must_use]
    pub fn declares(&self, network: &Network) -> bool {
        !self.removing
            && self.spec.networks.iter().any(|declared| {
                !declared.external
                    && declared.spec.as_ref().is_some_and(|spec| spec.name == network.spec.name)
            })
    }

    /// Returns whether the stack exists only because objects are labeled with its name.
    #[must_use]
    pub fn is_implicit(&self) -> bool {
        self.revision == 0
    }
}

/// A co-located task whose namespaces or volumes another task shares.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ColocatedTask {
    /// The full name of the task's service.
    pub service: String,
    /// The task ID.
    pub task: TaskId,
    /// The task's slot. The next task in this slot inherits its volumes.
    pub slot: Slot,
}

/// An earlier task in the same slot.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Predecessor {
    /// The task ID.
    pub task: TaskId,
    /// Whether both tasks have the same spec version.
    pub same_spec: bool,
    /// Whether the successor starts while this task still runs. If this task exits in the meantime,
    /// its storage is kept for a task with the same spec.
    pub start_first: bool,
}

impl Task {
    /// Returns the observed state.
    #[must_use]
    pub fn state(&self) -> TaskState {
        self.status.state()
    }

    /// Returns whether the task is running, has opened the ports that it waits for, and passes its
    /// health check, if it has one.
    #[must_use]
    pub fn is_healthy(&self) -> bool {
        self.state() == TaskState::Running
            && matches!(self.status.health(), Health::None | Health::Healthy)
            && !self.status.awaits_ports()
            && self.status.manual_state() == ManualState::Unspecified
    }

    /// Returns whether the task fills its slot with a container that an operator has stopped or
    /// paused, or is about to replace a stopped container.
    #[must_use]
    pub fn is_suspended(&self) -> bool {
        let inherits_stop = self.manual_stop == ManualStop::Inherited && !self.had_container();
        self.is_live() && (self.status.is_suspended() || inherits_stop)
    }

    /// Returns whether a container, and therefore storage, was ever created for the task.
    #[must_use]
    pub fn had_container(&self) -> bool {
        !self.status.container_id.is_empty()
    }

    /// Returns the IDs of the volume records that the task has claimed.
    pub fn volumes(&self) -> impl Iterator<Item = VolumeId> {
        self.volume_claims.iter().filter_map(|claim| claim.volume_id.parse().ok())
    }

    /// Returns whether the task mounts anonymous volumes.
    #[must_use]
    pub fn has_anonymous_volumes(&self) -> bool {
        !self.status.anonymous_volumes.is_empty()
    }

    /// Returns whether the task is neither terminated nor marked for shutdown.
    #[must_use]
    pub fn is_live(&self) -> bool {
        self.desired <= TaskState::Running && !self.state().is_terminal()
    }

    /// Returns a key that sorts tasks by creation order.
    #[must_use]
    pub fn order(&self) -> (u64, TaskId) {
        (self.meta.created_version, self.id)
    }

    /// Returns the end of the task's restart delay if it is in the future. The delay is ignored if
    /// the task was created by a clock that is ahead, so that skew never extends it.
    #[must_use]
    pub fn held_until(&self, now: SystemTime) -> Option<SystemTime> {
        let was_created_in_past = system_time(&self.meta.created_at) <= now;
        self.not_before.as_ref().map(system_time).filter(|at| was_created_in_past && *at > now)
    }

    /// Returns the most relevant status text: the error, the waiting reason or the status message.
    /// The error comes first because a replacement task always has a waiting reason.
    #[must_use]
    pub fn status_text(&self) -> &str {
        // The previous task is only stopped after the pull, so the pull is the real delay.
        if self.status.activity() == TaskActivity::PullingImage {
            return &self.status.message;
        }
        let text = [&self.status.error, &self.waiting_for, &self.status.message];
        text.into_iter().find(|text| !text.is_empty()).map_or("", String::as_str)
    }

    /// Returns whether the task still holds its addresses and resources, which it does until it
    /// terminates.
    #[must_use]
    pub fn holds_resources(&self) -> bool {
        !self.state().is_terminal()
    }
}

/// A network that tasks are attached to.
#[derive(Debug, Clone, PartialEq)]
pub struct Network {
    /// The network ID.
    pub id: NetworkId,
    /// Version and timestamps.
    pub meta: Meta,
    /// The user-supplied spec.
    pub spec: Arc<shoal_proto::v1::NetworkSpec>,
    /// The owning stack, if any.
    pub stack: Option<StackId>,
    /// The IPv4 subnet, once allocated.
    pub subnet: Option<IpNet>,
    /// The gateway address, once allocated.
    pub gateway: Option<IpAddr>,
    /// The IPv6 subnet, once allocated. `None` if the network has no IPv6.
    pub subnet6: Option<Ipv6Net>,
    /// IPv6 addresses that replace the derived addresses. A lease may outlive its holder.
    pub leases: BTreeMap<Ipv4Addr, Ipv6Addr>,
}

impl Network {
    /// Creates a network without allocated subnets.
    pub(crate) fn new(
        id: NetworkId,
        spec: shoal_proto::v1::NetworkSpec,
        stack: Option<StackId>,
    ) -> Self {
        let spec = Arc::new(spec);
        let meta = Meta::default();
        Self {
            id,
            meta,
            spec,
            stack,
            subnet: None,
            gateway: None,
            subnet6: None,
            leases: BTreeMap::new(),
        }
    }

    /// Returns the node of a local network, or `None` for a cluster network.
    #[must_use]
    pub fn node(&self) -> Option<NodeId> {
        self.spec.node_id.parse().ok()
    }

    /// Returns the IPv6 address paired with an IPv4 address, if the network has IPv6. Both
    /// addresses have the same holder.
    #[must_use]
    pub fn ipv6_for(&self, address: IpAddr) -> Option<Ipv6Addr> {
        match (self.subnet?, address) {
            (IpNet::V4(subnet), IpAddr::V4(address)) => {
                self.pairs().to_ipv6(subnet, self.subnet6?, address)
            }
            _ => None,
        }
    }

    /// Returns the IPv4 addresses to which the pairs and leases of `new` give another IPv6 address.
    pub(crate) fn remapped_by(&self, new: &Self) -> Vec<IpAddr> {
        let (Some(IpNet::V4(subnet)), Some(subnet6)) = (self.subnet, self.subnet6) else {
            return Vec::new();
        };
        let (old, new) = (self.pairs(), new.pairs());
        let mut all = [old.remapped(subnet, subnet6), new.remapped(subnet, subnet6)].concat();
        all.retain(|address| {
            old.to_ipv6(subnet, subnet6, *address) != new.to_ipv6(subnet, subnet6, *address)
        });
        all.into_iter().map(IpAddr::V4).collect()
    }

    /// Returns the leases and the pairs of the spec, which were validated on creation.
    pub(crate) fn pairs(&self) -> AddressPairs {
        AddressPairs::from_spec(&self.spec).unwrap_or_default().with_leases(self.leases.clone())
    }
}

/// A group of services and networks that are deployed together.
#[derive(Debug, Clone, PartialEq)]
pub struct Stack {
    /// The stack ID.
    pub id: StackId,
    /// Version and timestamps.
    pub meta: Meta,
    /// The most recently deployed spec.
    pub spec: Arc<StackSpec>,
    /// Number of the latest revision, starting at 1, or 0 for an implicit stack.
    pub revision: u64,
    /// Whether the stack is being removed. It is deleted after its services.
    pub removing: bool,
    /// Host names and ports that the stack owns but does not use. The store adds them.
    pub reserved: shoal_proto::v1::StackReservations,
    /// The latest deploy or rollback. See [`crate::operation::stack_rollout`].
    pub rollout: Option<shoal_proto::v1::StackRollout>,
    /// Set while the published ports and routes are closed. See [`crate::rules::cutover`].
    pub cutover: Option<shoal_proto::v1::StackCutover>,
    /// The maintenance pages of the routes. See [`crate::ingress::maintenance`].
    pub maintenance: Vec<shoal_proto::v1::Maintenance>,
}

/// One immutable version of a secret, config, project file tree, credential, or cluster registry
/// user, manifest or tag.
#[derive(Debug, Clone, PartialEq)]
pub struct Payload {
    /// The ID of this version.
    pub id: PayloadId,
    /// Version and timestamps.
    pub meta: Meta,
    /// Kind, name and labels.
    pub spec: Arc<PayloadSpec>,
    /// Version number among payloads with this name, starting at 1.
    pub number: u64,
    /// The payload contents.
    pub data: Arc<[u8]>,
    /// The owning stack, if any.
    pub stack: Option<StackId>,
}

impl Payload {
    /// Returns the payload kind.
    #[must_use]
    pub fn kind(&self) -> PayloadKind {
        self.spec.kind()
    }
}

/// The cluster's record of a standalone container.
#[derive(Debug, Clone, PartialEq)]
pub struct Container {
    /// The container ID.
    pub id: ContainerId,
    /// Version and timestamps.
    pub meta: Meta,
    /// The node that hosts the container. Never changes.
    pub node: NodeId,
    /// DNS names on all networks. The first is the container name.
    pub names: Vec<String>,
    /// Attachments to cluster networks.
    pub networks: Vec<Attachment>,
    /// Whether the container is running. Its DNS names only resolve while it runs.
    pub running: bool,
}

impl Container {
    /// Returns the container's name, or its ID if it has no name.
    #[must_use]
    pub fn name(&self) -> String {
        self.names.first().cloned().unwrap_or_else(|| self.id.to_string())
    }
}

/// The singleton object with cluster-wide state.
#[derive(Debug, Clone, PartialEq)]
pub struct Cluster {
    /// Version and timestamps.
    pub meta: Meta,
    /// The cluster ID, root CA, secrets and settings.
    pub state: ClusterState,
}

/// Returns whether payloads of this kind are created implicitly and deleted with their last user.
pub(crate) fn is_implicit(kind: PayloadKind) -> bool {
    matches!(kind, PayloadKind::Files | PayloadKind::ServiceLogin)
}
