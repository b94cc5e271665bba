//! What the agent keeps on disk: its assignments and each task's last status. An agent that
//! starts anew goes on from there, with or without a manager in reach.
//!
//! The files are read once. From then on what counts is in memory: an agent that is out of room or of descriptors for a
//! while must not take a task that it can't read or write of for one that it has never had.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::sync::{Mutex, MutexGuard, PoisonError};

use prost::Message;
use shoal_proto::v1::{Assignments, TaskState, TaskStatus};
use tokio::sync::Notify;

use super::Records;
use super::state_files::AGAIN;

const ASSIGNMENTS: &str = "assignments";

pub(crate) struct StatusStore {
    own: Records,
    tasks: Records,
    has_lost_assignments: bool,
    assignments: Mutex<Assignments>,
    statuses: Mutex<BTreeMap<String, TaskStatus>>,
    /// Held while a file is written.
    unsaved: Mutex<Unsaved>,
    /// Something could not be saved.
    failed: Notify,
}

/// What is not on disk as it is in memory.
#[derive(Default)]
struct Unsaved {
    assignments: bool,
    tasks: BTreeSet<String>,
}

impl StatusStore {
    /// # Errors
    /// The folder of the tasks can't be read.
    pub(crate) fn open(own: Records, tasks: Records) -> io::Result<Self> {
        let assignments = own.read(ASSIGNMENTS).map(|bytes| read::<Assignments>(&bytes));
        let status = |task: String| {
            let status = read(&tasks.read(&task)?).unwrap_or_else(|| lost(&task));
            Some((task, status))
        };
        Ok(Self {
            has_lost_assignments: matches!(assignments, Some(None)),
            assignments: Mutex::new(assignments.flatten().unwrap_or_default()),
            statuses: Mutex::new(tasks.names()?.into_iter().filter_map(status).collect()),
            unsaved: Mutex::default(),
            failed: Notify::new(),
            own,
            tasks,
        })
    }

    /// As of the last [`Self::save_assignments`]. What could not be read counts as nothing: the
    /// manager tells everything again.
    pub(crate) fn assignments(&self) -> Assignments {
        lock(&self.assignments).clone()
    }

    /// There were some, and a power cut has left nothing that can be read.
    pub(crate) fn has_lost_assignments(&self) -> bool {
        self.has_lost_assignments
    }

    /// # Errors
    /// They are not on disk; this agent knows them all the same.
    pub(crate) fn save_assignments(&self, assignments: Assignments) -> io::Result<()> {
        *lock(&self.assignments) = assignments;
        lock(&self.unsaved).assignments = true;
        self.save()
    }

    pub(crate) fn status(&self, task: &str) -> Option<TaskStatus> {
        lock(&self.statuses).get(task).cloned()
    }

    /// # Errors
    /// It is not on disk; this agent knows it all the same.
    pub(crate) fn save_status(&self, task: &str, status: &TaskStatus) -> io::Result<()> {
        lock(&self.statuses).insert(task.to_owned(), status.clone());
        lock(&self.unsaved).tasks.insert(task.to_owned());
        self.save()
    }

    /// Saves what could not be, as soon as it can. Never ends.
    pub(crate) async fn catch_up(&self) {
        loop {
            self.failed.notified().await;
            tokio::time::sleep(AGAIN).await;
            // Who has met the error first has told it.
            let _ = self.save();
        }
    }

    /// Whether an agent would know all that this one does, after a reboot.
    pub(crate) fn is_on_disk(&self) -> bool {
        let unsaved = lock(&self.unsaved);
        let is_saved = !unsaved.assignments && unsaved.tasks.is_empty();
        is_saved && self.own.is_on_disk() && self.tasks.is_on_disk()
    }

    /// Waits until it would.
    pub(crate) async fn until_on_disk(&self) {
        while !self.is_on_disk() {
            tokio::time::sleep(AGAIN).await;
        }
    }

    /// Waits until an agent would know of the task after a power cut too.
    ///
    /// # Errors
    /// The disk does not take it.
    pub(crate) fn sync(&self, task: &str) -> io::Result<()> {
        self.own.sync(ASSIGNMENTS)?;
        self.tasks.sync(task)
    }

    /// Writes all that is not on disk yet.
    fn save(&self) -> io::Result<()> {
        let (mut unsaved, mut saved) = (lock(&self.unsaved), Ok(()));
        let mut fails = |one: io::Result<()>| one.map_err(|error| saved = Err(error)).is_err();
        if unsaved.assignments {
            let bytes = lock(&self.assignments).encode_to_vec();
            unsaved.assignments = fails(self.own.save(ASSIGNMENTS, &bytes));
        }
        unsaved.tasks.retain(|task| {
            let status = self.status(task);
            status.is_some_and(|status| fails(self.tasks.save(task, &status.encode_to_vec())))
        });
        saved.inspect_err(|_| self.failed.notify_one())
    }

    pub(crate) fn forget(&self, task: &str) -> io::Result<()> {
        let _writing = lock(&self.unsaved);
        lock(&self.statuses).remove(task);
        self.tasks.remove(task)
    }

    /// Tasks that a status is kept of.
    pub(crate) fn tasks(&self) -> Vec<String> {
        lock(&self.statuses).keys().cloned().collect()
    }
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

/// Of a task whose status is lost, its container tells whether it runs.
fn lost(task: &str) -> TaskStatus {
    let mut status = TaskStatus { container_id: task.to_owned(), ..TaskStatus::default() };
    status.set_state(TaskState::Starting);
    status
}

/// None of what a power cut has emptied: each message says something.
fn read<M: Message + Default>(bytes: &[u8]) -> Option<M> {
    (!bytes.is_empty()).then(|| M::decode(bytes).ok()).flatten()
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    #[tokio::test]
    async fn what_cant_be_saved_is_known_and_saved_later() {
        let dir = tempfile::tempdir().unwrap();
        let (folder, away) = (dir.path().join("records"), dir.path().join("away"));
        let records = |name| Records::open(folder.join(name), folder.join("spare")).unwrap();
        let open = || StatusStore::open(records("own"), records("tasks")).unwrap();
        let (store, status) = (open(), TaskStatus { lineage: 7, ..TaskStatus::default() });
        fs::rename(&folder, &away).unwrap();
        store.save_status("a", &status).unwrap_err();
        assert_eq!(store.status("a").as_ref(), Some(&status));
        fs::rename(&away, &folder).unwrap();
        let _ = tokio::time::timeout(2 * AGAIN, store.catch_up()).await;
        assert_eq!(open().status("a"), Some(status));
    }
}
