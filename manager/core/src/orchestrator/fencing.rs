//! Decides when tasks on down nodes may be replaced.
//!
//! A fenced task is replaced only once it has certainly stopped: either its node has received the
//! shutdown, or the node has been unreachable for longer than the fencing lease. The lease is
//! measured on a monotonic clock from when this leader first saw the node down, because managers'
//! wall clocks differ and can jump.

use std::collections::BTreeMap;
use std::time::{Duration, SystemTime};

use shoal_proto::NodeId;

use crate::rules::settings::Settings;
use crate::store::{Store, Task};

/// Safety margin for leases that a partitioned leader renewed after its successor was elected.
const MARGIN: Duration = Duration::from_secs(2);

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
    /// The task is fenced and may still be running until the given time.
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
        if !task.spec.fenced || store.has_failed_over(task) {
            return Lost::Gone;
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

/// Returns the waiting message for the replacement of a fenced task.
pub(super) fn waiting_reason(store: &Store, task: &Task) -> String {
    let node = task.node.and_then(|node| store.node(node));
    let name = node.map_or("(unknown)", |node| node.spec.name.as_str());
    let node_arg = node.map_or_else(|| "NODE".to_owned(), |node| node.shell_safe_name());
    format!(
        "waiting for unreachable node {name} to stop {}.{} when its lease expires (fencing); if \
         the node is dead, run \"ctl node rm --force {node_arg}\"",
        task.service_name, task.slot
    )
}
