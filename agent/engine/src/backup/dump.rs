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
/// Maximum bytes to keep from the start of the dump. A longer dump never counts as empty.
const MAX_HEAD_BYTES: usize = 64;
/// The magic number of gzip, bzip2, xz and zstd, each with the size of its output for empty input.
const EMPTY_ARCHIVES: [(&[u8], usize); 4] =
    [(b"\x1f\x8b", 20), (b"BZh", 14), (b"\xfd7zXZ", 32), (b"\x28\xb5\x2f\xfd", 13)];

/// Writes the dump to `path`. Succeeds only if the command prints data and exits with code 0.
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
        ends_children_first: true,
        ..ExecRequest::default()
    };
    // Dropping the streams hangs up the command.
    let started = node.runtime.exec_attached(&task.id, request).await;
    let (_, mut output, _input) = started.map_err(|error| BackupError::Dump(error.to_string()))?;

    let mut space = FreeSpaceGuard::new();
    let mut errors = Vec::new();
    let mut head = Vec::new();
    let reason = loop {
        match output.next().await {
            Ok(Some(ConsoleEvent::Stdout(data))) => {
                head.extend(data.iter().copied().take(MAX_HEAD_BYTES - head.len()));
                space.charge(&file, data.len() as u64).map_err(unwritable)?;
                file.write_all(&data).await.map_err(unwritable)?;
            }
            Ok(Some(ConsoleEvent::Stderr(data))) => {
                errors.extend(data);
                errors.drain(..errors.len().saturating_sub(MAX_ERROR_BYTES));
            }
            Ok(Some(ConsoleEvent::Exited(exit))) => match (exit.code, is_empty(&head)) {
                (0, false) => return file.flush().await.map_err(unwritable),
                (0, true) => break "its output is empty, or an empty archive".to_owned(),
                (code, _) => break failure(code, &String::from_utf8_lossy(&errors)),
            },
            Ok(None) | Err(_) => break "lost the connection to the container".to_owned(),
        }
    };

    Err(BackupError::Dump(reason))
}

/// Returns whether the dump that starts with `head` has no data. A pipeline such as
/// `pg_dumpall | gzip` exits with code 0 and prints an empty archive if its first command fails.
fn is_empty(head: &[u8]) -> bool {
    let is_blank = head.len() < MAX_HEAD_BYTES && head.trim_ascii().is_empty();
    let is_empty_archive =
        EMPTY_ARCHIVES.iter().any(|&(magic, size)| head.starts_with(magic) && head.len() == size);
    is_blank || is_empty_archive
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn blank_output_and_an_empty_archive_are_no_dump() {
        let empty_gzip = b"\x1f\x8b\x08\0\0\0\0\0\0\x03\x03\0\0\0\0\0\0\0\0\0";
        let gzip = b"\x1f\x8b\x08\0\0\0\0\0\0\x03\x4b\x04\0\x43\xbe\xb7\xe8\x01\0\0\0";

        assert!(is_empty(b""));
        assert!(is_empty(b" \n"));
        assert!(is_empty(empty_gzip));
        assert!(!is_empty(gzip));
        assert!(!is_empty(b"1\n"));
        assert!(!is_empty(&[b' '; MAX_HEAD_BYTES]));
    }
}
