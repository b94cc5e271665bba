//! Runs a dump command in a task's container and saves its output.

use std::path::Path;

use shoal_files::free_space::FreeSpaceGuard;
use shoal_proto::v1::{BackupDump, Task, TaskState};
use shoal_runtime::{ConsoleEvent, ExecMode, ExecRequest};
use tokio::io::AsyncWriteExt;

use super::BackupError;
use crate::container::health::failure;
use crate::node::Node;
use crate::task;

/// Maximum bytes to keep from the end of the command's standard error.
const MAX_ERROR_BYTES: usize = 1024;

/// Writes the dump to `path`. Succeeds only if the command prints something and exits with code 0.
pub(super) async fn write(
    node: &Node,
    volume: &str,
    dump: &BackupDump,
    path: &Path,
) -> Result<(), BackupError> {
    let task = running_task(node, volume, &dump.service);
    let task = task.ok_or_else(|| BackupError::NoTask(dump.service.clone()))?;
    let unwritable = |source| BackupError::Write { path: path.to_owned(), source };
    let mut file = tokio::fs::File::create(path).await.map_err(unwritable)?;

    let request = ExecRequest {
        args: dump.command.clone(),
        user: dump.user.clone(),
        mode: ExecMode::Attach,
        ..ExecRequest::default()
    };
    // Dropping the streams hangs up the command.
    let started = node.runtime.exec_attached(&task.id, request).await;
    let (_, mut output, _input) = started.map_err(|error| BackupError::Dump(error.to_string()))?;

    let mut space = FreeSpaceGuard::new();
    let mut errors = Vec::new();
    let mut is_empty = true;
    let reason = loop {
        match output.next().await {
            Ok(Some(ConsoleEvent::Stdout(data))) => {
                is_empty &= data.is_empty();
                space.charge(&file, data.len() as u64).map_err(unwritable)?;
                file.write_all(&data).await.map_err(unwritable)?;
            }
            Ok(Some(ConsoleEvent::Stderr(data))) => {
                errors.extend(data);
                errors.drain(..errors.len().saturating_sub(MAX_ERROR_BYTES));
            }
            Ok(Some(ConsoleEvent::Exited(exit))) => match (exit.code, is_empty) {
                (0, false) => return file.flush().await.map_err(unwritable),
                (0, true) => break "it wrote nothing to standard output".to_owned(),
                (code, _) => break failure(code, &String::from_utf8_lossy(&errors)),
            },
            Ok(None) | Err(_) => break "lost the connection to the container".to_owned(),
        }
    };

    Err(BackupError::Dump(reason))
}

fn running_task(node: &Node, volume: &str, service: &str) -> Option<Task> {
    task::all(node).into_iter().find(|task| {
        task.service_name == service
            && mounts(task, volume)
            && node.statuses.status(&task.id).is_some_and(|status| {
                status.state() == TaskState::Running && !status.is_suspended()
            })
    })
}

/// Returns whether a task mounts the volume. Shared storage is mounted without a claim.
fn mounts(task: &Task, volume: &str) -> bool {
    let containers = task.spec.iter().flat_map(|spec| &spec.container);
    containers.flat_map(|container| &container.mounts).any(|mount| {
        let claim = task.volume_claims.iter().find(|claim| claim.target == mount.target);
        claim.map_or(&mount.source, |claim| &claim.name) == volume
    })
}
