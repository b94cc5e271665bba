//! The objects of the store, with ids and states parsed: the messages of `shoal.v1` are their
//! form on the wire and on disk ([`super::convert`]).

use std::fmt;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::num::NonZeroU64;
use std::str::FromStr;
use std::sync::Arc;
use std::time::SystemTime;

use ipnet::{IpNet, Ipv6Net};
use shoal_proto::api::time::system_time;
use shoal_proto::net::dual_stack::Pairs;
use shoal_proto::v1::service_mode::Mode;
use shoal_proto::v1::{
    ClusterState, GenericResource, JobStatus, NodeCondition, NodeDescription, NodeRole, NodeSpec,
    NodeStatus, PayloadKind, PayloadSpec, PortSpec, ServiceSpec, StackSpec, TaskActivity, TaskSpec,
    TaskState, TaskStatus, UpdateState, UpdateStatus,
};
use shoal_proto::{
    ContainerId, IdError, NetworkId, NodeId, PayloadId, ServiceId, StackId, TaskId, Timestamp,
};

/// Kept for every object.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct Meta {
    /// Raft index of the last change by a manager; 0 before the first commit.
    pub version: u64,
    /// Raft index of the first commit: what orders objects by age, since the clocks of managers differ, and are
    /// set; 0 before it.
    pub created_version: u64,
    /// Time of the first commit, by the proposer's clock.
    pub created_at: Timestamp,
    /// Time of the last change by a manager, by the proposer's clock.
    pub updated_at: Timestamp,
}

/// A host with an agent.
#[derive(Debug, Clone, PartialEq)]
pub struct Node {
    /// Its id, also in its certificate.
    pub id: NodeId,
    /// Version and times.
    pub meta: Meta,
    /// What an operator decides.
    pub spec: NodeSpec,
    /// What its agent says of the host.
    pub description: NodeDescription,
    /// Whether it can be reached.
    pub status: NodeStatus,
    /// Its number among the managers; none for a worker. One that is made a worker keeps it until
    /// the others have let it go.
    pub raft_id: Option<NonZeroU64>,
}

impl Node {
    /// What stands for it in a command that somebody is told to run. A node says its name itself: where a shell would make
    /// something else of that, it is its id.
    #[must_use]
    pub fn in_a_command(&self) -> String {
        let name = &self.spec.name;
        let is_plain = name.chars().all(|one| one.is_ascii_alphanumeric() || "-_.".contains(one));
        if is_plain && !name.starts_with('-') { name.clone() } else { self.id.to_string() }
    }

    /// Returns the condition that keeps new tasks off this node, if any.
    #[must_use]
    pub fn condition(&self) -> Option<NodeCondition> {
        self.status.unschedulable_reason.as_ref().map(|reason| reason.condition())
    }

    /// What it is now: one that is made a worker is a manager until the others have let it go, or
    /// they could not agree on that without it.
    #[must_use]
    pub fn present_role(&self) -> NodeRole {
        match self.raft_id {
            Some(_) => NodeRole::Manager,
            None => NodeRole::Worker,
        }
    }
}

/// A virtual address of a service.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct Vip {
    /// The network it is an address of.
    pub network: NetworkId,
    /// The address.
    pub address: IpAddr,
}

/// A wanted number of equal tasks.
#[derive(Debug, Clone, PartialEq)]
pub struct Service {
    /// Its id.
    pub id: ServiceId,
    /// Version and times.
    pub meta: Meta,
    /// What people asked for.
    pub spec: Arc<ServiceSpec>,
    /// The stack it belongs to.
    pub stack: Option<StackId>,
    /// Its name inside the stack, else its name.
    pub short_name: Arc<str>,
    /// Counts the changes that need new tasks.
    pub spec_version: u64,
    /// One address a network, once allocated.
    pub vips: Vec<Vip>,
    /// The spec's ports with published ports filled in, once allocated.
    pub ports: Vec<PortSpec>,
    /// Its tasks are to stop, then it goes.
    pub removing: bool,
    /// The highest `spec_version` ever.
    pub last_spec_version: u64,
    /// Where its last update is.
    pub update: UpdateStatus,
    /// A job's: where its last run is.
    pub job: JobStatus,
    /// Its login at its image's registry, where it has one of its own. See [`crate::image::registry_auth`].
    pub login: Option<PayloadId>,
}

/// See [`Service::container_name`].
pub(crate) fn container_name(spec: &ServiceSpec) -> Option<&String> {
    let container = spec.task.as_ref()?.container.as_ref()?;
    Some(&container.name).filter(|name| !name.is_empty())
}

/// How many tasks a service has, and whether they end.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ServiceMode {
    /// So many.
    Replicated(u64),
    /// One on each node that fits.
    Global,
    /// So many that end well.
    ReplicatedJob {
        /// At the same time.
        concurrent: u64,
        /// In all.
        completions: u64,
    },
    /// One that ends well on each node that fits.
    GlobalJob,
}

impl Service {
    /// The mode; replicated with one replica when the spec has none.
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

    /// What people call its container besides `NAME.SLOT`.
    #[must_use]
    pub fn container_name(&self) -> Option<&String> {
        container_name(&self.spec)
    }

    /// Its tasks end by themselves.
    #[must_use]
    pub fn is_job(&self) -> bool {
        matches!(self.mode(), ServiceMode::ReplicatedJob { .. } | ServiceMode::GlobalJob)
    }

    /// No update is under way or was paused.
    #[must_use]
    pub fn is_updated(&self) -> bool {
        use UpdateState::{Completed, None, RolledBack};
        matches!(self.update.state(), None | Completed | RolledBack)
    }

    /// One task on each node.
    #[must_use]
    pub fn is_global(&self) -> bool {
        matches!(self.mode(), ServiceMode::Global | ServiceMode::GlobalJob)
    }

    /// What it becomes when it is to go: its ports are for others at once.
    #[must_use]
    pub fn leaving(&self) -> Self {
        Self { removing: true, ports: Vec::new(), ..self.clone() }
    }

    /// The number that was given to the port of the spec with that index, which has none of its own.
    #[must_use]
    pub fn given_port(&self, index: usize) -> Option<u32> {
        let (wanted, given) = self.spec.ports.get(index).zip(self.ports.get(index))?;
        let is_its = wanted.published_port == 0
            && !wanted.is_left_to_node()
            && wanted.candidates().contains(&given.published_port)
            && (wanted.protocol, wanted.target_port) == (given.protocol, given.target_port);
        is_its.then_some(given.published_port)
    }

    /// What it has of the cluster's ports, each with its number.
    pub fn published(&self) -> impl Iterator<Item = PortSpec> {
        let ports = self.spec.ports.iter().enumerate().filter(|_| !self.removing);
        ports.filter_map(|(index, port)| {
            let number = match port.published_port {
                0 => self.given_port(index)?,
                number => number,
            };
            Some(PortSpec {
                published_port: number,
                protocol: port.protocol,
                mode: port.mode,
                host_ip: port.host_ip.clone(),
                ..PortSpec::default()
            })
        })
    }

    /// What its tasks are made from.
    #[must_use]
    pub fn task_spec(&self) -> Arc<TaskSpec> {
        Arc::new(self.spec.task.clone().unwrap_or_default())
    }
}

/// Names a revision.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct RevisionId {
    /// Whose it is.
    pub service: ServiceId,
    /// Counts the revisions of the service, from 1.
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

/// What a service was asked to be. It goes with its service; while it is there, so is what its tasks
/// would need.
#[derive(Debug, Clone, PartialEq)]
pub struct Revision {
    /// Its id.
    pub id: RevisionId,
    /// Version and times.
    pub meta: Meta,
    /// The spec; how many replicas it has is not part of it.
    pub spec: Arc<ServiceSpec>,
    /// Of the tasks that are made of it.
    pub spec_version: u64,
    /// How it has come about, in words.
    pub origin: String,
    /// When another took its place, its tasks had failed and none worked.
    pub failed: bool,
}

/// A place of a service that one task at a time fills; from 1.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Slot(pub u64);

impl fmt::Display for Slot {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

/// An address that a task or a single container holds on a network.
#[derive(Debug, Clone, PartialEq)]
pub struct Attachment {
    /// The network.
    pub network: NetworkId,
    /// The address, with the network's prefix length.
    pub address: IpNet,
    /// Further names on that network: of the task's service, or of the container.
    pub aliases: Vec<String>,
}

/// One attempt to run one container. It never moves and never restarts.
#[derive(Debug, Clone, PartialEq)]
pub struct Task {
    /// Its id.
    pub id: TaskId,
    /// Version and times.
    pub meta: Meta,
    /// The service it works for.
    pub service: ServiceId,
    /// That service's full name.
    pub service_name: Arc<str>,
    /// The place it fills.
    pub slot: Slot,
    /// Where it runs, once scheduled.
    pub node: Option<NodeId>,
    /// What it runs.
    pub spec: Arc<TaskSpec>,
    /// The service's `spec_version` it was made from.
    pub spec_version: u64,
    /// What the managers want of it.
    pub desired: TaskState,
    /// What its agent saw of it; before it has a node, what the managers know.
    pub status: TaskStatus,
    /// Its addresses, once allocated.
    pub networks: Vec<Attachment>,
    /// The service's ports at the time it was allocated.
    pub ports: Vec<PortSpec>,
    /// Gets no node before this time.
    pub not_before: Option<Timestamp>,
    /// Failures in a row in its slot before it.
    pub failures: u32,
    /// Why a ready task is held back.
    pub waiting_for: String,
    /// What it holds of its node's generic resources, once scheduled.
    pub generic_resources: Vec<GenericResource>,
    /// Why the managers want it to end.
    pub stop_reason: String,
    /// Whether the scheduler stopped the task to free resources for a task of higher priority.
    pub preempted: bool,
    /// Warning for the operator if the task was placed away from its slot's volumes.
    pub volume_warning: String,
    /// The only node that it may go to.
    pub only_node: Option<NodeId>,
    /// A job's: which run it is of.
    pub job_iteration: u64,
    /// It is to be replaced by one elsewhere.
    pub moving: bool,
    /// The attempts in its slot whose files it may go on with, the most wanted first, then those that are not known to
    /// have had a container.
    pub predecessors: Vec<Predecessor>,
    /// Its slot has gone on with other files: nobody goes on from it.
    pub spent: bool,
    /// A global service's: it was stopped since its node, which keeps its files, is drained or does not fit.
    pub dormant: bool,
    /// Tasks whose namespaces or volumes it shares, once scheduled.
    pub companions: Vec<Companion>,
}

impl Stack {
    /// Whether it is to have that network of its own.
    #[must_use]
    pub fn declares(&self, network: &Network) -> bool {
        !self.removing
            && self.spec.networks.iter().any(|declared| {
                !declared.external
                    && declared.spec.as_ref().is_some_and(|spec| spec.name == network.spec.name)
            })
    }
}

/// A task that another one shares namespaces or volumes with.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Companion {
    /// The full name of its service.
    pub service: String,
    /// Its id.
    pub task: TaskId,
    /// Its slot, whose next task has its volumes.
    pub slot: Slot,
}

/// An earlier attempt in a task's slot.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Predecessor {
    /// Its id.
    pub task: TaskId,
    /// Both are of one spec.
    pub same_spec: bool,
    /// The task starts first, beside this one. If this ends by itself meanwhile, its files are for another of its own spec.
    pub beside: bool,
}

impl Task {
    /// Observed state.
    #[must_use]
    pub fn state(&self) -> TaskState {
        self.status.state()
    }

    /// It has files, or had them.
    #[must_use]
    pub fn had_container(&self) -> bool {
        !self.status.container_id.is_empty()
    }

    /// Wanted to run, and not over yet.
    #[must_use]
    pub fn is_live(&self) -> bool {
        self.desired <= TaskState::Running && !self.state().is_terminal()
    }

    /// What tasks sort by in the order in which they were made.
    #[must_use]
    pub fn order(&self) -> (u64, TaskId) {
        (self.meta.created_version, self.id)
    }

    /// Held back: it gets no node yet. A task of a clock that is ahead of this one is not: how long it has been
    /// held is not known, and no pause is to be longer than asked for.
    #[must_use]
    pub fn held_until(&self, now: SystemTime) -> Option<SystemTime> {
        let is_dated = system_time(&self.meta.created_at) <= now;
        self.not_before.as_ref().map(system_time).filter(|at| is_dated && *at > now)
    }

    /// Why it does not run yet, or what it does. What is wrong comes first: the next task of a slot always waits for the
    /// one before.
    #[must_use]
    pub fn says(&self) -> &str {
        // The previous task is only stopped after the pull, so the pull is the real delay.
        if self.status.activity() == TaskActivity::PullingImage {
            return &self.status.message;
        }
        let words = [&self.status.error, &self.waiting_for, &self.status.message];
        words.into_iter().find(|words| !words.is_empty()).map_or("", String::as_str)
    }

    /// Holds addresses and resources: on the way up, running, or not yet gone.
    #[must_use]
    pub fn holds_resources(&self) -> bool {
        !self.state().is_terminal()
    }
}

/// A network that tasks are attached to.
#[derive(Debug, Clone, PartialEq)]
pub struct Network {
    /// Its id.
    pub id: NetworkId,
    /// Version and times.
    pub meta: Meta,
    /// What people asked for.
    pub spec: Arc<shoal_proto::v1::NetworkSpec>,
    /// The stack it belongs to.
    pub stack: Option<StackId>,
    /// Its addresses, once allocated.
    pub subnet: Option<IpNet>,
    /// The nodes' address on it, once allocated.
    pub gateway: Option<IpAddr>,
    /// Where each of its addresses has a second one, once allocated; none: it has no IPv6.
    pub subnet6: Option<Ipv6Net>,
}

impl Network {
    /// One without addresses yet.
    pub(crate) fn new(
        id: NetworkId,
        spec: shoal_proto::v1::NetworkSpec,
        stack: Option<StackId>,
    ) -> Self {
        let spec = Arc::new(spec);
        let meta = Meta::default();
        Self { id, meta, spec, stack, subnet: None, gateway: None, subnet6: None }
    }

    /// The IPv6 address that goes with one of its addresses, where it has IPv6. Who holds the one
    /// holds the other.
    #[must_use]
    pub fn second(&self, address: IpAddr) -> Option<Ipv6Addr> {
        match (self.subnet?, address) {
            (IpNet::V4(subnet), IpAddr::V4(address)) => {
                self.pairs().second(subnet, self.subnet6?, address)
            }
            _ => None,
        }
    }

    /// The IPv4 address that an IPv6 one goes with.
    #[must_use]
    pub fn first(&self, second: Ipv6Addr) -> Option<Ipv4Addr> {
        match self.subnet? {
            IpNet::V4(subnet) => self.pairs().first(subnet, self.subnet6?, second),
            IpNet::V6(_) => None,
        }
    }

    /// The IPv4 addresses whose IPv6 one is another than that at the same place.
    pub fn paired(&self) -> Vec<IpAddr> {
        let (Some(IpNet::V4(subnet)), Some(subnet6)) = (self.subnet, self.subnet6) else {
            return Vec::new();
        };
        self.pairs().moved(subnet, subnet6).into_iter().map(IpAddr::V4).collect()
    }

    /// They were checked before it was made.
    fn pairs(&self) -> Pairs {
        Pairs::of(&self.spec).unwrap_or_default()
    }
}

/// Services and networks that are deployed as one.
#[derive(Debug, Clone, PartialEq)]
pub struct Stack {
    /// Its id.
    pub id: StackId,
    /// Version and times.
    pub meta: Meta,
    /// As last deployed.
    pub spec: Arc<StackSpec>,
    /// Counts the deploys, from 1.
    pub revision: u64,
    /// Its services are to go, then it goes.
    pub removing: bool,
}

/// One version of a secret or config. Its data never change.
#[derive(Debug, Clone, PartialEq)]
pub struct Payload {
    /// Its id.
    pub id: PayloadId,
    /// Version and times.
    pub meta: Meta,
    /// Kind, name and labels.
    pub spec: Arc<PayloadSpec>,
    /// Counts the versions under its name, from 1.
    pub number: u64,
    /// What is given to tasks.
    pub data: Arc<[u8]>,
    /// The stack it belongs to.
    pub stack: Option<StackId>,
}

impl Payload {
    /// Secret or config.
    #[must_use]
    pub fn kind(&self) -> PayloadKind {
        self.spec.kind()
    }
}

/// A single container of a node, as far as the cluster has to know it.
#[derive(Debug, Clone, PartialEq)]
pub struct Container {
    /// Its id.
    pub id: ContainerId,
    /// Version and times.
    pub meta: Meta,
    /// Where it is. It never moves.
    pub node: NodeId,
    /// What it is called on all of its networks; the first is its name.
    pub names: Vec<String>,
    /// Its places on networks of the cluster.
    pub networks: Vec<Attachment>,
    /// Its names are resolved while it does.
    pub running: bool,
}

impl Container {
    /// For people.
    #[must_use]
    pub fn name(&self) -> String {
        self.names.first().cloned().unwrap_or_else(|| self.id.to_string())
    }
}

/// What is said of the cluster as a whole; there is one.
#[derive(Debug, Clone, PartialEq)]
pub struct Cluster {
    /// Version and times.
    pub meta: Meta,
    /// Its id, root, secrets and settings.
    pub state: ClusterState,
}
