//! Prints the last log lines of failed tasks, which usually explain more than the exit code.

use std::time::Duration;

use shoal_proto::api::time::system_time;
use shoal_proto::v1::{
    AwaitedService, Health, ListTasksRequest, LogOptions, LogsRequest, ServiceProgress, Task,
    TaskState,
};
use tokio_stream::StreamExt;

use crate::client::Client;
use crate::ui::output;

/// Number of log lines shown per service.
const TAIL_LINES: u64 = 10;
/// Timeout for fetching a service's logs, since its node may be unreachable.
const FETCH_TIMEOUT: Duration = Duration::from_secs(3);

/// Prints the log tail of a failed task for each service that did not converge. Errors are ignored
/// because the failure reason is printed anyway.
pub(super) async fn print(
    client: &mut Client,
    awaited: &[AwaitedService],
    progress: &[ServiceProgress],
) {
    for service in awaited {
        let mut missing = progress.iter().filter(|entry| entry.up < entry.desired);
        let is_missing = missing.any(|entry| entry.name == service.name);
        let _ = tokio::time::timeout(FETCH_TIMEOUT, print_for_service(client, service, is_missing))
            .await;
    }
}

async fn print_for_service(
    client: &mut Client,
    service: &AwaitedService,
    is_missing: bool,
) -> Option<()> {
    let request = ListTasksRequest { service: service.name.clone(), ..ListTasksRequest::default() };
    let tasks = client.list(request).await.ok()?;
    // A rolled-back service has all its replicas, but none with the requested spec.
    if !is_missing && tasks.iter().any(|task| is_up_to_date(task, service)) {
        return None;
    }

    let failed = tasks.into_iter().find(|task| has_failed(task, service))?;
    let options = LogOptions { tail: Some(TAIL_LINES), ..LogOptions::default() };
    let request = LogsRequest { task: failed.id, options: Some(options), ..LogsRequest::default() };

    let mut entries = client.control.logs(request).await.ok()?.into_inner();
    while let Some(entry) = entries.next().await {
        let entry = entry.ok().filter(|entry| entry.error.is_empty())?;
        let line = String::from_utf8_lossy(&entry.line);
        output::note(format!("{}.{} | {line}", entry.service_name, entry.slot));
    }
    Some(())
}

fn is_up_to_date(task: &Task, service: &AwaitedService) -> bool {
    let state = task.status.as_ref().map_or(TaskState::New, |status| status.state());
    task.spec_version == service.spec_version
        && task.desired_state() <= TaskState::Running
        && matches!(state, TaskState::Running | TaskState::Complete)
}

/// Returns whether `task` has the awaited spec version and failed or started unhealthy after the
/// change.
fn has_failed(task: &Task, service: &AwaitedService) -> bool {
    let status = task.status();
    let is_broken = status.state() == TaskState::Failed || status.health() == Health::Unhealthy;
    let is_recent =
        status.since.as_ref().map(system_time) >= service.since.as_ref().map(system_time);
    is_broken && is_recent && task.spec_version == service.spec_version
}
