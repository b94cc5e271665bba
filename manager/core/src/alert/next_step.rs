//! Chooses an alert's next step from the state that caused the problem, never from an error's text.

pub(super) mod disk;
pub(super) mod mirror;

use std::sync::Arc;

use shoal_proto::v1::{
    Health, NodeAvailability, NodeState, Remedy, RemedyKind, TaskActivity, TaskState,
    VolumeOperation, VolumeOperationKind,
};
use shoal_proto::{Advice, advice};

use super::planned;
use crate::orchestrator::{manual_stop, rerun};
use crate::rules::oom_kills;
use crate::rules::placement::{PlacementRules, Violation};
use crate::store::{Node, Service, Store, Task, Volume};
use crate::volume::advice::choices_with_consent;
use crate::volume::placement;
use crate::volume::unavailable::Unavailable;

/// Returns the next step for a task that has terminated.
pub(super) fn exited(task: &Task) -> Advice {
    let name = &task.service_name;
    let status = &task.status;
    if status.oom_killed {
        return out_of_memory(task);
    }

    match (task.state(), status.health(), status.exit_code) {
        (TaskState::Rejected, ..) => advice!(
            "No container was started. Fix the image, mount or setting that `{errors}` names.",
            errors = task_errors(name)
        ),
        (TaskState::Complete, ..) => "Keep the command in the foreground. If it is meant to exit, \
                                      set `restart: on-failure` or make it a job."
            .into(),
        (_, _, Some(126 | 127)) => {
            "Check that the command exists in the image and is executable.".into()
        }
        (_, Health::Unhealthy, _) => unhealthy(task),
        (_, Health::Starting, _) if !status.failed_during_startup => {
            advice!(
                "{check} If it needs longer to start, raise `start_period`.",
                check = unhealthy(task)
            )
        }
        _ => read_logs(name),
    }
}

/// Returns the next step for a task with an OOM kill.
pub(super) fn out_of_memory(task: &Task) -> Advice {
    if oom_kills::of_task(task).is_some_and(|kills| kills.reached_limit) {
        let raise = RemedyKind::RaiseMemoryLimit.of(&task.service_name);
        return advice!("Raise the limit: `{raise}`.", raise = raise);
    }
    advice!(
        "Find what fills its node with `{usage}`.",
        usage = RemedyKind::Nodes.with_command("", "ctl stats")
    )
}

fn read_logs(service: &str) -> Advice {
    advice!("Find the cause with `{logs}`.", logs = RemedyKind::ServiceLogs.of(service))
}

/// Returns the action that shows the complete errors of a service's tasks.
fn task_errors(service: &str) -> Remedy {
    RemedyKind::ServiceTasks.with_command(service, &format!("ctl service ps --no-trunc {service}"))
}

/// Returns the next step for a task that fails its health check.
pub(super) fn unhealthy(task: &Task) -> Advice {
    advice!(
        "See the health check's command and output with `{tasks}`.",
        tasks = RemedyKind::ServiceTasks.of(&task.service_name)
    )
}

/// Returns the next step for a task that its restart policy does not replace.
pub(super) fn not_restarted(task: &Task) -> Advice {
    let restart = advice!(
        "Start it again with `{restart}`",
        restart = RemedyKind::RestartService.of(&task.service_name)
    );
    match task.state() {
        TaskState::Complete => advice!(
            "{restart}, and set `restart: always`. If it is meant to exit, set `deploy.mode: \
             replicated-job`.",
            restart = restart
        ),
        TaskState::Shutdown => {
            advice!("{restart} if its command is safe to repeat.", restart = restart)
        }
        _ => advice!("{fix} {restart}.", fix = exited(task), restart = restart),
    }
}

/// Returns the next step for a job whose last run has failed.
pub(super) fn failed_job(store: &Store, job: &Service) -> Advice {
    let failed = store.service_tasks(job.id).filter(|task| {
        task.job_iteration == job.job.iteration
            && matches!(task.state(), TaskState::Failed | TaskState::Rejected)
    });
    let name = &job.spec.name;
    let rerun = Remedy::rerun_job(name);
    let last = failed.max_by_key(|task| task.order());
    let step = last.map_or_else(|| read_logs(name), |task| exited(task));
    advice!("{step} Rerun the job with `{rerun}`.", step = step, rerun = rerun)
}

/// Returns the next step for a service whose newest task has not started.
pub(super) fn not_running(store: &Store, service: &Service, task: &Task) -> Advice {
    if let Some(other) = planned::failed_dependency(store, service, task) {
        let name = &other.spec.name;
        return match manual_stop::is_stopped_by_operator(store, other) {
            true => advice!(
                "Start its dependency with `{start}`.",
                start = RemedyKind::StartService.of(name)
            ),
            false => advice!(
                "Fix its dependency first: see `{tasks}`.",
                tasks = RemedyKind::ServiceTasks.of(name)
            ),
        };
    }
    let node = task.node.and_then(|id| store.node(id));
    node.and_then(|node| unavailable_node(node)).unwrap_or_else(|| match task.status.activity() {
        TaskActivity::PullingImage => "Check the node's connection to the registry.".into(),
        TaskActivity::AwaitingHealthCheck => unhealthy(task),
        TaskActivity::AwaitingPorts => match task.status.missing_port() {
            Some(port) => crate::ingress::health::refused(&task.service_name, port).next_step,
            None => read_logs(&task.service_name),
        },
        _ => advice!(
            "See what it waits for with `{tasks}`.",
            tasks = RemedyKind::ServiceTasks.of(&task.service_name)
        ),
    })
}

/// Returns how to make a node accept tasks, or `None` if it does.
fn unavailable_node(node: &Node) -> Option<Advice> {
    let name = node.shell_safe_name();
    if !node.is_connected() {
        Some(format!("Bring node {name} back.").into())
    } else if node.spec.availability() != NodeAvailability::Active {
        Some(advice!("Run `{activate}`.", activate = RemedyKind::ActivateNode.of(&name)))
    } else {
        node.condition().map(|_| format!("Free disk space on node {name}.").into())
    }
}

/// Returns the next step for a task that has found no node.
pub(super) fn unschedulable(store: &Store, task: &Task) -> Advice {
    let see_error =
        advice!("Follow the advice in `{errors}`.", errors = task_errors(&task.service_name));
    if task.state() < TaskState::Pending {
        return "Free the address or port that the error names, or use a larger subnet.".into();
    }
    let data = match placement::for_task(store, task) {
        Ok(data) => data,
        Err(error) => return unavailable_data(store, &error).unwrap_or(see_error),
    };

    let rules = PlacementRules::for_task(store, task);
    let nodes = Vec::from_iter(store.nodes().filter(|node| {
        task.pinned_node.is_none_or(|id| id == node.id)
            && rules.violation(node).is_none()
            && data.iter().all(|requirement| requirement.allows(node.id))
    }));
    let lacks_image = |node: &Node| {
        matches!(rules.violation(node), Some(Violation::Image(_)))
            && data.iter().all(|requirement| requirement.allows(node.id))
    };

    let step = match nodes.iter().find_map(|node| unavailable_node(node)) {
        Some(step) if nodes.iter().all(|node| unavailable_node(node).is_some()) => step,
        Some(step) => {
            advice!(
                "{step} If that is not enough: {next}",
                step = step,
                next = capacity(task).map_or(see_error, Advice::from)
            )
        }
        None if nodes.is_empty() && store.nodes().any(|node| lacks_image(node)) => {
            "Deploy an image that supports the node's platform, or add a node that can run it."
                .into()
        }
        None if nodes.is_empty() => {
            advice!(
                "Change the service's constraints or platform, or label a node with `{label}`.",
                label = RemedyKind::LabelNode.of("")
            )
        }
        None => capacity(task).map_or(see_error, Advice::from),
    };
    with_data_advice(store, step, &data, &nodes)
}

/// Adds to `step` what an operator can do about the data that ties a task to `nodes`.
fn with_data_advice(
    store: &Store,
    step: Advice,
    data: &[placement::Requirement],
    nodes: &[&Arc<Node>],
) -> Advice {
    // Prefer a named volume, because a host path cannot be moved.
    let pinned = data.iter().filter(|requirement| requirement.only.is_some());
    let volume = pinned
        .filter_map(|requirement| store.volume(requirement.record?))
        .min_by_key(|volume| volume.is_path());

    // A host that was shut down returns with its data.
    if nodes.iter().any(|node| node.is_shutting_down()) {
        return step;
    }
    match volume {
        Some(volume) if nodes.iter().any(|node| node.status.state() == NodeState::Down) => {
            advice!("{step} {replace}", step = step, replace = lost_data(store, volume))
        }
        Some(volume) if !volume.is_path() => {
            advice!(
                "{step} Or run `{relocate}`.",
                step = step,
                relocate = Remedy::move_volume(&volume.unique_name())
            )
        }
        _ => step,
    }
}

/// Returns a waiting task's error without the advice about its data. A recovery message repeats the
/// alert's summary, and must not suggest replacing a volume that is back.
pub(super) fn without_advice(task: &Task) -> &str {
    match task.status.cause.as_str() {
        "" => &task.status.error,
        cause => cause,
    }
}

/// Returns the next step for a task that does not fit on its nodes, or `None` if none of its
/// settings can be the reason. The step is specific if only one setting can be.
fn capacity(task: &Task) -> Option<&'static str> {
    let spec = &task.spec;
    let placement = spec.placement();
    let limits = [
        (
            spec.reservations.is_some_and(|all| all != Default::default())
                || !spec.generic_reservations.is_empty(),
            "Lower the service's reservations, or add a node.",
        ),
        (
            task.ports.iter().any(|port| port.is_fixed_host_port()),
            "Publish another host port, run fewer replicas, or add a node.",
        ),
        (placement.max_replicas_per_node > 0, "Raise `max_replicas_per_node`, or add a node."),
        (!placement.affinities.is_empty(), "Relax the service's affinity rules, or add a node."),
    ];

    let mut steps = limits.into_iter().filter(|(applies, _)| *applies).map(|(_, step)| step);
    let first = steps.next()?;
    if steps.next().is_some() {
        return Some("Relax the limit that the error names, or add a node.");
    }
    Some(first)
}

fn unavailable_data(store: &Store, error: &Unavailable) -> Option<Advice> {
    let lost = |name: &str| {
        crate::rules::lookup::volume(store, name).ok().map(|volume| lost_data(store, volume))
    };
    Some(match error {
        Unavailable::NodeRemoved { name, node, .. } => {
            advice!(
                "Rejoin the host of {node} and run `ctl node reclaim NODE`. {replace}",
                replace = lost(name)?
            )
        }
        Unavailable::Missing { name, node, .. } => {
            advice!(
                "Mount the volume's disk on {node} and restart its agent. {replace}",
                replace = lost(name)?
            )
        }
        Unavailable::Deleted { name, .. } => lost(name)?,
        Unavailable::External { name } => format!("Run `ctl volume create {name}`.").into(),
        _ => return None,
    })
}

/// Lists the ways to replace a volume's data, starting with its backup.
fn lost_data(store: &Store, volume: &Volume) -> Advice {
    let reruns = |time| {
        let one_shots = rerun::outdated(store, volume, time);
        one_shots.iter().map(|service| service.spec.name.clone()).collect::<Vec<_>>()
    };
    let choices = choices_with_consent(store, volume, '`', reruns);
    let step = Advice::from(format!("If the data is lost, {choices}."));
    step.with_action(RemedyKind::Volume, &volume.unique_name())
}

/// Names what a volume operation depends on.
fn dependencies(volume: &Volume, operation: &VolumeOperation) -> &'static str {
    match operation.job(&volume.name).and_then(|job| job.policy.as_ref()) {
        Some(policy) if policy.dump.is_some() => "the dump command and the repository",
        Some(_) => "the repository",
        None => match operation.kind() {
            VolumeOperationKind::Move | VolumeOperationKind::Switch => {
                "both nodes and their connection"
            }
            VolumeOperationKind::Convert => "the disk of the volume's node",
            _ => "the client that sends the data",
        },
    }
}

/// Returns the next step for a volume operation that takes too long.
pub(super) fn slow(volume: &Volume, operation: &VolumeOperation) -> String {
    let parts = dependencies(volume, operation);
    let kind = operation.kind();
    let name = volume.unique_name();
    format!("Check {parts}. You can cancel the {kind} (`ctl volume cancel {name}`).")
}

/// Returns the next step for a volume whose last backup has failed.
pub(super) fn failed_backup(store: &Store, volume: &Volume) -> Advice {
    let node = volume.node.and_then(|id| store.node(id));
    let fix = match node.filter(|node| node.status.state() == NodeState::Down) {
        Some(node) => format!("Bring node {} back", node.shell_safe_name()),
        None => "Fix the cause".into(),
    };
    advice!(
        "{fix}, then run `{backup}`.",
        backup = RemedyKind::BackUpVolume.of(&volume.unique_name())
    )
}
