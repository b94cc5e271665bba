//! Emits Docker's container events for tasks. Tools such as Traefik discover containers by them.

use shoal_proto::v1::{Health, Task, TaskState, TaskStatus};

use crate::node::EventLog;

/// Records an event of a task's container.
pub(crate) fn emit_event(events: &EventLog, task: &Task, action: &str, more: &[(&str, String)]) {
    let Some(spec) = task.spec.as_ref().and_then(|spec| spec.container.as_ref()) else { return };
    let name = super::names::compose_name(task).unwrap_or_else(|| super::name(task));
    let labels = super::labels(task, spec.labels.clone());
    events.add_container(action, (&task.id, &name), &spec.image, labels, more);
}

/// Records the events for a change of a task's status.
pub(super) fn emit_changes(
    events: &EventLog,
    task: &Task,
    before: &TaskStatus,
    after: &TaskStatus,
) {
    let has_exited = before.pid != 0 && after.pid == 0;
    let became = |health| before.health() != health && after.health() == health;
    for (action, occurred) in [
        ("create", before.state() < TaskState::Starting && after.state() == TaskState::Starting),
        ("start", before.pid == 0 && after.pid != 0),
        ("health_status: healthy", became(Health::Healthy)),
        ("health_status: unhealthy", became(Health::Unhealthy)),
    ] {
        if occurred {
            emit_event(events, task, action, &[]);
        }
    }
    if let Some(kills) = after.oom_kills
        && let added @ 1.. = kills.added_since(before.oom_kills)
    {
        emit_event(events, task, "oom", &kills.event_attributes(added));
    }
    if has_exited {
        let code = after.exit_code.unwrap_or_default();
        emit_event(events, task, "die", &[("exitCode", code.to_string())]);
    }
}
