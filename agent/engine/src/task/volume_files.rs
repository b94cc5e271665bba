//! Delivers a task's version of the project files to its volumes. Because the version is part of
//! the spec, an update delivers new files and a rollback restores the old files.

use prost::Message;
use shoal_proto::v1::{
    CompareVolumeFilesRequest, FileAction, MountType, PayloadReference, Task, TaskState,
    VolumeFiles,
};

use super::file_images;
use super::secrets_configs::assigned_payload;
use crate::node::Node;
use crate::span;
use crate::volume::FileImage;

/// Maximum number of files per mount that a task's status names.
const MAX_WARNINGS: usize = 5;

fn merged(task: &Task) -> impl Iterator<Item = &PayloadReference> {
    task.spec().container().payloads.iter().filter(|used| used.merge)
}

/// The project files for one mount.
struct Delivery {
    target: String,
    request: CompareVolumeFilesRequest,
    /// The contents, if the request lacks them.
    image: Option<FileImage>,
    is_writable: bool,
}

/// Returns the files for each mount. A reference whose mount was removed has no effect.
async fn deliveries(node: &Node, task: &Task) -> anyhow::Result<Vec<Delivery>> {
    let mut all = Vec::new();
    for used in Vec::from_iter(merged(task)) {
        let mounts = &task.spec().container().mounts;
        let mount = mounts
            .iter()
            .find(|mount| mount.r#type() == MountType::Volume && mount.target == used.target);
        let claim = task.volume_claims.iter().find(|claim| claim.target == used.target);
        let Some(mount) = mount else { continue };

        let image = match used.image.is_empty() {
            true => None,
            false => Some(file_images::open(node, task, used).await?),
        };
        let files = match &image {
            Some(image) => image.files(),
            None => VolumeFiles::decode(&*assigned_payload(node, used)?.data)?,
        };

        let request = CompareVolumeFilesRequest {
            name: claim.map_or(&mount.source, |claim| &claim.name).clone(),
            subpath: mount.subpath.clone(),
            files: Some(files),
            has_image: image.is_some(),
            ..CompareVolumeFilesRequest::default()
        };
        let target = used.target.clone();
        all.push(Delivery { target, request, image, is_writable: !mount.read_only });
    }
    Ok(all)
}

/// Writes the files that have changed in the project, and that no task has changed. New volumes
/// that the task can write to pass to its UID and GID `user`.
pub(super) async fn deliver(
    node: &Node,
    task: &Task,
    user: Option<(u32, u32)>,
) -> anyhow::Result<()> {
    for Delivery { request, image, is_writable, .. } in deliveries(node, task).await? {
        let node = node.clone();
        let writer = user.filter(|_| is_writable);
        span::spawn_blocking(move || node.volumes.deliver_files(&request, image.as_ref(), writer))
            .await??;
    }
    Ok(())
}

/// Adds a line to `warnings` for each changed file that [`deliver`] will skip. A deploy stops for
/// such a file, but a rollback must go on. Errors are left to [`deliver`].
pub(super) async fn warn(node: &Node, task: &Task, warnings: &mut String) {
    for Delivery { target, request, .. } in deliveries(node, task).await.unwrap_or_default() {
        let node = node.clone();
        let compared = span::spawn_blocking(move || node.volumes.compare_files(&request)).await;
        let Ok(Ok(actions)) = compared else { continue };

        let skipped = actions.into_iter().filter_map(|(path, action)| match action {
            FileAction::Conflict => Some((path, "a task has changed it")),
            FileAction::TooLarge => Some((path, "the mounted path is too large")),
            _ => None,
        });
        for (path, reason) in skipped.take(MAX_WARNINGS) {
            let path = format!("{target}/{path}");
            let start = if warnings.is_empty() { "" } else { "\n" };
            *warnings += &format!(
                "{start}{} keeps its contents, because {reason}",
                path.trim_end_matches('/')
            );
        }
    }
}

/// Restores the files of a task that outlives `ended`. When a start-first update is rolled back,
/// the old task keeps running, so no start would restore its files.
pub(super) async fn restore_after(node: &Node, ended: &Task) {
    if merged(ended).next().is_none() {
        return;
    }
    let mut others = super::all(node);
    others.retain(|other| {
        other.service_id == ended.service_id
            && other.id != ended.id
            && other.desired_state() <= TaskState::Running
    });

    let is_running = |other: &&Task| {
        node.statuses.status(&other.id).is_some_and(|status| status.state() == TaskState::Running)
    };
    if !others.iter().any(|other| merged(other).eq(merged(ended)))
        && let Some(survivor) = others.iter().find(is_running)
        && let Err(error) = deliver(node, survivor, None).await
    {
        tracing::warn!(task.id = survivor.id, %error, "cannot restore the task's project files");
    }
}
