//! Makes a task's copies of project paths behave like the files themselves: [`refresh`] applies the
//! changes from the deploying node, and [`written`] keeps what the task writes.

pub(crate) mod origin;
mod refresh;
pub(super) mod written;

use std::path::PathBuf;
use std::time::Duration;

use shoal_proto::v1::{PayloadReference, Task};
use tokio::sync::mpsc;
use tokio_util::task::AbortOnDropHandle;
use tracing::Instrument;

pub(super) use self::refresh::newer_files;
use crate::node::Node;
use crate::span;

/// How often a writable copy is checked for writes.
const CHECK_INTERVAL: Duration = Duration::from_secs(2);

/// One of a task's copies.
struct FileCopy<'a> {
    used: &'a PayloadReference,
    /// Where the copy is on the node.
    path: PathBuf,
}

/// Returns where a task has the copy `used`, which is its payload `number`. Read-only files stay in
/// the tmpfs. Writable copies go to disk, so that a container cannot fill the host's memory.
pub(super) fn path(node: &Node, task: &str, number: usize, used: &PayloadReference) -> PathBuf {
    let dir = if used.writable { node.copies_dir(task) } else { node.payloads.task_dir(task) };
    dir.join(number.to_string())
}

fn copies<'a>(node: &'a Node, task: &'a Task) -> impl Iterator<Item = FileCopy<'a>> {
    let payloads = task.spec().container().payloads.iter().enumerate();
    let copied = payloads.filter(|(_, used)| used.is_file_copy());
    copied.map(|(number, used)| FileCopy { used, path: path(node, &task.id, number, used) })
}

/// Tends the copies of a running task until the handle is dropped. Sends the names of the volumes that
/// keep its writes to `volumes`, whenever they change.
pub(super) fn watch(
    node: &Node,
    task: &Task,
    volumes: mpsc::Sender<Vec<String>>,
) -> Option<AbortOnDropHandle<()>> {
    copies(node, task).next()?;
    let watching = run(node.clone(), task.clone(), volumes);
    Some(AbortOnDropHandle::new(shoal_spawn::task(watching.in_current_span())))
}

async fn run(node: Node, task: Task, volumes: mpsc::Sender<Vec<String>>) {
    let mut updates = node.payloads.watch_updates();
    let can_write = written::kept_copies(&node, &task).next().is_some();
    let mut applied = refresh::Applied::default();
    let mut last_writes = Vec::new();
    loop {
        if applied.is_outdated(&node, &task) {
            let (node, task) = (node.clone(), task.clone());
            let refreshed = span::spawn_blocking(move || refresh::apply(&node, &task));
            applied = refreshed.await.unwrap_or_default();
        }

        let writes = written::last_writes(&node, &task);
        if writes != last_writes {
            let (names, is_complete) = written::keep(&node, &task).await;
            if is_complete {
                last_writes = writes;
            }
            if !names.is_empty() && volumes.send(names).await.is_err() {
                return;
            }
        }

        tokio::select! {
            Ok(()) = updates.changed() => {}
            () = tokio::time::sleep(CHECK_INTERVAL), if can_write => {}
            else => return,
        }
    }
}
