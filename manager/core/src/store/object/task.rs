//! Tasks as store objects, with their slots and their links to other tasks.

use std::fmt;
use std::sync::Arc;
use std::time::SystemTime;

use shoal_proto::api::time::system_time;
use shoal_proto::v1::{
    GenericResource, Health, ManualState, ManualStop, PortSpec, TaskActivity, TaskSpec, TaskState,
    TaskStatus, VolumeClaim,
};
use shoal_proto::{NodeId, ServiceId, TaskId, Timestamp, VolumeId};

use super::Meta;
use super::network::Attachment;

/// A replica position in a service, filled by one task at a time. Numbered from 1.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Slot(pub u64);

impl fmt::Display for Slot {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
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
    /// See [`super::Service::untrusted_tag`].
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
