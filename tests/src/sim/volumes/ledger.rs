//! The simulation's own knowledge of which directory holds which data. It depends only on what tasks
//! have written and what the operator has decided.

use std::collections::BTreeMap;

use shoal_core::store::{Store, Task};
use shoal_proto::TaskId;

/// A directory on a simulated disk.
#[derive(Debug, Clone, Copy)]
pub(super) struct Directory {
    /// Unique among all directories of all hosts.
    pub(super) inode: u64,
    pub(super) is_written: bool,
}

#[derive(Debug, Default)]
pub(super) struct Ledger {
    /// The right directory for each data set, with one more entry for each operator decision. `None`
    /// accepts any empty directory.
    expected: BTreeMap<String, Vec<Option<u64>>>,
    /// The entry that applies to each task. A partitioned node cannot know about later decisions.
    decisions: BTreeMap<TaskId, usize>,
    history: Vec<String>,
    /// Number of tasks that have started on each inode.
    starts: BTreeMap<u64, u64>,
}

/// Returns the data set that a task of the simulated stack must find.
pub(super) fn data_set(task: &Task) -> String {
    match (&*task.service_name, task.slot.0) {
        ("app_db" | "app_reader", _) => "data".to_owned(),
        ("app_broker", 1) => "queue".to_owned(),
        ("app_broker", slot) => format!("queue.slot{slot}"),
        _ => "/srv/files".to_owned(),
    }
}

impl Ledger {
    fn entries(&mut self, data_set: &str) -> &mut Vec<Option<u64>> {
        self.expected.entry(data_set.to_owned()).or_insert_with(|| vec![None])
    }

    pub(super) fn current(&mut self, data_set: &str) -> Option<u64> {
        self.entries(data_set).last().copied().flatten()
    }

    /// Records that the operator has chosen a directory, or an empty start.
    pub(super) fn decide(&mut self, data_set: &str, inode: Option<u64>) {
        self.log(format!("operator sets {data_set} to {inode:?}"));
        self.entries(data_set).push(inode);
    }

    pub(super) fn observe_assignments(&mut self, store: &Store) {
        for task in store.tasks().filter(|task| task.node.is_some()) {
            if !self.decisions.contains_key(&task.id) {
                let latest = self.entries(&data_set(task)).len() - 1;
                self.decisions.insert(task.id, latest);
            }
        }
    }

    /// Holds the tasks in a restored store to the latest decisions.
    pub(super) fn observe_restore(&mut self, store: &Store) {
        self.decisions.retain(|task, _| store.task(*task).is_none());
        self.observe_assignments(store);
    }

    /// Checks the directory on which a task starts, and writes to it.
    pub(super) fn start(&mut self, task: &Task, host: &str, directory: &mut Directory) {
        let data_set = data_set(task);
        // A host may still have a task that is unassigned in a restored store.
        let latest = self.entries(&data_set).len() - 1;
        let decision = self.decisions.get(&task.id).copied().unwrap_or(latest);
        let expected = self.entries(&data_set)[decision].replace(directory.inode);
        if expected != Some(directory.inode) {
            self.log(format!("{data_set} is {directory:?} on {host}"));
            let is_first_use = expected.is_none() && !directory.is_written;
            assert!(is_first_use, "{data_set} should be {expected:?}:\n{}", self.history());
        }
        directory.is_written = true;
        *self.starts.entry(directory.inode).or_default() += 1;
    }

    pub(super) fn starts(&self, inode: u64) -> u64 {
        self.starts.get(&inode).copied().unwrap_or(0)
    }

    pub(super) fn log(&mut self, event: String) {
        self.history.push(event);
    }

    pub(super) fn history(&self) -> String {
        self.history.join("; ")
    }
}
