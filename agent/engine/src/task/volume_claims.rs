//! Makes sure that a task mounts exactly the copies that the scheduler has claimed for it.

use std::collections::BTreeMap;
use std::fs;

use shoal_proto::v1::{
    ClusterVolume, ContainerSpec, Mount, MountType, Task, TaskState, VolumeClaim, VolumeState,
};
use shoal_proto::volume::describe;
use tokio::sync::watch;

use super::container::rejected;
use super::worker::TaskError;
use crate::container;
use crate::node::Node;
use crate::span;
use crate::volume::{Volumes, write_watch};

/// Passes the assigned volume records to the volume store.
pub(super) async fn apply_records(node: &Node, records: BTreeMap<String, ClusterVolume>) {
    let node = node.clone();
    let apply = move || node.volumes.apply_records(&node.id.to_string(), &records);
    if let Err(error) = span::spawn_blocking(apply).await {
        tracing::error!(%error, "cannot apply the volume records");
    }
}

/// Reports which of the node's volumes hold no data, for as long as the agent runs.
pub(super) async fn watch_writes(node: Node) {
    let update = |mut watch: write_watch::WriteWatch| {
        let node = node.clone();
        let work = span::spawn_blocking(move || {
            watch.update(&node.volumes);
            watch
        });
        async { Ok(work.await?) }
    };
    if let Err(error) = write_watch::run(&node.volumes, update).await {
        let fix = "raise fs.inotify.max_user_instances, and restart the agent";
        tracing::warn!(%error, fix, "cannot watch the volumes, so all of them count as written");
    }
}

fn claim_of<'a>(task: &'a Task, mount: &Mount) -> Option<&'a VolumeClaim> {
    task.volume_claims.iter().find(|claim| claim.target == mount.target && !is_inherited(claim))
}

/// Returns whether the claim is for one of the slot's anonymous volumes.
fn is_inherited(claim: &VolumeClaim) -> bool {
    claim.implicit && Volumes::owner(&claim.name).is_some()
}

/// Makes the claimed anonymous volumes the task's own, and waits until the managers have recorded that
/// this node has them.
pub(super) async fn inherit(
    node: &Node,
    task: &Task,
    desired: &watch::Receiver<TaskState>,
) -> Result<(), TaskError> {
    let claims: Vec<_> = task.volume_claims.iter().filter(|claim| is_inherited(claim)).collect();
    for claim in &claims {
        let record = current(&node.volumes.records().borrow(), claim)?;
        let (node, id, target) = (node.clone(), task.id.clone(), claim.target.clone());
        let work = span::spawn_blocking(move || {
            node.volumes.provide(&record)?;
            node.volumes.set_target(&record.name, &target)?;
            anyhow::Ok(node.volumes.inherit(&record.name, &id)?)
        });
        work.await.map_err(rejected)??;
    }
    until_recorded(node, &claims, desired).await
}

/// Moves the data of anonymous volumes into the named volumes that replace them.
pub(super) async fn take_over_data(node: &Node, task: &Task) -> Result<(), TaskError> {
    for claim in task.volume_claims.iter().filter(|claim| !claim.takes_over.is_empty()) {
        let (node, claim) = (node.clone(), claim.clone());
        let work = span::spawn_blocking(move || {
            let target = container::clean(claim.target.as_ref());
            let (name, source) = (&claim.name, &claim.takes_over);
            node.volumes.take_over(name, &target, source).map_err(|error| {
                rejected(format!("cannot move the data of volume {source} into {name}: {error}"))
            })
        });
        work.await.map_err(rejected)??;
    }
    Ok(())
}

/// Points the mounts at the claimed volumes, and keeps missing sources from being created where the
/// task expects data.
pub(super) fn bind_mounts(node: &Node, task: &Task, container: &mut ContainerSpec) {
    let mut earlier = task.predecessors.iter().filter(|predecessor| predecessor.same_spec);
    // A predecessor that this node has no status for is taken to have run on another node.
    let is_failover = earlier
        .next()
        .is_some_and(|predecessor| node.statuses.status(&predecessor.task_id).is_none());

    // A named volume has taken over the data of an anonymous volume, to which a rollback has returned.
    for claim in task.volume_claims.iter().filter(|claim| claim.implicit && !is_inherited(claim)) {
        let target = container::clean(claim.target.as_ref());
        container.mounts.retain(|mount| container::clean(mount.target.as_ref()) != target);
        container.mounts.push(Mount { target: claim.target.clone(), ..Mount::default() });
    }

    for mount in &mut container.mounts {
        let expects_local_data = is_failover && mount.read_only && mount.is_node_local();
        match claim_of(task, mount) {
            Some(claim) if mount.r#type() == MountType::Volume => {
                mount.source.clone_from(&claim.name)
            }
            None if mount.shared_storage || expects_local_data => {
                mount.create_host_path = false;
            }
            _ => {}
        }
    }
}

/// Verifies the claimed sources of one mount type, creating those that are new, and waits until the
/// managers have recorded that this node has them.
pub(super) async fn fulfill(
    node: &Node,
    task: &Task,
    spec: &ContainerSpec,
    kind: MountType,
    desired: &watch::Receiver<TaskState>,
) -> Result<(), TaskError> {
    let mut mounts: Vec<&Mount> =
        spec.mounts.iter().filter(|mount| mount.r#type() == kind).collect();
    // Create outer directories first, because a host symlink may point to one.
    mounts.sort_by_key(|mount| mount.source.matches('/').count());

    let records = node.volumes.records();
    let mut provided = Vec::new();
    for mount in mounts {
        let Some(claim) = claim_of(task, mount) else { continue };
        // A drill has substituted a local volume for the claimed data.
        if kind == MountType::Volume
            && mount.source != claim.name
            && container::drill::is_active(node)
        {
            continue;
        }

        let record = current(&records.borrow(), claim)?;
        let node = node.clone();
        let id = task.id.clone();
        let spec = spec.clone();
        let mount = mount.clone();
        let work = span::spawn_blocking(move || provide(&node, &id, &spec, mount, &record));
        let holds_data = work.await.map_err(|error| TaskError::Rejected(error.to_string()))??;
        if holds_data {
            provided.push(claim);
        }
    }
    until_recorded(node, &provided, desired).await
}

/// Waits until the records of the `claims` are ready.
async fn until_recorded(
    node: &Node,
    claims: &[&VolumeClaim],
    desired: &watch::Receiver<TaskState>,
) -> Result<(), TaskError> {
    let mut records = node.volumes.records();
    let mut desired = desired.clone();
    for claim in claims {
        while current(&records.borrow_and_update(), claim)?.state() != VolumeState::Ready {
            let shutdown =
                async { desired.wait_for(|state| *state > TaskState::Running).await.is_ok() };
            tokio::select! {
                // The sender lives as long as the node.
                _ = records.changed() => {}
                true = shutdown => return Err(TaskError::Shutdown),
            }
        }
    }
    Ok(())
}

/// Returns whether a mirror that the task has claimed now has another current copy.
pub(super) fn has_lost_mirror(node: &Node, task: &Task) -> bool {
    let assigned = node.statuses.assignments();
    task.volume_claims.iter().any(|claim| {
        let record = assigned.volumes.get(&claim.volume_id);
        record.is_some_and(|record| record.mirror.is_some() && record.copy_id != claim.copy_id)
    })
}

/// Returns the claim's record, provided that the claimed copy is still current.
fn current(
    records: &BTreeMap<String, ClusterVolume>,
    claim: &VolumeClaim,
) -> Result<ClusterVolume, TaskError> {
    let record = records.get(&claim.volume_id).filter(|record| record.copy_id == claim.copy_id);
    record.cloned().ok_or_else(|| {
        TaskError::Rejected(format!("{} was replaced by another copy", describe(&claim.name)))
    })
}

/// Creates or verifies one source. Returns `false` for a socket, device or pipe, which holds no
/// data: its record is never confirmed, so the service stays free to move.
fn provide(
    node: &Node,
    task: &str,
    spec: &ContainerSpec,
    mount: Mount,
    record: &ClusterVolume,
) -> Result<bool, TaskError> {
    if mount.r#type() == MountType::Bind
        && matches!(record.state(), VolumeState::New | VolumeState::Reset)
    {
        container::create_bind_source(node, task, mount, spec)?;
        // The container's start reports why a source is inaccessible.
        if !fs::metadata(&record.name).is_ok_and(|found| found.is_dir() || found.is_file()) {
            return Ok(false);
        }
    }
    node.volumes.provide(record).map_err(|error| TaskError::Rejected(error.to_string()))?;
    Ok(true)
}
