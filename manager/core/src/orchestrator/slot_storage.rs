//! Tracks which task owns a slot's storage: its writable layer and anonymous volumes.
//!
//! Tasks that inherit storage from one another form a lineage. A task that starts on another node,
//! or alongside a running task, begins a new, provisional lineage. The old lineage is only
//! superseded once the new task runs and, if the spec changed, the update has finished.

use std::collections::BTreeMap;
use std::sync::Arc;

use shoal_proto::v1::{Health, TaskState};

use crate::store::{Predecessor, Task};

/// Maximum number of lineages kept per slot: the established lineage and the latest provisional
/// ones. Failures on successive nodes each add a lineage.
const MAX_LINEAGES: usize = 4;

/// Returns the tasks that hold reusable storage, oldest lineage first. `tasks` must be one slot's
/// tasks, oldest first.
pub(super) fn holders<'a>(tasks: &[&'a Arc<Task>]) -> Vec<&'a Arc<Task>> {
    let all = lineage_heads(tasks);
    let mut holders: Vec<_> =
        all.iter().copied().filter(|head| !is_abandoned(head, &all)).collect();
    if holders.len() > MAX_LINEAGES {
        // Keep the established lineage, which is first, and the latest ones.
        holders.drain(1..=holders.len() - MAX_LINEAGES);
    }
    holders
}

/// Returns the storage holders in order of preference for a task of `spec_version`. Storage that
/// this spec has used comes first, so that it resumes after a crash or rollback; storage in active
/// use comes next. If the first choice is still running, there is no fallback to older storage.
pub(super) fn preferred_holders<'a>(
    tasks: &[&'a Arc<Task>],
    spec_version: u64,
) -> Vec<&'a Arc<Task>> {
    let was_used_by_spec = |holder: &Task| {
        let mut of_spec = tasks.iter().filter(|task| task.spec_version == spec_version);
        of_spec.any(|task| task.had_container() && task.status.lineage == holder.status.lineage)
    };
    let serves = |holder: &Task| holder.is_live() && holder.state() == TaskState::Running;
    let mut holders = holders(tasks);
    holders.sort_by_key(|holder| (!was_used_by_spec(holder), !serves(holder)));
    if holders.first().is_some_and(|first| serves(first)) {
        holders.truncate(1);
    }
    holders
}

/// Returns the tasks whose storage a new task may inherit: the known holders, then tasks that may
/// have acquired storage without reporting it.
pub(super) fn predecessors(tasks: &[&Arc<Task>], spec_version: u64) -> Vec<Predecessor> {
    let holders = preferred_holders(tasks, spec_version);
    let first = holders.iter().map(|holder| holder.order()).min();
    let placed = since_last_removal(tasks).iter().rev().copied().filter(|task| task.node.is_some());
    let unknown = placed.filter(|task| !task.had_container() && Some(task.order()) > first);
    let all = holders.iter().copied().chain(unknown);
    all.map(|task| Predecessor {
        task: task.id,
        same_spec: task.spec_version == spec_version,
        start_first: false,
    })
    .collect()
}

/// Returns the latest task of each lineage that is not superseded, oldest lineage first.
fn lineage_heads<'a>(tasks: &[&'a Arc<Task>]) -> Vec<&'a Arc<Task>> {
    let begun = since_last_removal(tasks).iter().copied().filter(|task| task.had_container());
    let last: BTreeMap<u64, _> = begun.map(|task| (task.status.lineage, task)).collect();
    last.into_values().filter(|task| !task.storage_superseded).collect()
}

/// Returns whether the slot abandoned this provisional lineage and continued with older storage.
fn is_abandoned(holder: &Task, all: &[&Arc<Task>]) -> bool {
    let mut older = all.iter().filter(|other| other.status.lineage < holder.status.lineage);
    older.any(|other| other.is_live() || other.order() > holder.order())
}

/// Returns the tasks after the last task marked for removal. Removal deletes that task's storage,
/// including what it inherited.
fn since_last_removal<'t, 'a>(tasks: &'t [&'a Arc<Task>]) -> &'t [&'a Arc<Task>] {
    let is_removed = |task: &&Arc<Task>| task.node.is_some() && task.desired == TaskState::Remove;
    &tasks[tasks.iter().rposition(is_removed).map_or(0, |last| last + 1)..]
}

/// Returns whether the task is no longer live but its node may still hold its storage for a
/// successor.
pub(super) fn retains_storage(task: &Task) -> bool {
    !task.is_live() && task.had_container() && !task.storage_superseded
}

/// Returns the tasks whose storage is superseded by `current`. `is_updated` means that no update is
/// in progress or paused.
pub(super) fn superseded_by<'a>(
    current: &Task,
    tasks: &[&'a Arc<Task>],
    is_updated: bool,
) -> Vec<&'a Arc<Task>> {
    let mut others = tasks.to_vec();
    others.retain(|task| retains_storage(task) && task.status.lineage != current.status.lineage);
    if others.is_empty() {
        return others;
    }
    let has_run = current.state() >= TaskState::Running && current.had_container();
    let mut retained = holders(tasks);
    retained.retain(|holder| {
        let is_rollback_target = holder.spec_version != current.spec_version && !is_updated;
        !has_run || is_rollback_target
    });
    others
        .retain(|task| retained.iter().all(|holder| holder.status.lineage != task.status.lineage));
    others
}

/// Returns the tasks with superseded storage in a slot that has no current task after an update.
/// Without this, its lineage would stay provisional.
pub(super) fn superseded_by_last<'a>(
    tasks: &[&'a Arc<Task>],
    spec_version: u64,
) -> Vec<&'a Arc<Task>> {
    let has_come_up = |task: &Task| {
        matches!(task.state(), TaskState::Running | TaskState::Shutdown | TaskState::Complete)
            && task.status.health() != Health::Starting
    };
    let last = tasks.iter().rfind(|task| task.had_container() && task.spec_version == spec_version);
    let is_updated = true;
    last.filter(|last| has_come_up(last))
        .map(|last| superseded_by(last, tasks, is_updated))
        .unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use TaskState::{Failed, Rejected, Running, Shutdown, Starting};
    use shoal_proto::NodeId;

    use super::*;
    use crate::testing::{service, task};

    /// Builds a slot's tasks, numbered from 1, from (spec version, lineage, state) tuples. Lineage
    /// 0 means that the task had no container.
    fn slot(tasks: &[(u64, u64, TaskState)]) -> Vec<Arc<Task>> {
        let web = service(1, "web", 1);
        let created = tasks.iter().zip(1..).map(|(&(spec_version, lineage, state), number)| {
            let node = Some(NodeId::from_bits(1));
            let mut task = Task { spec_version, node, ..task(number, &web, 1) };
            task.status.set_state(state);
            task.status.lineage = lineage;
            if lineage > 0 {
                task.status.container_id = task.id.to_string();
            }
            Arc::new(task)
        });
        created.collect()
    }

    fn before(spec_version: u64, tasks: &[(u64, u64, TaskState)]) -> Vec<u128> {
        let tasks = slot(tasks);
        let found = predecessors(&tasks.iter().collect::<Vec<_>>(), spec_version);
        found.iter().map(|predecessor| predecessor.task.bits()).collect()
    }

    /// Returns the tasks whose storage is superseded by the last task.
    fn superseded(is_updated: bool, tasks: &[(u64, u64, TaskState)]) -> Vec<u128> {
        let tasks = slot(tasks);
        let found =
            superseded_by(tasks.last().unwrap(), &tasks.iter().collect::<Vec<_>>(), is_updated);
        found.iter().map(|task| task.id.bits()).collect()
    }

    #[test]
    fn predecessors_are_lineage_heads_then_unreported_tasks() {
        assert_eq!(before(1, &[(1, 0, Rejected), (1, 1, Failed), (1, 1, Rejected)]), [3]);
        assert_eq!(before(1, &[(1, 1, Failed), (1, 0, Failed), (1, 0, Starting)]), [1, 3, 2]);
    }

    #[test]
    fn only_same_spec_prefers_provisional_storage() {
        let tried = [(1, 1, Shutdown), (2, 2, Failed)];
        assert_eq!(before(1, &tried), [1, 2]);
        assert_eq!(before(2, &tried), [2, 1]);
        assert_eq!(before(3, &tried), [1, 2]);
        assert_eq!(before(1, &[(1, 1, Shutdown), (1, 2, Failed)]), [1, 2], "it has never run");
    }

    #[test]
    fn update_inherits_active_storage_and_rollback_inherits_original() {
        let serving = [(1, 1, Shutdown), (2, 2, Running)];
        assert_eq!(before(3, &serving), [2]);
        assert_eq!(before(1, &serving), [1, 2]);
        assert_eq!(before(2, &[(1, 1, Shutdown), (2, 2, Shutdown), (3, 2, Failed)]), [3, 1]);
    }

    #[test]
    fn abandoned_lineage_is_not_inherited() {
        assert_eq!(before(2, &[(1, 1, Running), (2, 2, Failed)]), [1]);
        let back = [(1, 1, Shutdown), (2, 2, Failed), (1, 1, Failed)];
        assert_eq!(before(2, &back), [3]);
        assert_eq!(superseded(false, &back), [2]);
    }

    #[test]
    fn old_storage_is_superseded_once_new_lineage_is_confirmed() {
        let updated = [(1, 1, Failed), (1, 1, Shutdown), (2, 3, Running)];
        assert!(superseded(false, &updated).is_empty());
        assert_eq!(superseded(true, &updated), [1, 2]);
        assert_eq!(superseded(false, &[(1, 1, Shutdown), (1, 2, Running)]), [1], "it has moved");
        assert!(superseded(true, &[(1, 1, Shutdown), (1, 2, Starting)]).is_empty());
    }

    #[test]
    fn repeated_failures_keep_first_and_latest_lineages() {
        let tasks: Vec<_> = (1..=7).map(|lineage| (1, lineage, Rejected)).collect();
        assert_eq!(before(1, &tasks), [1, 5, 6, 7]);
    }
}
