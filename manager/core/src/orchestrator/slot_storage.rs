//! Whose the files of a slot are: what its containers have written, and their volumes without a name.
//!
//! Tasks that have handed them on, one to the next, are of one lineage. A task on another node, or beside one that
//! still runs, begins a new one, which is on trial: the older is the slot's until the new one runs and, where its spec
//! is another, the update is over. Only then is the older spent.

use std::collections::BTreeMap;
use std::sync::Arc;

use shoal_proto::v1::{Health, TaskState};

use crate::store::{Predecessor, Task};

/// Lineages that a slot keeps: its own and the last ones on trial. Tasks that fail on node after node make more.
const MOST_LINEAGES: usize = 4;

/// Those that have files which the next may want, the oldest lineage first. `tasks` are a slot's, the oldest first.
pub(super) fn holders<'a>(tasks: &[&'a Arc<Task>]) -> Vec<&'a Arc<Task>> {
    let all = last_of_each(tasks);
    let mut holders: Vec<_> = all.iter().copied().filter(|one| !is_outlived(one, &all)).collect();
    if holders.len() > MOST_LINEAGES {
        holders.drain(1..=holders.len() - MOST_LINEAGES);
    }
    holders
}

/// The same in the order in which a task of that spec wants them: first what its spec has had, so that it goes on where it
/// was after a crash or a rollback; then what is in use. Who starts beside that gets no older files in its place.
pub(super) fn wanted_by<'a>(tasks: &[&'a Arc<Task>], spec_version: u64) -> Vec<&'a Arc<Task>> {
    let has_had = |holder: &Task| {
        let mut own = tasks.iter().filter(|task| task.spec_version == spec_version);
        own.any(|task| task.had_container() && task.status.lineage == holder.status.lineage)
    };
    let serves = |holder: &Task| holder.is_live() && holder.state() == TaskState::Running;
    let mut holders = holders(tasks);
    holders.sort_by_key(|holder| (!has_had(holder), !serves(holder)));
    if holders.first().is_some_and(|first| serves(first)) {
        holders.truncate(1);
    }
    holders
}

/// Those whose files the next may find: the holders, then those that may have got some before they came to an end.
pub(super) fn predecessors(tasks: &[&Arc<Task>], spec_version: u64) -> Vec<Predecessor> {
    let holders = wanted_by(tasks, spec_version);
    let first = holders.iter().map(|holder| holder.order()).min();
    let placed = kept(tasks).iter().rev().copied().filter(|task| task.node.is_some());
    let unknown = placed.filter(|task| !task.had_container() && Some(task.order()) > first);
    let all = holders.iter().copied().chain(unknown);
    all.map(|task| Predecessor {
        task: task.id,
        same_spec: task.spec_version == spec_version,
        beside: false,
    })
    .collect()
}

/// Of each lineage that is not spent, the oldest first.
fn last_of_each<'a>(tasks: &[&'a Arc<Task>]) -> Vec<&'a Arc<Task>> {
    let begun = kept(tasks).iter().copied().filter(|task| task.had_container());
    let last: BTreeMap<u64, _> = begun.map(|task| (task.status.lineage, task)).collect();
    last.into_values().filter(|task| !task.spent).collect()
}

/// Its trial has failed: the slot has gone on with older files.
fn is_outlived(holder: &Task, all: &[&Arc<Task>]) -> bool {
    let mut older = all.iter().filter(|one| one.status.lineage < holder.status.lineage);
    older.any(|one| one.is_live() || one.order() > holder.order())
}

/// What is to be removed takes its files with it, and those before it have none any more.
fn kept<'t, 'a>(tasks: &'t [&'a Arc<Task>]) -> &'t [&'a Arc<Task>] {
    let is_removed = |task: &&Arc<Task>| task.node.is_some() && task.desired == TaskState::Remove;
    &tasks[tasks.iter().rposition(is_removed).map_or(0, |last| last + 1)..]
}

/// It does not go on, and its node may keep its files for the next of its slot.
pub(super) fn keeps_files(task: &Task) -> bool {
    !task.is_live() && task.had_container() && !task.spent
}

/// Those that nobody goes on from any more, now that `current` is the slot's task. `is_updated`: no update goes on,
/// and none is paused.
pub(super) fn passed_by<'a>(
    current: &Task,
    tasks: &[&'a Arc<Task>],
    is_updated: bool,
) -> Vec<&'a Arc<Task>> {
    let mut others = tasks.to_vec();
    others.retain(|task| keeps_files(task) && task.status.lineage != current.status.lineage);
    if others.is_empty() {
        return others;
    }
    let has_run = current.state() >= TaskState::Running && current.had_container();
    let mut stay = holders(tasks);
    stay.retain(|holder| {
        let may_be_gone_back_to = holder.spec_version != current.spec_version && !is_updated;
        !has_run || may_be_gone_back_to
    });
    others.retain(|task| stay.iter().all(|holder| holder.status.lineage != task.status.lineage));
    others
}

/// The same of a slot that gets no task for the time being, when an update is over: nothing else would end the trial.
pub(super) fn passed_by_last<'a>(tasks: &[&'a Arc<Task>], spec_version: u64) -> Vec<&'a Arc<Task>> {
    let has_come_up = |task: &Task| {
        matches!(task.state(), TaskState::Running | TaskState::Shutdown | TaskState::Complete)
            && task.status.health() != Health::Starting
    };
    let last = tasks.iter().rfind(|task| task.had_container() && task.spec_version == spec_version);
    last.filter(|last| has_come_up(last))
        .map(|last| passed_by(last, tasks, true))
        .unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use TaskState::{Failed, Rejected, Running, Shutdown, Starting};
    use shoal_proto::NodeId;

    use super::*;
    use crate::testing::{service, task};

    /// Tasks 1, 2, … of a slot, each with its spec, lineage (0: it had no container) and state.
    fn slot(tasks: &[(u64, u64, TaskState)]) -> Vec<Arc<Task>> {
        let web = service(1, "web", 1);
        let made = tasks.iter().zip(1..).map(|(&(spec_version, lineage, state), number)| {
            let node = Some(NodeId::from_bits(1));
            let mut task = Task { spec_version, node, ..task(number, &web, 1) };
            task.status.set_state(state);
            task.status.lineage = lineage;
            if lineage > 0 {
                task.status.container_id = task.id.to_string();
            }
            Arc::new(task)
        });
        made.collect()
    }

    fn before(spec_version: u64, tasks: &[(u64, u64, TaskState)]) -> Vec<u128> {
        let tasks = slot(tasks);
        let found = predecessors(&tasks.iter().collect::<Vec<_>>(), spec_version);
        found.iter().map(|one| one.task.bits()).collect()
    }

    /// The last is the slot's task.
    fn spent(is_updated: bool, tasks: &[(u64, u64, TaskState)]) -> Vec<u128> {
        let tasks = slot(tasks);
        let found = passed_by(tasks.last().unwrap(), &tasks.iter().collect::<Vec<_>>(), is_updated);
        found.iter().map(|one| one.id.bits()).collect()
    }

    #[test]
    fn the_last_of_a_lineage_has_its_files_or_one_that_is_not_known_to_have_begun() {
        assert_eq!(before(1, &[(1, 0, Rejected), (1, 1, Failed), (1, 1, Rejected)]), [3]);
        assert_eq!(before(1, &[(1, 1, Failed), (1, 0, Failed), (1, 0, Starting)]), [1, 3, 2]);
    }

    #[test]
    fn only_the_same_spec_goes_on_with_files_that_are_on_trial() {
        let tried = [(1, 1, Shutdown), (2, 2, Failed)];
        assert_eq!(before(1, &tried), [1, 2]);
        assert_eq!(before(2, &tried), [2, 1]);
        assert_eq!(before(3, &tried), [1, 2]);
        assert_eq!(before(1, &[(1, 1, Shutdown), (1, 2, Failed)]), [1, 2], "it has never run");
    }

    #[test]
    fn a_further_update_goes_on_from_what_serves_and_a_rollback_from_what_its_spec_has_had() {
        let serving = [(1, 1, Shutdown), (2, 2, Running)];
        assert_eq!(before(3, &serving), [2]);
        assert_eq!(before(1, &serving), [1, 2]);
        assert_eq!(before(2, &[(1, 1, Shutdown), (2, 2, Shutdown), (3, 2, Failed)]), [3, 1]);
    }

    #[test]
    fn nobody_goes_on_from_a_trial_that_has_failed() {
        assert_eq!(before(2, &[(1, 1, Running), (2, 2, Failed)]), [1]);
        let back = [(1, 1, Shutdown), (2, 2, Failed), (1, 1, Failed)];
        assert_eq!(before(2, &back), [3]);
        assert_eq!(spent(false, &back), [2]);
    }

    #[test]
    fn older_files_are_spent_when_newer_ones_have_stood_their_trial() {
        let updated = [(1, 1, Failed), (1, 1, Shutdown), (2, 3, Running)];
        assert!(spent(false, &updated).is_empty());
        assert_eq!(spent(true, &updated), [1, 2]);
        assert_eq!(spent(false, &[(1, 1, Shutdown), (1, 2, Running)]), [1], "it has moved");
        assert!(spent(true, &[(1, 1, Shutdown), (1, 2, Starting)]).is_empty());
    }

    #[test]
    fn failing_on_node_after_node_keeps_the_first_files_and_the_last() {
        let tasks: Vec<_> = (1..=7).map(|lineage| (1, lineage, Rejected)).collect();
        assert_eq!(before(1, &tasks), [1, 5, 6, 7]);
    }
}
