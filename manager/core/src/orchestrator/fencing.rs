//! Decides when tasks on down nodes may be replaced.
//!
//! A fenced task is replaced only once it has certainly stopped: either its node has received the
//! shutdown, or the node has been unreachable for longer than the fencing lease. The lease is
//! measured on a monotonic clock from when this leader first saw the node down, because managers'
//! wall clocks differ and can jump.
//!
//! The only writer on shared storage is fenced by default. Where a lease would stop it needlessly, its
//! replacement waits for the node instead.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use shoal_proto::NodeId;
use shoal_proto::v1::{NodeRole, TaskSpec};

use crate::rules::settings::Settings;
use crate::store::{Service, Store, Task};
use crate::volume::mounts;
use crate::volume::writers::{is_on_shared_storage, sole_writer_mounts, writes_to};

/// Safety margin for leases that a partitioned leader renewed after its successor was elected.
const MARGIN: Duration = Duration::from_secs(2);
/// Number of managers with which leases outlast the restart of a manager.
const MIN_MANAGERS: usize = 3;
/// Interval between checks of whether a task still has to wait for its node.
const WAIT_CHECK_INTERVAL: Duration = Duration::from_secs(30);

/// In-memory record of when this leader first saw each node down.
#[derive(Debug, Default)]
pub(super) struct Fences {
    down_since: BTreeMap<NodeId, Duration>,
    uptime: Duration,
}

/// Whether a task is lost and may be replaced.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Lost {
    /// The task is not lost: its node is up, or it has terminated.
    No,
    /// The task may still be running, and must not be replaced before the given time.
    Until(SystemTime),
    /// The task may be replaced.
    Gone,
}

impl Fences {
    /// Records which nodes are down. `uptime` must come from a monotonic clock.
    pub(super) fn observe(&mut self, store: &Store, uptime: Duration) {
        self.uptime = uptime;
        let since = |id| (id, self.down_since.get(&id).copied().unwrap_or(uptime));
        self.down_since = store.down_nodes().map(since).collect();
    }

    pub(super) fn lost(&self, store: &Store, task: &Task, now: SystemTime) -> Lost {
        if !store.is_lost(task) {
            return Lost::No;
        }
        // Ignore the reported state: the task may have started since its last report.
        if store.has_failed_over(task) {
            return Lost::Gone;
        }
        if !task.spec.fenced {
            let waits = task.spec.waits_for_node && has_next_writer(store, task);
            return if waits { Lost::Until(now + WAIT_CHECK_INTERVAL) } else { Lost::Gone };
        }

        let since = task.node.and_then(|node| self.down_since.get(&node)).copied();
        let expires_at =
            since.unwrap_or(self.uptime) + Settings::from_store(store).fencing_lease + MARGIN;
        match expires_at.checked_sub(self.uptime) {
            Some(left) if !left.is_zero() => Lost::Until(now + left),
            _ => Lost::Gone,
        }
    }
}

/// Returns `spec` with the protection that a new task of `service` gets by default.
pub(super) fn with_default(
    store: &Store,
    service: &Service,
    spec: &Arc<TaskSpec>,
) -> Arc<TaskSpec> {
    if spec.fenced
        || spec.waits_for_node
        || sole_writer_mounts(store, service, spec).next().is_none()
    {
        return Arc::clone(spec);
    }

    let managers = store.nodes().filter(|node| node.effective_role() == NodeRole::Manager).count();
    // A task that also has local data waits for its node in any case, or fails over with its mirror.
    let has_local_data = mounts::of_task(spec).any(|mount| {
        mount.is_node_local() && !mount.read_only && !is_on_shared_storage(store, mount)
    });
    let fenced = managers >= MIN_MANAGERS && !has_local_data;
    Arc::new(TaskSpec { fenced, waits_for_node: !fenced, ..(**spec).clone() })
}

/// Returns whether another task could write to the shared storage of `task` if it were given up. A
/// service that is being removed counts too: once its task is deleted, nothing holds back a service
/// that is deployed later.
fn has_next_writer(store: &Store, task: &Task) -> bool {
    let Some(service) = store.service(task.service) else { return false };
    sole_writer_mounts(store, service, &task.spec).any(|mount| {
        let mut staying = store.services().filter(|other| !other.removing);
        service.removing || staying.any(|other| writes_to(other.spec.task(), mount))
    })
}

/// Returns the waiting message for the replacement of a task that may still be running.
pub(super) fn waiting_reason(store: &Store, task: &Task) -> String {
    let node = task.node.and_then(|node| store.node(node));
    let name = node.map_or("(unknown)", |node| node.spec.name.as_str());
    let node_arg = node.map_or_else(|| "NODE".to_owned(), |node| node.shell_safe_name());
    if !task.spec.fenced {
        return format!(
            "waiting for unreachable node {name}, where {}.{} may still write to shared storage; \
             if the node is dead, force its removal (\"ctl node rm --force {node_arg}\")",
            task.service_name, task.slot
        );
    }
    format!(
        "waiting for unreachable node {name} to stop {}.{} when its lease expires (fencing); if \
         the node is dead, force its removal (\"ctl node rm --force {node_arg}\")",
        task.service_name, task.slot
    )
}
