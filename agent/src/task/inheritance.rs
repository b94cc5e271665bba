//! What an attempt takes over from those before it in its slot. A task is one attempt and no more;
//! what its container has written is its slot's: the next attempt on the same node goes on with it, as
//! the same container does that Compose starts again.
//!
//! What has ended therefore keeps its writable layer for as long as another may come for it, and its
//! volumes without a name until the managers have forgotten it. An attempt has them from before its
//! container is made: which one that is, the managers see by its `container_id`.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Mutex, MutexGuard, PoisonError};

use shoal_image::Image;
use shoal_proto::v1::{Predecessor, RestartCondition, Task, TaskState, TaskStatus};

use crate::node::Node;

/// Who is to go on from whom on this node, as far as it is not done yet.
#[derive(Debug, Default)]
pub(crate) struct Succession(Mutex<Places>);

#[derive(Debug, Default)]
struct Places {
    /// Attempts that others are to go on from, and how many.
    awaited: BTreeMap<String, usize>,
    /// Those that had not ended when the next began.
    passed: BTreeSet<String>,
}

impl Succession {
    fn lock(&self) -> MutexGuard<'_, Places> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// A task's claim on what its predecessors leave: it is kept for it until this is dropped.
pub(super) struct Claim {
    node: Node,
    predecessors: Vec<String>,
}

impl Claim {
    /// One that an agent before this one has started has no claim any more.
    pub(super) fn new(node: &Node, task: &Task) -> Self {
        let predecessors = task.predecessors.iter().map(|one| one.task_id.clone()).collect();
        let claim = Self { node: node.clone(), predecessors };
        let mut places = node.succession.lock();
        for one in &claim.predecessors {
            *places.awaited.entry(one.clone()).or_default() += 1;
        }
        drop(places);
        claim
    }

    /// The task has what it gets: whatever of its predecessors ends later leaves nothing to anybody.
    pub(super) fn settle(self) {
        let is_over = |task: &String| self.node.statuses.status(task).is_none_or(is_over);
        let later = self.predecessors.iter().filter(|task| !is_over(task)).cloned();
        let later: Vec<String> = later.collect();
        self.node.succession.lock().passed.extend(later);
    }
}

impl Drop for Claim {
    fn drop(&mut self) {
        let mut places = self.node.succession.lock();
        for one in &self.predecessors {
            if let Some(count) = places.awaited.get_mut(one) {
                *count -= 1;
                if *count == 0 {
                    places.awaited.remove(one);
                }
            }
        }
    }
}

/// Hands over what there is; says why there is no writable layer to go on with where there could have
/// been one.
///
/// # Errors
/// Something is there and can't be handed over: an attempt without it would seem to have lost it.
pub(super) async fn take_over(node: &Node, task: &Task, image: &Image) -> Result<String, String> {
    let is_ended = |one: &&Predecessor| node.statuses.status(&one.task_id).is_some_and(is_over);
    let ended: Vec<&Predecessor> = task.predecessors.iter().filter(is_ended).collect();
    for older in &ended {
        let (volumes, from, to) = (node.clone(), older.task_id.clone(), task.id.clone());
        let handed_over =
            tokio::task::spawn_blocking(move || volumes.volumes.hand_over(&from, &to)).await;
        let handed_over = handed_over.map_err(std::io::Error::from).flatten();
        handed_over.map_err(|error| format!("the volumes of {}: {error}", older.task_id))?;
    }
    let mut goes_on = false;
    let mut had_layer = false;
    for older in &ended {
        let files = |error| format!("the files of {}: {error}", older.task_id);
        had_layer |= node.images.snapshot(&older.task_id).await.map_err(files)?.is_some();
        if older.same_spec && !goes_on {
            goes_on = node
                .images
                .rename_snapshot(&older.task_id, &task.id, image)
                .await
                .map_err(files)?;
        }
        // Of another spec or image, or older still.
        node.images.remove_snapshot(&older.task_id).await.map_err(files)?;
    }
    let is_here = |one: &Predecessor| node.statuses.status(&one.task_id).is_some();
    let words = match task.predecessors.last() {
        _ if goes_on => "",
        None => "",
        Some(last) if !last.same_spec => "new files: the spec is another",
        Some(last) if !is_here(last) => "new files: the ones before are on another node",
        Some(_) if had_layer => "new files: the image is another",
        Some(_) if ended.is_empty() => "new files: the task before runs still",
        Some(_) => "new files: the ones before are gone",
    };
    Ok(words.to_owned())
}

fn is_over(status: TaskStatus) -> bool {
    status.state().is_terminal()
}

/// Takes the writable layer away of one that has ended, unless another attempt may come for it.
pub(super) async fn leave(node: &Node, task: &Task, state: TaskState, desired: TaskState) {
    // One that is to be removed goes with all that it has.
    let is_kept = desired < TaskState::Remove && {
        let mut places = node.succession.lock();
        // Only what is stopped has made way for the next. Who is outlived has passed nobody.
        let is_passed = places.passed.remove(&task.id) && desired > TaskState::Running;
        places.passed.retain(|one| task.predecessors.iter().all(|own| own.task_id != *one));
        places.awaited.contains_key(&task.id)
            || (!is_passed && !task.spent && gets_another(task, state))
    };
    if is_kept {
        return;
    }
    if let Err(error) = node.images.remove_snapshot(&task.id).await {
        tracing::warn!(task.id = task.id, %error, "can't take away the writable layer");
    }
}

/// Whether its slot may have a further attempt of its spec. What the managers have ended, they may want
/// again: its node was drained, or out of reach.
fn gets_another(task: &Task, state: TaskState) -> bool {
    let policy = task.spec.as_ref().and_then(|spec| spec.restart).unwrap_or_default();
    let is_job = task.job_iteration > 0;
    match (state, policy.condition()) {
        (TaskState::Complete, RestartCondition::Any) => !is_job,
        (TaskState::Shutdown, _) => !is_job,
        (TaskState::Complete, _) | (_, RestartCondition::None) => false,
        (_, RestartCondition::Any | RestartCondition::OnFailure) => true,
    }
}

#[cfg(test)]
mod tests {
    use shoal_proto::v1::{RestartPolicy, TaskSpec};

    use super::*;

    #[test]
    fn a_layer_is_kept_while_another_attempt_may_come_for_it() {
        use RestartCondition::{Any, None as Never, OnFailure};
        use TaskState::{Complete, Failed, Shutdown};
        let kept = |condition: RestartCondition, job, state| {
            let mut restart = RestartPolicy::default();
            restart.set_condition(condition);
            let spec = TaskSpec { restart: Some(restart), ..TaskSpec::default() };
            let task = Task { spec: Some(spec), job_iteration: job, ..Task::default() };
            gets_another(&task, state)
        };
        assert!(kept(Any, 0, Failed));
        assert!(kept(Any, 0, Complete), "it is started again");
        assert!(!kept(Any, 1, Complete), "a job has done its work");
        assert!(kept(OnFailure, 1, Failed));
        assert!(!kept(OnFailure, 0, Complete));
        assert!(!kept(Never, 0, Failed));
        assert!(kept(Never, 0, Shutdown), "its node was drained, and may be active again");
    }
}
