//! Persists the node's assignments and each task's last status, so that a restarted agent can
//! resume without a manager.
//!
//! The files are read once, and memory is authoritative afterwards. A temporary lack of disk space
//! or descriptors must not make a known task look new.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::sync::Arc;

use prost::Message;
use shoal_lock::Mutex;
use shoal_proto::v1::{TaskState, TaskStatus};
use tokio::sync::Notify;

use super::StateFiles;
use super::assignments::{Assigned, AssignmentFiles};
use super::state_files::SAVE_RETRY_INTERVAL;

/// A file that exists from a clean stop of the agent until its next start.
const CLEAN_STOP: &str = "clean-stop";

pub struct StatusStore {
    /// The agent's own files: the assignments and [`CLEAN_STOP`].
    own: StateFiles,
    /// One status file per task.
    tasks: StateFiles,
    has_lost_assignments: bool,
    /// Whether the previous agent stopped cleanly and left its tasks running.
    pub(crate) follows_clean_stop: bool,
    assignments: Mutex<Arc<Assigned>>,
    statuses: Mutex<BTreeMap<String, TaskStatus>>,
    /// Pending writes. The lock is held while writing.
    unsaved: Mutex<Unsaved>,
    /// Notified when a save fails.
    failed: Notify,
}

/// State that has changed in memory but has not been saved.
#[derive(Default)]
struct Unsaved {
    assignments: bool,
    files: AssignmentFiles,
    tasks: BTreeSet<String>,
}

impl StatusStore {
    /// Loads the saved assignments and statuses.
    ///
    /// # Errors
    ///
    /// Returns an error if the task directory cannot be read.
    pub(crate) fn open(own: StateFiles, tasks: StateFiles) -> io::Result<Self> {
        let assignments = AssignmentFiles::load(&own);
        let status = |task: String| {
            let status = read(&tasks.read(&task)?).unwrap_or_else(|| placeholder_status(&task));
            Some((task, status))
        };
        Ok(Self {
            follows_clean_stop: own.read(CLEAN_STOP).is_some() && own.remove(CLEAN_STOP).is_ok(),
            has_lost_assignments: assignments.is_none(),
            assignments: Mutex::new(Arc::new(assignments.unwrap_or_default())),
            statuses: Mutex::new(tasks.names()?.into_iter().filter_map(status).collect()),
            unsaved: Mutex::default(),
            failed: Notify::new(),
            own,
            tasks,
        })
    }

    /// Returns the assignments from the last [`Self::save_assignments`]. Unreadable assignments
    /// count as empty, since the manager resends them.
    pub fn assignments(&self) -> Arc<Assigned> {
        self.assignments.lock().clone()
    }

    /// Returns whether the assignments file existed but was unreadable, as after a power failure.
    pub fn has_lost_assignments(&self) -> bool {
        self.has_lost_assignments
    }

    /// Records that the agent stops on request, so that a reboot before its next start is planned.
    pub fn record_clean_stop(&self) {
        // Without the record, such a reboot counts as a crash.
        let _ = self.own.save(CLEAN_STOP, b"1");
    }

    /// Updates and saves the assignments.
    ///
    /// # Errors
    ///
    /// Returns an error if saving fails. The in-memory state is still updated.
    pub(crate) fn save_assignments(&self, assignments: Assigned) -> io::Result<()> {
        *self.assignments.lock() = Arc::new(assignments);
        self.unsaved.lock().assignments = true;
        self.save()
    }

    /// Makes the saved assignments survive a power failure.
    pub(crate) fn sync_assignments(&self) -> io::Result<()> {
        AssignmentFiles::sync(&self.own)
    }

    pub(crate) fn status(&self, task: &str) -> Option<TaskStatus> {
        self.statuses.lock().get(task).cloned()
    }

    /// Updates a task's status, and saves it once the task is ready. A restarted agent repeats the
    /// earlier steps in any case.
    ///
    /// # Errors
    ///
    /// Returns an error if saving fails. The in-memory state is still updated.
    pub(crate) fn save_status(&self, task: &str, status: &TaskStatus) -> io::Result<()> {
        self.statuses.lock().insert(task.to_owned(), status.clone());
        if status.state() < TaskState::Ready {
            return Ok(());
        }
        self.unsaved.lock().tasks.insert(task.to_owned());
        self.save()
    }

    /// Retries failed saves. Never returns.
    pub async fn retry_failed_saves(&self) {
        loop {
            self.failed.notified().await;
            tokio::time::sleep(SAVE_RETRY_INTERVAL).await;
            // The original caller has already reported the error.
            let _ = self.save();
        }
    }

    /// Returns whether all state is on disk and would survive a reboot.
    pub(crate) fn is_on_disk(&self) -> bool {
        let unsaved = self.unsaved.lock();
        let is_saved = !unsaved.assignments && unsaved.tasks.is_empty();
        is_saved && self.own.is_on_disk() && self.tasks.is_on_disk()
    }

    /// Waits until all state is on disk.
    pub(crate) async fn until_on_disk(&self) {
        while !self.is_on_disk() {
            tokio::time::sleep(SAVE_RETRY_INTERVAL).await;
        }
    }

    /// Syncs the assignments and a task's status, so that they survive a power failure.
    ///
    /// # Errors
    ///
    /// Returns an error if the disk is full or the sync fails.
    pub(crate) fn sync(&self, task: &str) -> io::Result<()> {
        AssignmentFiles::sync(&self.own)?;
        self.tasks.sync(task)
    }

    /// Writes all unsaved state.
    fn save(&self) -> io::Result<()> {
        let mut unsaved = self.unsaved.lock();
        let mut saved = Ok(());
        // Keeps the last error in `saved`. Whatever fails stays in `unsaved` for the next attempt.
        let mut fails =
            |result: io::Result<()>| result.map_err(|error| saved = Err(error)).is_err();
        if unsaved.assignments {
            unsaved.assignments = fails(unsaved.files.save(&self.own, &self.assignments()));
        }
        unsaved.tasks.retain(|task| {
            let status = self.status(task);
            status.is_some_and(|status| fails(self.tasks.save(task, &status.encode_to_vec())))
        });
        saved.inspect_err(|_| self.failed.notify_one())
    }

    pub(crate) fn remove(&self, task: &str) -> io::Result<()> {
        let _writing = self.unsaved.lock();
        self.statuses.lock().remove(task);
        self.tasks.remove(task)
    }

    /// Returns the IDs of all tasks with a stored status.
    pub(crate) fn tasks(&self) -> Vec<String> {
        self.statuses.lock().keys().cloned().collect()
    }
}

/// Returns a placeholder for a lost status. The task's container then determines its real state.
fn placeholder_status(task: &str) -> TaskStatus {
    let mut status = TaskStatus { container_id: task.to_owned(), ..TaskStatus::default() };
    status.set_state(TaskState::Starting);
    status
}

/// Decodes a message. Valid messages are never empty, so an empty file counts as lost.
fn read<M: Message + Default>(bytes: &[u8]) -> Option<M> {
    (!bytes.is_empty()).then(|| M::decode(bytes).ok()).flatten()
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    #[tokio::test]
    async fn keeps_state_in_memory_and_retries_failed_save() {
        let dir = tempfile::tempdir().unwrap();
        let (directory, away) = (dir.path().join("records"), dir.path().join("away"));
        let records =
            |name| StateFiles::open(directory.join(name), directory.join("spare")).unwrap();
        let open = || StatusStore::open(records("own"), records("tasks")).unwrap();
        let (store, mut status) = (open(), TaskStatus { lineage: 7, ..TaskStatus::default() });
        status.set_state(TaskState::Ready);
        fs::rename(&directory, &away).unwrap();
        store.save_status("a", &status).unwrap_err();
        assert_eq!(store.status("a").as_ref(), Some(&status));
        fs::rename(&away, &directory).unwrap();
        let _ = tokio::time::timeout(2 * SAVE_RETRY_INTERVAL, store.retry_failed_saves()).await;
        assert_eq!(open().status("a"), Some(status));
    }
}
