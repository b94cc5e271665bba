//! Lifecycle commands for the containers of tasks.

use std::time::Duration;

use nix::sys::signal::Signal;
use shoal_proto::api::time::system_time;
use shoal_proto::v1::{
    ContainerResponse, EndpointState, ManualState, RestartCondition, Task, TaskState, TaskStatus,
};
use tokio::time::{Instant, sleep};

use super::done;
use crate::node::{Node, StopOptions, TaskCommand};
use crate::ops::OpError;
use crate::{container, task};

/// How long a command waits for the managers, which may be unreachable, to confirm its effect.
const CONFIRM_TIMEOUT: Duration = Duration::from_secs(2);
const CONFIRM_POLL_INTERVAL: Duration = Duration::from_millis(10);
/// Time after a stop in which a forced removal or a rename counts as an attempt to recreate.
const RECREATE_PERIOD: Duration = Duration::from_secs(30);

type Response = Result<ContainerResponse, OpError>;

fn status(node: &Node, task: &Task) -> TaskStatus {
    node.statuses.status(&task.id).unwrap_or_default()
}

/// Returns the error for an operation that only standalone containers support.
pub(super) fn managed(task: &Task) -> OpError {
    OpError::Conflict(format!(
        "{0}.{1} is a container of service {0}, which is managed by the cluster; use \
         \"ctl restart {0}.{1}\", \"ctl service scale {0}=N\" or \"ctl service rm {0}\"",
        task.service_name, task.slot
    ))
}

/// Fails if the stopped standalone container `name` hides a task of that name. A script would
/// otherwise believe that it has stopped the task.
pub(super) fn reject_hidden(node: &Node, name: &str) -> Result<(), OpError> {
    match task::names::holders(node).get(name) {
        Some(id) => Err(OpError::Conflict(format!(
            "a stopped standalone container has the name {name}, and hides the service's container \
             {}; remove or rename the standalone container",
            container::short_id(id)
        ))),
        None => Ok(()),
    }
}

/// Refuses a forced removal or a rename. Tools such as Watchtower stop the container first and give
/// up at this error, so their stop is undone.
pub(super) async fn refuse_recreation(node: &Node, task: &Task) -> OpError {
    let status = status(node, task);
    let age = status.since.and_then(|at| system_time(&at).elapsed().ok());
    if status.is_stopped_manually()
        && !status.state().is_terminal()
        && age.is_some_and(|age| age < RECREATE_PERIOD)
        && run(node, task, TaskCommand::Start).await.is_ok()
    {
        return OpError::Conflict(format!("{}; the container was started again", managed(task)));
    }
    managed(task)
}

/// Carries out a command according to the task's semantics.
pub(super) async fn run(node: &Node, task: &Task, command: TaskCommand) -> Response {
    let is_in_place = task::is_controlled_in_place(task);
    let before = status(node, task);

    match command {
        TaskCommand::Kill(_) | TaskCommand::Pause(true) if before.pid == 0 => {
            Err(OpError::NotRunning)
        }
        TaskCommand::Kill(signal) => {
            let stops = [Signal::SIGKILL as i32, task::stop_signal(node, task).await];
            if is_in_place && stops.contains(&signal) {
                run_in_place(node, task, command).await?;
            } else {
                task::emit_event(&node.events, task, "kill", &[("signal", signal.to_string())]);
                container::send_signal(&node.runtime, &task.id, signal).await?;
            }
            done(&task.id)
        }
        TaskCommand::Pause(paused) if is_in_place => match run_in_place(node, task, command).await?
        {
            response if response.unchanged => {
                let state = if paused { "already" } else { "not" };
                Err(OpError::Conflict(format!("container {} is {state} paused", task::name(task))))
            }
            response => Ok(response),
        },
        TaskCommand::Start if before.manual_state() == ManualState::Paused => Err(OpError::Paused),
        _ if is_in_place => run_in_place(node, task, command).await,
        TaskCommand::Stop(options) | TaskCommand::Restart(options) => {
            let is_restart = matches!(command, TaskCommand::Restart(_));
            end_task(node, task, options, is_restart).await
        }
        TaskCommand::Start | TaskCommand::Pause(_) => Err(managed(task)),
    }
}

/// Stops or restarts a task with Swarm semantics. Warns if the service will replace a stopped task.
async fn end_task(node: &Node, task: &Task, options: StopOptions, restart: bool) -> Response {
    let ended = task::stop_manually(node, task, options, restart).await;
    ended.map_err(|error| OpError::TaskNotRunning(error.to_string()))?;
    task::emit_event(&node.events, task, "stop", &[]);
    let mut response = done(&task.id)?;
    if !restart && task.spec().restart.unwrap_or_default().condition() != RestartCondition::None {
        response.warnings.push(format!(
            "{0}.{1} was stopped, but its service will start a replacement; \"ctl service scale \
             {0}=0\" keeps it stopped",
            task.service_name, task.slot
        ));
    }
    Ok(response)
}

/// Passes a command to the worker of a task with Compose semantics, and waits for its effect.
async fn run_in_place(node: &Node, task: &Task, command: TaskCommand) -> Response {
    if status(node, task).state() >= TaskState::Starting
        && let Ok(result) = node.task_commands.send(&task.id, command).await
    {
        let unchanged = !result?;
        until_confirmed(node, task).await;
        return Ok(ContainerResponse { unchanged, ..done(&task.id)? });
    }
    if status(node, task).state().is_terminal() {
        return Box::pin(run_after_exit(node, task, command)).await;
    }
    Err(OpError::TaskNotRunning(format!(
        "{0}.{1} has no container at present; see \"ctl service ps {0}\"",
        task.service_name, task.slot
    )))
}

/// Waits until the task's endpoint shows whether it has a process. Published ports then work after
/// a start, and a deploy that follows a stop sees the stop.
async fn until_confirmed(node: &Node, task: &Task) {
    let deadline = Instant::now() + CONFIRM_TIMEOUT;
    let is_outdated = || {
        let state =
            node.statuses.assignments().endpoints.get(&task.id).map(|endpoint| endpoint.state());
        state.is_some_and(|state| {
            // The endpoint of a task without a process is `Starting`.
            let shows_process = state != EndpointState::Starting;
            let has_process = status(node, task).pid != 0;
            shows_process != has_process
        })
    };
    while is_outdated() && Instant::now() < deadline {
        sleep(CONFIRM_POLL_INTERVAL).await;
    }
}

/// Applies a command to a terminated task. Its status tells the next task in its slot whether to
/// start, so that a stop also ends a crash loop.
async fn run_after_exit(node: &Node, task: &Task, command: TaskCommand) -> Response {
    let before = status(node, task);
    let is_start = match command {
        TaskCommand::Start | TaskCommand::Restart(_) => true,
        TaskCommand::Stop(_) | TaskCommand::Kill(_) => false,
        TaskCommand::Pause(_) => return Err(OpError::NotRunning),
    };
    let save = |status: &TaskStatus| {
        node.statuses.save_status(&task.id, status).map_err(anyhow::Error::from)
    };

    // Save before checking whether a successor has started: it reads the status after it has
    // reported that it is starting.
    let has_successor = task::live_successor(node, task).is_some();
    save(&status_after_command(task, &before, is_start, has_successor)?)?;
    let started = task::live_successor(node, task)
        .filter(|next| status(node, next).state() >= TaskState::Starting);

    let slot = format!("{}.{}", task.service_name, task.slot);
    let warning = match started {
        // A script starts the ID that it has stopped, even if a backup has replaced the task.
        Some(next) if is_start && before.is_stopped_manually() => {
            let response = run(node, &next, command).await;
            if response.is_err() {
                save(&before)?;
            }
            return response;
        }
        Some(_) if is_start => return Err(ended(task)),
        Some(_) => Some(format!("a newer container of {slot} is not affected")),
        None => is_start.then(|| format!("{slot} starts with its next task")),
    };
    let warnings = Vec::from_iter(warning);
    Ok(ContainerResponse { id: task.id.clone(), warnings, unchanged: !is_start })
}

/// Returns the status that records a start or a stop of a terminated task. Refuses a start that no
/// later task would carry out.
fn status_after_command(
    task: &Task,
    before: &TaskStatus,
    is_start: bool,
    has_successor: bool,
) -> Result<TaskStatus, OpError> {
    let is_retried =
        before.state() != TaskState::Shutdown && task.desired_state() == TaskState::Shutdown;
    let has_next_task = has_successor || (is_retried && before.is_stopped_manually());
    if is_start && !has_next_task {
        return Err(ended(task));
    }

    let mut after = before.clone();
    after.set_manual_state(if is_start { ManualState::Unspecified } else { ManualState::Stopped });
    Ok(after)
}

/// Returns the error for a start of a terminated task.
fn ended(task: &Task) -> OpError {
    OpError::TaskNotRunning(format!(
        "this task of {0}.{1} has ended; use \"ctl service start {0}\", or \
         \"ctl service update --force {0}\" to repeat a completed command",
        task.service_name, task.slot
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_an_accepted_start_clears_a_manual_stop() {
        use TaskState::{Failed, Running, Shutdown};

        for (state, desired, has_successor, is_accepted) in [
            (Failed, Shutdown, false, true),
            (Shutdown, Shutdown, true, true),
            (Shutdown, Shutdown, false, false),
            (Failed, Running, false, false),
        ] {
            let mut task = Task::default();
            task.set_desired_state(desired);
            let mut stopped = TaskStatus::default();
            stopped.set_state(state);
            stopped.set_manual_state(ManualState::Stopped);

            let to_save = status_after_command(&task, &stopped, true, has_successor).ok();
            let expected = is_accepted.then_some(ManualState::Unspecified);
            assert_eq!(to_save.map(|status| status.manual_state()), expected, "{state:?}");
        }
    }
}
