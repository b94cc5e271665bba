//! Names and states of containers and tasks, as listings display them and filters match them.

use shoal_proto::v1::{ContainerStatus, Health, Task, TaskState};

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
