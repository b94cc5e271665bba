//! Warns about tasks that a command has had killed after their stop grace period.

use std::time::{Duration, SystemTime};

use shoal_proto::api::time::timestamp;
use shoal_proto::v1::{KilledTask, WatchHistoryRequest};

use crate::client::Client;
use crate::ui::output;

/// Bounds the read, which lasts until the manager's clock has caught up with that of this machine.
const HISTORY_TIMEOUT: Duration = Duration::from_secs(2);

/// The tasks that a command has stopped.
#[derive(Debug, Clone, Copy)]
pub(crate) enum Stopped<'a> {
    /// The tasks of the services with these full names.
    Services(&'a [String]),
    /// The tasks on the node with this name.
    Node(&'a str),
}

/// Returns the warning about `task`.
pub(crate) fn warning(task: &KilledTask) -> String {
    format!("warning: {task}; handle the stop signal, or raise the period")
}

/// Prints a warning for each of the `stopped` tasks that was killed since `since`. Reads the event
/// history, because a removed task is deleted as soon as it has stopped. Ignores errors, because the
/// command has succeeded.
pub(crate) async fn report(client: &Client, stopped: Stopped<'_>, since: SystemTime) {
    let (since, until) = (Some(timestamp(since)), Some(timestamp(SystemTime::now())));
    let mut control = client.control.clone();
    let read = async {
        let request = WatchHistoryRequest { since, until, after: 0 };
        let Ok(response) = control.watch_history(request).await else { return };
        let mut entries = response.into_inner();

        while let Ok(Some(entry)) = entries.message().await {
            let is_stopped = match stopped {
                Stopped::Services(names) => {
                    names.iter().any(|name| entry.attribute("service") == Some(name.as_str()))
                }
                Stopped::Node(name) => entry.attribute("node") == Some(name),
            };
            if is_stopped && let Some(task) = entry.killed_task() {
                output::note(warning(&task));
            }
        }
    };
    let _ = tokio::time::timeout(HISTORY_TIMEOUT, Box::pin(read)).await;
}
