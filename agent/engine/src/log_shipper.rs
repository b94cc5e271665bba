//! Ships container logs for the `journald`, `syslog`, `gelf`, `fluentd` and `loki` drivers.
//!
//! Containers only ever write to their local log. One task per container follows that log from a
//! saved cursor, so a collector can block nothing else. The task ends once the container has
//! stopped and its log is delivered. See docs/internals/logs.md#shipping.

mod collector;
mod fluentd;
mod follower;
mod gelf;
mod journald;
mod loki;
mod socket;
mod source;
mod syslog;

use std::collections::BTreeMap;
use std::fs;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use shoal_lock::Mutex;
use shoal_proto::spec::log::DRIVERS;
use shoal_proto::v1::NodeWarnings;
use shoal_spawn::sync::Modify as _;
use tokio::sync::watch;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

pub(crate) use journald::JOURNAL_SOCKET;
pub(crate) use source::LogSource;

/// Maximum number of undelivered logs of removed containers. The oldest are discarded first.
const MAX_REMOVED_LOGS: usize = 256;
/// Maximum total size of those logs in bytes. The newest is kept whatever its size.
const MAX_REMOVED_BYTES: u64 = 512 << 20;
/// How long a stopping agent waits for deliveries in progress, to avoid repeating them.
const SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(2);

/// The totals of one log driver since the agent started.
#[derive(Debug, Clone, Copy, Default)]
pub struct LogCounters {
    /// Lines that were delivered.
    pub shipped: u64,
    /// Lines that were deleted before their delivery, or that the collector rejected. Loki does not
    /// say how many lines of a batch it has rejected, so all of them count.
    pub dropped: u64,
    /// Failed attempts to deliver.
    pub failures: u64,
}

/// The state of the container whose log is shipped.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Phase {
    Running,
    Stopped,
    /// The log, of `bytes` bytes, is deleted once it is delivered.
    Removed {
        at: Instant,
        bytes: u64,
    },
    /// The log of a removed container is deleted although it is not delivered.
    Discarded,
}

/// The instructions for a container's task.
#[derive(Clone)]
struct Assignment {
    source: Arc<LogSource>,
    phase: Phase,
}

#[derive(Default)]
struct State {
    assignments: BTreeMap<String, watch::Sender<Assignment>>,
    /// The current delivery errors of running containers, by container ID.
    errors: BTreeMap<String, String>,
    counters: BTreeMap<String, LogCounters>,
}

/// Starts and stops the tasks that ship logs. Clones share their state.
#[derive(Clone)]
pub struct LogShipper {
    /// The parent of the containers' log directories.
    root: PathBuf,
    state: Arc<Mutex<State>>,
    warnings: watch::Sender<NodeWarnings>,
    stop: CancellationToken,
    tasks: TaskTracker,
}

impl LogShipper {
    /// Resumes shipping the logs under `root`. `running` lists the containers that may still write.
    pub(crate) fn open(
        root: PathBuf,
        running: &[String],
        warnings: watch::Sender<NodeWarnings>,
    ) -> Self {
        let (stop, tasks) = (CancellationToken::new(), TaskTracker::new());
        let shipper = Self { root, state: Arc::default(), warnings, stop, tasks };
        for entry in fs::read_dir(&shipper.root).into_iter().flatten().flatten() {
            let id = entry.file_name().to_string_lossy().into_owned();
            if let Some(source) = LogSource::load(&entry.path()) {
                let phase = if running.contains(&id) { Phase::Running } else { Phase::Stopped };
                shipper.assign(&id, Assignment { source: Arc::new(source), phase });
            }
        }
        shipper
    }

    /// Ships the log of a container that is about to start, if it has a `source`. Blocks on the
    /// disk, but never on the collector.
    pub(crate) fn container_starting(&self, id: &str, source: Option<LogSource>) {
        let dir = self.root.join(id);
        let Some(source) = source else { return LogSource::remove(&dir) };
        if let Err(error) = source.save(&dir) {
            tracing::warn!(container.id = id, %error, "log shipping will not survive a restart");
        }
        self.assign(id, Assignment { source: Arc::new(source), phase: Phase::Running });
    }

    /// Ends the container's task once it has delivered the rest of the log.
    pub(crate) fn container_stopped(&self, id: &str) {
        let state = self.state.lock();
        let assignment = state.assignments.get(id);
        if let Some(sender) = assignment.filter(|sender| sender.borrow().phase == Phase::Running) {
            sender.modify(|assignment| assignment.phase = Phase::Stopped);
        }
    }

    /// Returns a future that completes when the log of a removed container may be deleted, or
    /// `None` if it may be deleted now. The future never completes if the agent stops first.
    pub(crate) fn container_removed(&self, id: &str) -> Option<impl Future<Output = ()> + use<>> {
        let state = self.state.lock();
        let sender = state.assignments.get(id)?;
        let files = fs::read_dir(self.root.join(id)).into_iter().flatten().flatten();
        let bytes = files.filter_map(|file| Some(file.metadata().ok()?.len())).sum();
        let phase = Phase::Removed { at: Instant::now(), bytes };
        sender.modify(|assignment| assignment.phase = phase);
        state.discard_excess();
        // A finished task drops the sender.
        let mut receiver = sender.subscribe();
        Some(async move { while receiver.changed().await.is_ok() {} })
    }

    /// Returns the counters of each driver that has been used.
    pub fn counters(&self) -> Vec<(&'static str, LogCounters)> {
        let state = self.state.lock();
        let drivers = DRIVERS.into_iter();
        drivers.filter_map(|driver| Some((driver, *state.counters.get(driver)?))).collect()
    }

    /// Stops all tasks, after giving them a moment to finish a delivery and save their cursors.
    pub async fn shutdown(&self) {
        self.stop.cancel();
        self.tasks.close();
        let _ = tokio::time::timeout(SHUTDOWN_TIMEOUT, self.tasks.wait()).await;
    }

    /// Passes `assignment` to the container's task, which it spawns if there is none.
    fn assign(&self, id: &str, assignment: Assignment) {
        let mut state = self.state.lock();
        state.counters.entry(assignment.source.driver.clone()).or_default();
        if let Some(sender) = state.assignments.get(id) {
            sender.send_replace(assignment);
            return;
        }
        let (sender, receiver) = watch::channel(assignment);
        state.assignments.insert(id.to_owned(), sender);
        self.tasks.spawn(follower::run(self.clone(), id.to_owned(), receiver));
    }

    /// Unregisters a task and returns true, unless its assignment has changed since it last looked.
    fn finish(&self, id: &str, assignment: &watch::Receiver<Assignment>) -> bool {
        let mut state = self.state.lock();
        let has_changed = assignment.has_changed().unwrap_or(false);
        !has_changed && state.assignments.remove(id).is_some()
    }

    fn count(&self, driver: &str, update: impl FnOnce(&mut LogCounters)) {
        if let Some(counters) = self.state.lock().counters.get_mut(driver) {
            update(counters);
        }
    }

    /// Records or clears a container's delivery error, and reports one of them to the managers.
    fn set_error(&self, id: &str, error: Option<String>) {
        let mut state = self.state.lock();
        match error {
            // Keep the first error, because each change of the report is a Raft write.
            Some(error) => _ = state.errors.entry(id.to_owned()).or_insert(error),
            None => _ = state.errors.remove(id),
        }
        let first = state.errors.values().next().map_or("", String::as_str);
        self.warnings.modify_if(|warnings| {
            std::mem::replace(&mut warnings.log_shipping, first.to_owned()) != first
        });
    }
}

impl State {
    /// Bounds the disk space that removed containers hold while a collector is down.
    fn discard_excess(&self) {
        let removed = self.assignments.values().filter_map(|sender| match sender.borrow().phase {
            Phase::Removed { at, bytes } => Some((at, bytes, sender)),
            _ => None,
        });
        let mut removed: Vec<_> = removed.collect();
        removed.sort_by_key(|(at, ..)| std::cmp::Reverse(*at));
        let mut total = 0;
        for (index, (_, bytes, sender)) in removed.into_iter().enumerate() {
            total += bytes;
            let is_newest = index == 0;
            let exceeds_size = !is_newest && total > MAX_REMOVED_BYTES;
            if index >= MAX_REMOVED_LOGS || exceeds_size {
                sender.modify(|assignment| assignment.phase = Phase::Discarded);
            }
        }
    }
}
