//! Passes the kill of a task's container from the code that stops it to the task's worker.

use std::collections::BTreeMap;
use std::time::Duration;

use nix::sys::signal::Signal;
use shoal_lock::Mutex;
use shoal_proto::ProtoDuration;
use shoal_proto::api::time::proto_duration;
use shoal_runtime::ExitStatus;

/// The grace periods that containers have outlasted, by task ID.
#[derive(Debug, Default)]
pub(crate) struct TimeoutKills(Mutex<BTreeMap<String, Duration>>);

impl TimeoutKills {
    /// Records that the container of `task` is about to be killed after `grace_period`.
    pub(crate) fn record(&self, task: &str, grace_period: Duration) {
        self.0.lock().insert(task.to_owned(), grace_period);
    }

    /// Removes the record of `task`, and returns its grace period unless `exit` shows that the
    /// container has exited by itself just before the kill.
    pub(crate) fn take(&self, task: &str, exit: Option<ExitStatus>) -> Option<ProtoDuration> {
        let grace_period = self.0.lock().remove(task)?;
        let was_killed = exit.is_none_or(|exit| exit.signal == Some(Signal::SIGKILL as i32));
        was_killed.then(|| proto_duration(grace_period))
    }
}
