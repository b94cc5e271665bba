//! Indexes the logs of service tasks, and retains them after their tasks are removed.
//!
//! A log never moves, so readers are unaffected when its task is removed. A record in the log's
//! directory names its service. Only the logs of removed tasks are evicted. See
//! docs/internals/logs.md#logs-of-removed-tasks.

mod budget;
mod eviction;
mod files;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use serde::{Deserialize, Serialize};
use shoal_lock::Mutex;
use shoal_proto::api::time::system_time;
use shoal_proto::spec::log::Retention;
use shoal_proto::v1::{LogDriver, Task, TaskState, TaskStatus};
use shoal_spawn::sync::Modify as _;
use tokio::sync::{Notify, watch};

/// A task that has run for this long does not count as a repetition of the previous failure.
const STABLE_RUN_TIME: Duration = Duration::from_secs(60);
/// How long to wait for log readers before deleting a log. Only disk space waits for them, and a
/// full log takes minutes over a slow link.
pub(crate) const READERS_TIMEOUT: Duration = Duration::from_secs(3600);

/// The record of one task's log.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct TaskLog {
    service_id: String,
    /// Full name of the task's service.
    pub service_name: String,
    /// The task's slot.
    pub slot: u64,
    spec_version: u64,
    /// A time before the first line.
    pub started_at: SystemTime,
    /// When the task was removed, which is after the last line.
    pub removed_at: Option<SystemTime>,
    /// Whether the task was the first of a series that exited in the same way.
    is_first_exit: bool,
    retention_time: Duration,
    retention_size: u64,
    /// Size of a removed task's log files.
    #[serde(skip)]
    bytes: u64,
    /// When the node learned that the service no longer exists.
    #[serde(skip)]
    discarded_at: Option<SystemTime>,
}

/// Delays the expiry of logs by up to an hour while they are read. The size limits still apply.
pub struct LogHold {
    logs: TaskLogs,
    tasks: Vec<String>,
}

impl Drop for LogHold {
    fn drop(&mut self) {
        let mut state = self.logs.state.lock();
        for task in self.tasks.drain(..) {
            if let Some(count @ 2..) = state.holds.remove(&task) {
                state.holds.insert(task, count - 1);
            } else if state.logs.get(&task).is_some_and(|log| log.removed_at.is_some()) {
                self.logs.changed.notify_one();
            }
        }
    }
}

/// How a slot's most recently removed task ended.
struct Exit {
    started_at: SystemTime,
    /// The task's spec version, terminal state and exit code.
    outcome: (u64, TaskState, Option<i32>),
}

#[derive(Default)]
struct State {
    /// Records by task ID.
    logs: BTreeMap<String, TaskLog>,
    /// The last exits by service ID and slot.
    exits: BTreeMap<(String, u64), Exit>,
    /// The number of each task's [`LogHold`]s.
    holds: BTreeMap<String, usize>,
}

/// The logs of this node's current and removed tasks. Clones share their state.
#[derive(Clone)]
pub struct TaskLogs {
    /// The parent of the log directories.
    root: PathBuf,
    state: Arc<Mutex<State>>,
    services: watch::Sender<BTreeSet<String>>,
    /// Signals that logs may have to be evicted.
    changed: Arc<Notify>,
}

impl TaskLogs {
    /// Reads the records under `root`.
    pub(crate) fn open(root: PathBuf) -> Self {
        let dirs = fs::read_dir(&root).into_iter().flatten().flatten();
        let logs: BTreeMap<_, _> = dirs
            .filter_map(|dir| {
                Some((dir.file_name().into_string().ok()?, files::load(&dir.path())?))
            })
            .collect();
        let changed = Arc::new(Notify::new());
        if !logs.is_empty() {
            changed.notify_one();
        }
        let services =
            watch::Sender::new(logs.values().map(|log| log.service_id.clone()).collect());
        let state = Arc::new(Mutex::new(State { logs, ..State::default() }));
        Self { root, state, services, changed }
    }

    /// Subscribes to the IDs of the services that have logs on this node.
    pub fn services(&self) -> watch::Receiver<BTreeSet<String>> {
        self.services.subscribe()
    }

    /// Returns the record of a task's log.
    pub fn get(&self, task: &str) -> Option<TaskLog> {
        self.state.lock().logs.get(task).cloned()
    }

    /// Returns the task IDs and records of a service's logs.
    pub fn of_service(&self, service_id: &str) -> Vec<(String, TaskLog)> {
        let state = self.state.lock();
        let matching = state.logs.iter().filter(|(_, log)| log.service_id == service_id);
        matching.map(|(task, log)| (task.clone(), log.clone())).collect()
    }

    /// Returns whether the task was removed and its log is kept.
    pub fn is_retained(&self, task: &str) -> bool {
        self.state.lock().logs.get(task).is_some_and(|log| log.removed_at.is_some())
    }

    /// Keeps the logs of `tasks` for a reader until the result is dropped.
    pub fn hold(&self, tasks: Vec<String>) -> LogHold {
        let mut state = self.state.lock();
        tasks.iter().for_each(|task| *state.holds.entry(task.clone()).or_default() += 1);
        LogHold { logs: self.clone(), tasks }
    }

    /// Expires the logs of services that no longer exist.
    pub fn discard(&self, service_ids: &[String], now: SystemTime) {
        let mut state = self.state.lock();
        let logs = state.logs.values_mut().filter(|log| service_ids.contains(&log.service_id));
        logs.for_each(|log| _ = log.discarded_at.get_or_insert(now));
        self.changed.notify_one();
    }

    /// Shortens the log of a finished task to at most its last `bytes` bytes. Blocks.
    pub(crate) fn trim(&self, task: &str, bytes: u64) {
        if let Err(error) = files::trim(&self.root.join(task), bytes) {
            tracing::warn!(task.id = task, %error, "cannot shorten the log");
        }
    }

    /// Returns the total size of the logs of removed tasks, in bytes.
    pub(crate) fn retained_bytes(&self) -> u64 {
        let state = self.state.lock();
        state.logs.values().filter(|log| log.removed_at.is_some()).map(|log| log.bytes).sum()
    }

    /// Records the log of `task`, unless it has a record. `default` is the node's log driver.
    pub(crate) fn register(&self, task: &Task, default: &LogDriver, started_at: SystemTime) {
        if self.get(&task.id).is_some() {
            return;
        }
        let task_driver = task.spec.as_ref().and_then(|spec| spec.container.as_ref()?.log.as_ref());
        let mut options = default.options.clone();
        options.extend(task_driver.map(|driver| driver.options.clone()).unwrap_or_default());
        let retention = Retention::from_options(&options);
        let log = TaskLog {
            service_id: task.service_id.clone(),
            service_name: task.service_name.clone(),
            slot: task.slot,
            spec_version: task.spec_version,
            started_at,
            removed_at: None,
            is_first_exit: false,
            retention_time: retention.time,
            retention_size: retention.size,
            bytes: 0,
            discarded_at: None,
        };
        files::save(&self.root.join(&task.id), &log);
        let mut state = self.state.lock();
        state.logs.insert(task.id.clone(), log);
        let is_new_service =
            self.services.modify_if(|services| services.insert(task.service_id.clone()));
        if !is_new_service {
            // The service's limits may have changed.
            self.changed.notify_one();
        }
    }

    /// Keeps the log of a removed task that ended with `status`. Returns `false` if the log is empty
    /// or has no record, in which case the caller must delete it.
    pub(crate) fn retain(&self, task: &str, status: &TaskStatus, now: SystemTime) -> bool {
        let Some(mut log) = self.get(task) else { return false };
        if log.removed_at.is_some() {
            return true;
        }
        let dir = self.root.join(task);
        log.is_first_exit = self.state.lock().record_exit(&log, status);
        log.removed_at = Some(now);
        log.bytes = files::size(&dir);
        let is_kept = log.bytes > 0;
        if is_kept {
            files::save(&dir, &log);
            self.state.lock().logs.insert(task.to_owned(), log);
        } else {
            self.state.lock().logs.remove(task);
        }
        self.changed.notify_one();
        is_kept
    }
}

impl State {
    /// Records the exit as the slot's latest. Returns whether the task exited by itself, without
    /// just repeating its predecessor's exit.
    fn record_exit(&mut self, log: &TaskLog, status: &TaskStatus) -> bool {
        let outcome = (log.spec_version, status.state(), status.exit_code);
        let exit = Exit { started_at: log.started_at, outcome };
        let previous = self.exits.insert((log.service_id.clone(), log.slot), exit);
        let ended_at = status.since.as_ref().map_or(log.started_at, system_time);
        let ended_like_predecessor = previous.is_some_and(|previous| {
            previous.outcome == outcome && previous.started_at < log.started_at
        });
        let is_repeat = ended_like_predecessor && ended_at < log.started_at + STABLE_RUN_TIME;
        matches!(status.state(), TaskState::Failed | TaskState::Complete) && !is_repeat
    }
}
