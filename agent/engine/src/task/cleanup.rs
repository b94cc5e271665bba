//! Cleanup after a task exits, is unassigned or was left behind by a crash. Failed steps are logged
//! and do not prevent later ones.

use std::collections::BTreeSet;
use std::fmt::Display;
use std::fs;
use std::io;
use std::path::Path;
use std::time::{Duration, SystemTime};

use futures_util::future::BoxFuture;
use shoal_files::{reclaim, remove_tree};
use shoal_proto::v1::TaskStatus;
use shoal_runtime::is_log_read;
use tokio::time::Instant;

use crate::container::{image_mounts, remove_layer};
use crate::log_shipper::LogSource;
use crate::node::Node;
use crate::span;
use crate::task_logs::READERS_TIMEOUT;

const READERS_POLL_INTERVAL: Duration = Duration::from_millis(250);

fn log_failure<E: Display>(task: &str, what: &str, result: Result<(), E>) {
    if let Err(error) = result {
        tracing::warn!(task.id = task, %error, "cannot remove the {what}");
    }
}

/// Runs a cleanup step on a blocking thread and logs any failure. A container can make these steps
/// arbitrarily slow.
async fn run_blocking<E: Display + Send + 'static>(
    task: &str,
    what: &str,
    work: impl FnOnce() -> Result<(), E> + Send + 'static,
) {
    match span::spawn_blocking(work).await {
        Ok(result) => log_failure(task, what, result),
        Err(error) => log_failure(task, what, Err(error)),
    }
}

/// Deletes a container and its interfaces, ports, mounts and writable layer. Keeps the log.
pub(crate) async fn release(node: &Node, task: &str) {
    release_run(node, task).await;
    log_failure(task, "writable layer", remove_layer(node, task).await);
}

/// Deletes a container and its interfaces, ports and mounts. Keeps the writable layer and the log.
pub(crate) async fn release_run(node: &Node, task: &str) {
    let thread_node = node.clone();
    let id = task.to_owned();
    let delete = run_blocking(task, "container", move || {
        let deleted = thread_node.runtime.delete(&id);
        thread_node.volumes.release(&id);
        let discard = || discard_dir(&thread_node.files_dir(&id));
        log_failure(&id, "files", reclaim::dir(&thread_node.etc_dir(&id), discard));
        log_failure(&id, "secrets", remove_dir(&thread_node.payloads.task_dir(&id)));
        deleted
    });
    let ((), detached) = tokio::join!(delete, node.network.detach(task));
    log_failure(task, "interfaces", detached);
    node.log_shipper.container_stopped(task);
    log_failure(task, "mounted images", image_mounts::release(node, task).await);
    node.network.release_ports(task).await;
    node.ports.release(task);
}

/// Deletes all remaining state of a task that is no longer assigned.
pub(super) async fn purge(node: &Node, task: &str) {
    // Remove the layer first, because running copies use its absence to detect missing files.
    log_failure(task, "writable layer", remove_layer(node, task).await);
    let with_volumes = true;
    purge_files(node, task, with_volumes).await;
    node.ports.release(task);
    log_failure(task, "start marker", super::start_marker::remove(node, task));
    log_failure(task, "status", node.statuses.remove(task));
    node.reports.remove(task);
    node.events.remove_image_labels(task);
}

/// Releases a container's log and, if `volumes` is set, deletes the anonymous volumes that no other
/// container uses.
pub(crate) async fn purge_files(node: &Node, task: &str, volumes: bool) {
    node.health_results.remove(task);
    let copies = node.copies_dir(task);
    run_blocking(task, "project files", move || remove_dir(&copies)).await;
    release_log(node, task.to_owned()).await;
    let node = node.clone();
    let id = task.to_owned();
    run_blocking(task, "anonymous volumes", move || node.volumes.remove_user(&id, volumes)).await;
}

/// Waits until a log is shipped, and then retains it or deletes it. If the agent stops first, the
/// next start does so.
async fn release_log(node: &Node, task: String) {
    let status = node.statuses.status(&task).unwrap_or_default();
    let Some(shipped) = node.log_shipper.container_removed(&task) else {
        return retain_or_remove_log(node, task, &status).await;
    };
    let node = node.clone();
    shoal_spawn::task(async move {
        shipped.await;
        retain_or_remove_log(&node, task, &status).await;
    });
}

/// Retains the log of a task. Any other log is deleted once active readers have had time to finish.
async fn retain_or_remove_log(node: &Node, task: String, status: &TaskStatus) {
    let dir = node.log_dir(&task);
    let log = node.log_path(&task);
    LogSource::remove(&dir);
    if node.task_logs.retain(&task, status, SystemTime::now()) {
        return;
    }

    let remove = async move { run_blocking(&task, "log", move || discard_dir(&dir)).await };
    if !is_log_read(&log) {
        return remove.await;
    }
    shoal_spawn::task(async move {
        let until = Instant::now() + READERS_TIMEOUT;
        while is_log_read(&log) && Instant::now() < until {
            tokio::time::sleep(READERS_POLL_INTERVAL).await;
        }
        remove.await;
    });
}

/// Removes leftovers of the previous run: resources of unknown containers, and run resources of
/// containers that are not in `running`.
pub fn collect_garbage<'a>(
    node: &'a Node,
    known: &'a BTreeSet<String>,
    running: &'a BTreeSet<String>,
) -> BoxFuture<'a, ()> {
    Box::pin(async move {
        let mut found = ids_with_resources(node);
        for id in found.iter().filter(|id| known.contains(*id) && !running.contains(*id)) {
            tracing::info!(container.id = id, "cleaning up after an exited container");
            release_run(node, id).await;
        }

        match node.images.snapshots().await {
            Ok(snapshots) => {
                let (pinned, writable_layers): (Vec<_>, Vec<_>) = snapshots
                    .into_iter()
                    .partition(|snapshot| image_mounts::snapshot_owner(snapshot).is_some());
                found.extend(writable_layers);
                release_image_mounts(node, &pinned, running).await;
            }
            Err(error) => tracing::warn!(%error, "cannot list the writable layers"),
        }
        for id in found.iter().filter(|id| !known.contains(*id)) {
            tracing::info!(container.id = id, "removing a container left behind by a crash");
            release(node, id).await;
        }

        let thread_node = node.clone();
        let running = running.clone();
        let released = span::spawn_blocking(move || thread_node.volumes.release_others(&running));
        log_failure("", "volume mounts", released.await);

        for id in node.statuses.tasks().iter().filter(|id| !known.contains(*id)) {
            purge(node, id).await;
        }

        collect_logs(node, known).await;
    })
}

/// Returns the IDs that have generated files, a container or network interfaces.
fn ids_with_resources(node: &Node) -> BTreeSet<String> {
    let mut found: BTreeSet<String> = names_in(&node.data_dir.join("files")).collect();
    match node.runtime.list() {
        Ok(containers) => found.extend(containers),
        Err(error) => tracing::warn!(%error, "cannot list the containers"),
    }
    match node.network.containers() {
        Ok(containers) => found.extend(containers),
        Err(error) => tracing::warn!(%error, "cannot list the interfaces"),
    }
    found
}

/// Releases the mounted images in the `pinned` snapshots, unless their owner is `running`.
async fn release_image_mounts(node: &Node, pinned: &[String], running: &BTreeSet<String>) {
    for snapshot in pinned {
        if let Some(owner) = image_mounts::snapshot_owner(snapshot)
            && !running.contains(owner)
        {
            log_failure(owner, "mounted images", image_mounts::release(node, owner).await);
        }
    }
}

/// Removes the logs of unknown containers unless they are retained, and registers those of the
/// assigned tasks.
async fn collect_logs(node: &Node, known: &BTreeSet<String>) {
    // A leftover log does not show whether volume removal was requested, so keep the volumes.
    let with_volumes = false;
    let is_leftover = |id: &String| !known.contains(id) && !node.task_logs.is_retained(id);
    for id in names_in(&node.data_dir.join("logs")).filter(is_leftover) {
        purge_files(node, &id, with_volumes).await;
    }

    // Logs from Shoal 0.1 have no record, and a power failure can destroy a record.
    for task in node.statuses.assignments().tasks() {
        if node.log_dir(&task.id).exists() {
            node.task_logs.register(task, &node.log_driver, SystemTime::UNIX_EPOCH);
        }
    }
}

fn names_in(dir: &Path) -> impl Iterator<Item = String> {
    let entries = fs::read_dir(dir).into_iter().flatten();
    entries.filter_map(|entry| entry.ok()?.file_name().into_string().ok())
}

/// Removes a directory without waiting for the disk to free its blocks.
fn discard_dir(path: &Path) -> io::Result<()> {
    reclaim::dir(path, || remove_dir(path))
}

fn remove_dir(path: &Path) -> io::Result<()> {
    // A container may have modified these files.
    match remove_tree(path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        other => other,
    }
}
