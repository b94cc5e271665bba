//! What a program has written before it failed: mostly the reason, which no exit code tells.

use std::time::Duration;

use shoal_proto::api::time::system_time;
use shoal_proto::v1::{
    AwaitedService, ListTasksRequest, LogOptions, LogsRequest, ServiceProgress, Task, TaskState,
};
use tokio_stream::StreamExt;

use crate::client::Client;
use crate::ui::output;

/// Lines of each service.
const LINES: i64 = 10;
/// A node that is out of reach keeps its logs to itself.
const PATIENCE: Duration = Duration::from_secs(3);

/// Shows the end of a failed task's log for each service that is not as asked for. What can't be had is left
/// out: why it failed is told in any case.
pub(super) async fn tell(
    client: &mut Client,
    awaited: &[AwaitedService],
    progress: &[ServiceProgress],
) {
    for service in awaited {
        let mut missing = progress.iter().filter(|one| one.up < one.wanted);
        let is_missing = missing.any(|one| one.name == service.name);
        let _ = tokio::time::timeout(PATIENCE, tell_of(client, service, is_missing)).await;
    }
}

async fn tell_of(client: &mut Client, service: &AwaitedService, is_missing: bool) -> Option<()> {
    let request = ListTasksRequest { service: service.name.clone(), ..ListTasksRequest::default() };
    let tasks = client.control.list_tasks(request).await.ok()?.into_inner().tasks;
    // One that was rolled back has all its tasks, but none is what was asked for.
    if !is_missing && tasks.iter().any(|task| is_well(task, service)) {
        return None;
    }
    let failed = tasks.into_iter().find(|task| has_failed(task, service))?;
    let options = LogOptions { tail: LINES, ..LogOptions::default() };
    let request = LogsRequest { task: failed.id, options: Some(options), ..LogsRequest::default() };
    let mut entries = client.control.logs(request).await.ok()?.into_inner();
    while let Some(entry) = entries.next().await {
        let entry = entry.ok().filter(|entry| entry.error.is_empty())?;
        let line = String::from_utf8_lossy(&entry.line);
        output::note(format!("{}.{} | {line}", entry.service_name, entry.slot));
    }
    Some(())
}

fn is_well(task: &Task, service: &AwaitedService) -> bool {
    let state = task.status.as_ref().map_or(TaskState::New, |status| status.state());
    task.spec_version == service.spec_version
        && matches!(state, TaskState::Running | TaskState::Complete)
}

/// Since the change that is waited for, and of what it has asked for.
fn has_failed(task: &Task, service: &AwaitedService) -> bool {
    let status = task.status.clone().unwrap_or_default();
    status.state() == TaskState::Failed
        && task.spec_version == service.spec_version
        && status.since.as_ref().map(system_time) >= service.since.as_ref().map(system_time)
}
