//! Finds the tasks that a rollout or a stop has killed after their stop grace period.

use shoal_proto::v1::KilledTask;

use super::RolloutTarget;
use crate::store::Store;

/// Limits the size of a report.
const MAX_KILLED_TASKS: usize = 20;

/// Returns the latest kills among the tasks of `targets` since their change, oldest first.
pub(super) fn killed_tasks(store: &Store, targets: &[RolloutTarget]) -> Vec<KilledTask> {
    let Some(since) = targets.iter().map(|target| target.since).min() else { return Vec::new() };
    let mut killed: Vec<KilledTask> = store
        .kills_since(since)
        .filter(|(service, _)| targets.iter().any(|target| target.name == *service))
        .map(|(_, task)| task)
        .take(MAX_KILLED_TASKS)
        .collect();
    killed.reverse();
    killed
}
