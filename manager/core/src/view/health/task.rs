//! Judges a task.

use std::time::Duration;

use shoal_proto::Timestamp;
use shoal_proto::api::time::{system_time, timestamp};
use shoal_proto::v1::{
    Health, HealthState, HealthVerdict, ManualState, NodeState, OomKills, RecentProblem, TaskState,
};

use super::verdict;
use crate::orchestrator::diagnosis::STABLE_PERIOD;
use crate::store::{Store, Task};

pub(in crate::view) fn judge(store: &Store, task: &Task) -> HealthVerdict {
    let state = state(store, task);
    let is_up = task.state() == TaskState::Running
        && matches!(state, HealthState::Running | HealthState::Starting);
    let recent_problems = if is_up { recent_problems(task) } else { Vec::new() };
    HealthVerdict { recent_problems, ..verdict(state) }
}

fn state(store: &Store, task: &Task) -> HealthState {
    let status = &task.status;
    let node = task.node.and_then(|id| store.node(id)).map(|node| node.status.state());
    match task.state() {
        TaskState::Failed | TaskState::Rejected if status.oom_killed => HealthState::OutOfMemory,
        TaskState::Failed | TaskState::Rejected => HealthState::Failed,
        TaskState::Complete => HealthState::Completed,
        state if state.is_terminal() => HealthState::Stopped,
        // The last report of a node that is not connected may be outdated.
        _ if node == Some(NodeState::Down) => HealthState::Lost,
        _ if node == Some(NodeState::Unknown) => HealthState::Unknown,
        _ if task.desired > TaskState::Running => HealthState::Stopping,
        _ if status.is_stopped_manually() => HealthState::Stopped,
        _ if status.manual_state() == ManualState::Paused => HealthState::Paused,
        _ if status.health() == Health::Unhealthy => HealthState::Unhealthy,
        TaskState::Running if status.awaits_ports() => HealthState::Starting,
        TaskState::Running => HealthState::Running,
        _ if task.failures > 0 => HealthState::Retrying,
        _ if !task.waiting_for.is_empty() => HealthState::Waiting,
        state if state <= TaskState::Pending => HealthState::Pending,
        _ => HealthState::Starting,
    }
}

/// Returns the problems that matter for as long as the corresponding alerts would.
fn recent_problems(task: &Task) -> Vec<RecentProblem> {
    let problem = |label: &str, at: Option<Timestamp>, period: Duration| {
        let expires_at = system_time(&at?).checked_add(period).map(timestamp);
        Some(RecentProblem { label: label.to_owned(), expires_at })
    };
    let restarted_at = task.status.since.filter(|_| task.failures > 0);
    let killed_at = task.status.oom_kills.and_then(|kills| kills.last_at);

    let restart = problem("restarted", restarted_at, STABLE_PERIOD);
    let kill = problem("OOM kill", killed_at, OomKills::ALERT_PERIOD);
    restart.into_iter().chain(kill).collect()
}
