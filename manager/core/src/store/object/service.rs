//! Services as store objects, with their modes, ports and virtual IPs.

use std::net::IpAddr;
use std::sync::Arc;

use shoal_proto::v1::service_mode::Mode;
use shoal_proto::v1::{
    JobStatus, PortSpec, RunState, RunStatus, ServiceSpec, TaskSpec, TaskState, TrafficVerdict,
    UpdateHold, UpdateState, UpdateStatus,
};
use shoal_proto::{NetworkId, PayloadId, ServiceId, StackId};

use super::Meta;
use super::task::Task;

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

    /// Returns the hold of the update, unless the update is paused or the service does not run.
    #[must_use]
    pub fn hold(&self) -> Option<UpdateHold> {
        let is_updating = self.update.state() == UpdateState::Updating;
        self.update.hold.filter(|_| is_updating && !self.is_stopped() && !self.removing)
    }

    /// Returns whether the current spec has yet to pass a canary, of this service or of a dependency.
    #[must_use]
    pub fn is_in_canary(&self) -> bool {
        !self.is_updated() && self.update.is_in_canary()
    }

    /// Returns the verdict that has failed the current spec, if there is one.
    #[must_use]
    pub fn failed_verdict(&self) -> Option<TrafficVerdict> {
        let verdict = self.update.traffic?;
        (verdict.is_failure() && verdict.spec_version == self.spec_version).then_some(verdict)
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
