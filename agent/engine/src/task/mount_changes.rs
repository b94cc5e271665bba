//! Detects changes to a task's mounts that its spec does not show: a bind mount source that was
//! replaced on the host, and a copy of a project file that the task wrote to.

use std::collections::BTreeSet;
use std::fs::{self, File};
use std::io::{self, Read};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use serde::{Deserialize, Serialize};
use shoal_proto::v1::{
    ContainerSpec, ListMountChangesResponse, Mount, MountChange, MountType, Task, TaskState,
};

use super::storage_reuse::{created_version, is_same_slot};
use crate::node::Node;
use crate::span;

/// Name of the file that lists a running task's [`MountedSource`]s.
const SOURCES_FILE: &str = "sources.json";

/// The inode that a bind mount refers to. The mount keeps its number from being reused.
#[derive(Serialize, Deserialize)]
struct MountedSource {
    path: String,
    target: String,
    inode: (u64, u64),
}

impl MountedSource {
    fn read(mount: Mount) -> Option<Self> {
        Some(Self { inode: inode(&mount.source)?, path: mount.source, target: mount.target })
    }

    /// Returns whether the path refers to another inode. A missing path does not count, because a
    /// new task would have nothing to mount.
    fn is_replaced(&self) -> bool {
        inode(&self.path).is_some_and(|inode| inode != self.inode)
    }
}

/// Returns the device and inode numbers of `path`, following symlinks.
fn inode(path: &str) -> Option<(u64, u64)> {
    fs::metadata(path).ok().map(|found| (found.dev(), found.ino()))
}

/// Records the sources that a container has just mounted.
pub(super) async fn record_sources(node: &Node, task: &str, spec: &ContainerSpec) {
    // Paths in procfs depend on the process that resolves them.
    let is_tracked = |mount: &&Mount| {
        mount.r#type() == MountType::Bind
            && !mount.source.starts_with("/proc/")
            && node.docker_sockets.role(mount).is_none()
    };
    let binds: Vec<Mount> = spec.mounts.iter().filter(is_tracked).cloned().collect();
    if binds.is_empty() {
        return;
    }

    let dir = node.files_dir(task);
    let saved = span::spawn_blocking(move || {
        let sources: Vec<_> = binds.into_iter().filter_map(MountedSource::read).collect();
        fs::create_dir_all(&dir)?;
        fs::write(dir.join(SOURCES_FILE), serde_json::to_vec(&sources)?)
    });
    if let Err(error) = saved.await.map_err(io::Error::from).flatten() {
        tracing::warn!(task.id = task, %error, "cannot record the bind mount sources");
    }
}

/// Returns the path that holds the initial content of the writable copy at `copy`.
pub(super) fn original(copy: &Path) -> PathBuf {
    copy.with_extension("original")
}

/// Returns whether a task has written to the writable copy at `copy`.
pub(super) fn is_modified(copy: &Path) -> io::Result<bool> {
    let original = fs::read(original(copy))?;
    let mut current = Vec::new();
    // The container controls the size of the copy.
    File::open(copy)?.take(original.len() as u64 + 1).read_to_end(&mut current)?;
    Ok(current != original)
}

/// Lists the changes for this node's tasks of `services`. Blocks on file system access.
pub(crate) fn list(node: &Node, services: &BTreeSet<String>) -> ListMountChangesResponse {
    let mut changes = ListMountChangesResponse::default();
    let all = super::all(node);
    for task in all.iter().filter(|task| services.contains(&task.service_name)) {
        let change =
            |target, path| MountChange { service: task.service_name.clone(), target, path };
        if task.desired_state() <= TaskState::Running {
            let saved = fs::read(node.files_dir(&task.id).join(SOURCES_FILE)).unwrap_or_default();
            let sources: Vec<MountedSource> = serde_json::from_slice(&saved).unwrap_or_default();
            let replaced = sources.into_iter().filter(MountedSource::is_replaced);
            changes
                .replaced_sources
                .extend(replaced.map(|source| change(source.target, source.path)));
        }

        // A later task of the slot has taken over the writes, or has been told to overwrite them.
        let is_successor = |other: &Task| {
            is_same_slot(other, task)
                && created_version(other) > created_version(task)
                && node
                    .statuses
                    .status(&other.id)
                    .is_some_and(|status| !status.container_id.is_empty())
        };
        if task.storage_superseded || all.iter().any(is_successor) {
            continue;
        }

        let container = task.spec.iter().flat_map(|spec| &spec.container);
        for (number, used) in container.flat_map(|container| &container.payloads).enumerate() {
            let copy = node.copies_dir(&task.id).join(number.to_string());
            // A task that never started has no copy.
            if used.writable && is_modified(&copy).unwrap_or(false) {
                let path = copy.display().to_string();
                changes.modified_copies.push(change(used.target.clone(), path));
            }
        }
    }
    changes
}
