//! Prepares the volumes that a `pre_start` hook shares with its owner.
//!
//! The Compose specification runs a hook after the owner's container is created, and thus on populated
//! volumes. Here that container is created later, so the hook's task populates them in its place.

use std::time::{Duration, Instant};

use anyhow::anyhow;
use shoal_image::Image;
use shoal_proto::spec::pre_start;
use shoal_proto::v1::{ContainerSpec, Mount, MountType, Task, TaskState};

use super::{effective_spec, image_with};
use crate::container::{clean, effective_mounts, is_nested, prepare_volumes, rootfs};
use crate::node::Node;
use crate::volume::Volumes;

/// How long a hook waits for a task of its owner, which may be assigned slightly later or elsewhere.
const OWNER_TIMEOUT: Duration = Duration::from_secs(5);
const OWNER_POLL_INTERVAL: Duration = Duration::from_millis(50);

/// Populates a hook's empty named volumes from its owner's image, and keeps later containers from
/// resetting their owner and mode. The volumes must exist. Does nothing for any other task.
pub(super) async fn share_volumes(
    node: &Node,
    task: &Task,
    spec: &ContainerSpec,
    image: &Image,
) -> anyhow::Result<()> {
    let Some(owner_name) = pre_start::owner_name(&task.service_name) else { return Ok(()) };

    // A hook with the owner's image has populated the volumes itself.
    let mut mounts = effective_mounts(spec, &image.config)?;
    let pending: Vec<&Mount> =
        mounts.iter().filter(|mount| mount.no_copy && is_empty_volume(node, mount)).collect();
    if !pending.is_empty()
        && let Some((owner, owner_mounts)) = waiting_owner(node, owner_name, &pending).await
    {
        for mount in &mut mounts {
            let shared = owner_mounts.iter().find(|other| is_same_volume(mount, other));
            mount.no_copy = shared.is_none_or(|shared| shared.no_copy);
        }
        let spec = ContainerSpec { mounts: mounts.clone(), ..spec.clone() };
        populate(node, task, &spec, image, &owner).await?;
    }

    for mount in mounts.iter().filter(|mount| !mount.no_copy && !mount.read_only) {
        if is_empty_volume(node, mount) {
            let kept = shoal_runtime::keep_volume_owner(&node.volumes.content_dir(&mount.source));
            kept.map_err(|error| anyhow!("volume {}: {error}", mount.source))?;
        }
    }
    Ok(())
}

fn is_named_volume(mount: &Mount) -> bool {
    mount.r#type() == MountType::Volume && !mount.source.is_empty()
}

/// Returns whether `mount` is a named volume that is not known to have files.
fn is_empty_volume(node: &Node, mount: &Mount) -> bool {
    if !is_named_volume(mount) {
        return false;
    }

    let entries = std::fs::read_dir(node.volumes.path(&mount.source));
    !entries.is_ok_and(|mut entries| entries.next().is_some())
}

fn is_same_volume(mount: &Mount, other: &Mount) -> bool {
    is_named_volume(mount)
        && is_named_volume(other)
        && mount.source == other.source
        && clean(mount.target.as_ref()) == clean(other.target.as_ref())
}

/// Returns a local task of the service `name` that waits to start on one of `volumes`, and its mounts.
async fn waiting_owner(node: &Node, name: &str, volumes: &[&Mount]) -> Option<(Task, Vec<Mount>)> {
    let is_waiting =
        |task: &&Task| task.service_name == name && task.desired_state() == TaskState::Ready;
    let is_shared = |mount: &Mount| volumes.iter().any(|volume| is_same_volume(volume, mount));

    let started = Instant::now();
    while started.elapsed() < OWNER_TIMEOUT {
        let waiting: Vec<Task> =
            node.statuses.assignments().tasks().filter(is_waiting).cloned().collect();
        for task in waiting {
            if let Ok(spec) = effective_spec(node, &task)
                && spec.mounts.iter().any(is_shared)
            {
                return Some((task, spec.mounts));
            }
        }
        tokio::time::sleep(OWNER_POLL_INTERVAL).await;
    }
    None
}

/// Populates the volumes in `spec` from the image of `owner`, which is read with the owner's rights.
async fn populate(
    node: &Node,
    hook: &Task,
    spec: &ContainerSpec,
    hook_image: &Image,
    owner: &Task,
) -> anyhow::Result<()> {
    let image = image_with(node, owner, node.task_registry_auth(owner)).await;
    let image = image.map_err(|error| anyhow!("the image of {}: {error}", owner.service_name))?;

    // Named like the snapshot of an image mount, so that the task's cleanup covers a crash.
    let key = Volumes::anonymous(&hook.id, "/");
    let layers = rootfs(node.images.prepare_snapshot(&key, &image).await?);
    let is_new = true;
    let populated =
        prepare_volumes(node, &hook.id, &hook.id, spec, &hook_image.config, layers, is_new).await;
    node.images.remove_snapshot(&key).await?;
    populated
}

/// Returns a warning for each `VOLUME` of the image that the task's hooks cannot write to.
pub(super) fn unshared_volumes(task: &Task, spec: &ContainerSpec, image: &Image) -> Vec<String> {
    if !task.dependencies.contains(&pre_start::name(&task.service_name, 1)) {
        return Vec::new();
    }

    // The Compose loader has warned about the anonymous volumes that the file declares.
    let declared: Vec<_> = spec.mounts.iter().map(|mount| clean(mount.target.as_ref())).collect();
    let mut mounts = effective_mounts(spec, &image.config).unwrap_or_default();
    mounts.retain(|mount| {
        !declared.contains(&clean(mount.target.as_ref())) && !is_nested(spec, mount)
    });

    let warning = |mount: &Mount| {
        format!(
            "the service does not see what its pre_start hooks write to {}, which is a VOLUME of \
             its image; mount a named volume there",
            mount.target
        )
    };
    mounts.iter().map(warning).collect()
}
