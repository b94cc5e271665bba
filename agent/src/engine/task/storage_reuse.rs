//! What an attempt takes over from those before it in its slot. A task is one attempt and no more;
//! what its container has written is its slot's: the next attempt on the same node goes on with it, as
//! the same container does that Compose starts again.
//!
//! What has ended therefore keeps its writable layer until its slot has gone on, also for `ctl cp`, and its
//! volumes without a name until the managers have forgotten it. An attempt has them from before its
//! container is made: whose they were, the managers see by its `lineage`.

use shoal_image::Image;
use shoal_proto::v1::{Mount, MountType, Predecessor, Task, TaskState, TaskStatus};

use crate::engine::container;
use crate::engine::node::Node;

/// Of a task that has had no container.
const NO_LINEAGE: u64 = 0;

/// What a task begins with.
pub(super) struct Inheritance {
    /// As [`TaskStatus::lineage`].
    pub(super) lineage: u64,

    /// As [`TaskStatus::has_anonymous_volumes`].
    pub(super) has_anonymous_volumes: bool,
    /// A task before it has run with such volumes here.
    pub(super) were_volumes_used: bool,
}

/// Hands over the files of the first lineage that is here and that nobody is writing to. Others stay as they are: the slot
/// may go back to them. Who starts beside another has that one's volumes too, as it has those with a name.
///
/// # Errors
/// Something is there and can't be handed over: an attempt without it would seem to have lost it.
pub(super) async fn take_over(
    node: &Node,
    task: &Task,
    image: &Image,
) -> Result<Inheritance, String> {
    let here = task.predecessors.iter();
    let here = here.filter_map(|one| Some((one, node.statuses.status(&one.task_id)?)));
    let here: Vec<(&Predecessor, TaskStatus)> = here.collect();
    let is_free = |lineage: &u64| {
        let mut own = here.iter().filter(|(_, status)| status.lineage == *lineage);
        own.all(|(one, status)| match status.state() {
            // It was told to make way.
            TaskState::Shutdown => true,
            state => state.is_terminal() && !one.beside,
        })
    };
    let lineages = here.iter().map(|(_, status)| status.lineage);
    let lineage = lineages.filter(|lineage| *lineage != NO_LINEAGE).find(is_free);
    // One without may have been cut off while it took them over.
    let gives = |status: &TaskStatus| {
        status.state().is_terminal() && [lineage, Some(NO_LINEAGE)].contains(&Some(status.lineage))
    };
    let ended: Vec<&Predecessor> =
        here.iter().filter(|(_, status)| gives(status)).map(|(one, _)| *one).collect();
    let mut others = here.iter().filter(|(_, status)| status.lineage != NO_LINEAGE);
    let beside = others.find(|_| lineage.is_none()).map(|(one, _)| *one);
    let givers = beside.iter().chain(&ended).map(|one| one.task_id.clone());
    for older in stand_in(node, task).into_iter().chain(givers) {
        let (volumes, from, to) = (node.clone(), older.clone(), task.id.clone());
        let handed_over =
            tokio::task::spawn_blocking(move || volumes.volumes.hand_over(&from, &to)).await;
        let handed_over = handed_over.map_err(std::io::Error::from).flatten();
        handed_over.map_err(|error| format!("the volumes of {older}: {error}"))?;
    }
    let mounts = container::wanted(&super::described(node, task)?, &image.config)?;
    let has_anonymous_volumes =
        mounts.iter().any(|one| one.r#type() == MountType::Volume && one.source.is_empty());
    set_aside(node, task, mounts).await?;
    let mut goes_on = false;
    for older in &ended {
        let files = |error| format!("the files of {}: {error}", older.task_id);
        if older.same_spec && !goes_on {
            goes_on = node
                .images
                .rename_snapshot(&older.task_id, &task.id, image)
                .await
                .map_err(files)?;
        }
        // Of another spec or image, or older still.
        container::remove_layer(node, &older.task_id).await.map_err(files)?;
    }
    let own = task.meta.map_or(NO_LINEAGE, |meta| meta.created_version);
    let were_volumes_used = here.iter().any(|(_, status)| status.has_anonymous_volumes);
    Ok(Inheritance { lineage: lineage.unwrap_or(own), has_anonymous_volumes, were_volumes_used })
}

/// Marks the volumes that a task only keeps for a rollback: its own spec and image have no place for them.
async fn set_aside(node: &Node, task: &Task, mounts: Vec<Mount>) -> Result<(), String> {
    let (node, id) = (node.clone(), task.id.clone());
    let marked = tokio::task::spawn_blocking(move || {
        let mounted =
            mounts.iter().filter_map(|mount| container::volume(&node.volumes, &id, mount));
        node.volumes.set_aside(&id, &mounted.collect::<Vec<_>>())
    });
    let marked = marked.await.map_err(std::io::Error::from).flatten();
    marked.map_err(|error| format!("the volumes of earlier tasks: {error}"))
}

/// The last that has gone on with the slot's files here while this one got ready, of which that was not told.
fn stand_in(node: &Node, task: &Task) -> Option<String> {
    if task.predecessors.is_empty() {
        return None;
    }
    let is_later = |one: &Task| {
        is_same_slot(one, task)
            && made(one) > made(task)
            && desired(one) < TaskState::Remove
            && node.statuses.status(&one.id).is_some_and(|status| status.lineage != NO_LINEAGE)
    };
    super::all(node).into_iter().filter(is_later).max_by_key(made).map(|one| one.id)
}

/// Whether the task is of a job, and another of its slot and run has ended well on this node.
pub(super) fn is_done_here(node: &Node, task: &Task) -> bool {
    let is_complete = |one: &Task| {
        node.statuses.status(&one.id).is_some_and(|status| status.state() == TaskState::Complete)
    };
    let is_retry = task.job_iteration > 0 && !task.predecessors.is_empty();
    is_retry && super::all(node).iter().any(|one| is_same_slot(one, task) && is_complete(one))
}

pub(super) fn is_same_slot(one: &Task, other: &Task) -> bool {
    (&one.service_id, one.slot, one.job_iteration)
        == (&other.service_id, other.slot, other.job_iteration)
}

/// When a task was made, in the order of the managers' log.
pub(super) fn made(task: &Task) -> u64 {
    task.meta.map_or(0, |meta| meta.created_version)
}

/// Takes the writable layer away of one that has ended, where it is to be removed.
pub(super) async fn leave(node: &Node, task: &Task, desired: TaskState) {
    if desired < TaskState::Remove {
        return;
    }
    if let Err(error) = container::remove_layer(node, &task.id).await {
        tracing::warn!(task.id = task.id, %error, "can't take away the writable layer");
    }
}

/// What the managers want of a task, for its container: that of a spent one is to be removed.
pub(super) fn desired(task: &Task) -> TaskState {
    if task.spent { TaskState::Remove } else { task.desired_state() }
}
