//! Names and states of containers and tasks, as listings display them and filters match them.

use shoal_proto::Timestamp;
use shoal_proto::api::time::system_time;
use shoal_proto::v1::{
    ContainerStateInfo, ContainerStatus, ContainerSummary, Health, Task, TaskState,
};

use crate::text::human_duration;

/// Returns Docker's name for a container status.
pub fn status_name(status: ContainerStatus) -> &'static str {
    match status {
        ContainerStatus::Created => "created",
        ContainerStatus::Running => "running",
        ContainerStatus::Paused => "paused",
        ContainerStatus::Restarting => "restarting",
        ContainerStatus::Exited => "exited",
        ContainerStatus::Removing => "removing",
    }
}

/// Returns Docker's name for a health status.
pub fn health_name(health: Health) -> &'static str {
    match health {
        Health::None => "none",
        Health::Starting => "starting",
        Health::Healthy => "healthy",
        Health::Unhealthy => "unhealthy",
    }
}

/// Returns the name that the Docker API shows for a container.
pub fn docker_name(container: &ContainerSummary) -> &str {
    if container.compose_name.is_empty() { &container.name } else { &container.compose_name }
}

/// Returns all names of a container. Those of a task include `SERVICE.SLOT` and its Compose name.
pub(crate) fn all_names(container: &ContainerSummary) -> [&str; 3] {
    let slot = container.name.strip_suffix(&container.id).and_then(|rest| rest.strip_suffix('.'));
    [&container.name, docker_name(container), slot.unwrap_or(&container.name)]
}

/// Returns whether the container is running, paused or waiting to restart.
pub fn is_up(container: &ContainerSummary) -> bool {
    let status = container.state.as_ref().map(|state| state.status()).unwrap_or_default();
    use ContainerStatus::{Paused, Restarting, Running};
    matches!(status, Running | Paused | Restarting)
}

/// Formats a status as Docker does, such as `Up 5 minutes (healthy)`.
pub fn status_text(state: &ContainerStateInfo, now: &Timestamp) -> String {
    let age = |stamp: &Timestamp| {
        human_duration(system_time(now).duration_since(system_time(stamp)).unwrap_or_default())
    };
    let since = |stamp: &Option<Timestamp>| {
        stamp.map(|stamp| format!("{} ago", age(&stamp))).unwrap_or_default()
    };
    let up = || state.started_at.as_ref().map(age).unwrap_or_default();
    match state.status() {
        ContainerStatus::Created => "Created".to_owned(),
        ContainerStatus::Running => match state.health() {
            Health::None => format!("Up {}", up()),
            Health::Starting => format!("Up {} (health: starting)", up()),
            known => format!("Up {} ({})", up(), health_name(known)),
        },
        ContainerStatus::Paused => format!("Up {} (Paused)", up()),
        ContainerStatus::Restarting => {
            format!("Restarting ({}) {}", state.exit_code, since(&state.finished_at))
        }
        ContainerStatus::Exited => {
            format!("Exited ({}) {}", state.exit_code, since(&state.finished_at))
        }
        ContainerStatus::Removing => "Removal In Progress".to_owned(),
    }
}

/// Returns a task's display name, `SERVICE.SLOT`.
pub fn name_of(task: &Task) -> String {
    format!("{}.{}", task.service_name, task.slot)
}

/// Returns the task's last observed state.
pub fn state(task: &Task) -> TaskState {
    task.status.as_ref().map_or(TaskState::New, |status| status.state())
}

/// Returns the desired state to display, which is at least `Shutdown` for a terminated task.
pub fn desired(task: &Task) -> TaskState {
    match state(task).is_terminal() {
        true => task.desired_state().max(TaskState::Shutdown),
        false => task.desired_state(),
    }
}

/// Returns the task's health. A task that terminated before becoming healthy counts as unhealthy.
pub fn health(task: &Task) -> Health {
    match task.status.as_ref().map_or(Health::None, |status| status.health()) {
        Health::Starting if state(task).is_terminal() => Health::Unhealthy,
        health => health,
    }
}
