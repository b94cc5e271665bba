//! The bounded in-memory table of exec instances.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::{Duration, Instant};

use prost::Message as _;
use shoal_lock::{Mutex, MutexGuard};
use shoal_proto::v1::{CreateExecRequest, TerminalSize};
use tokio::sync::watch;

use crate::ops::OpError;

/// How long an instance that is not running is kept.
const IDLE_TIMEOUT: Duration = Duration::from_secs(300);
/// Maximum memory of the instances that are not running. The oldest are evicted first.
const MAX_IDLE_BYTES: usize = 8 << 20;
/// Estimated memory of an instance without its command and environment.
const INSTANCE_BYTES: usize = 1024;

#[derive(Clone, Copy)]
pub(super) enum State {
    Created { at: Instant },
    Running { pid: u32 },
    Exited { pid: u32, code: i32, at: Instant },
}

pub(super) struct ExecInstance {
    pub(super) id: String,
    pub(super) config: CreateExecRequest,
    pub(super) size: watch::Sender<Option<TerminalSize>>,
    state: Mutex<State>,
    bytes: usize,
}

impl ExecInstance {
    pub(super) fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock()
    }

    /// Marks the instance as running. Fails if it has been started before.
    pub(super) fn claim(&self) -> Result<(), OpError> {
        let mut state = self.state();
        if !matches!(*state, State::Created { .. }) {
            return Err(OpError::Conflict(format!("exec {} has already been started", self.id)));
        }
        *state = State::Running { pid: 0 };
        Ok(())
    }

    fn idle_time(&self) -> Option<Duration> {
        match *self.state() {
            State::Created { at } | State::Exited { at, .. } => Some(at.elapsed()),
            State::Running { .. } => None,
        }
    }
}

/// Exec instances, newest first.
#[derive(Default)]
pub(crate) struct ExecInstances(Mutex<VecDeque<Arc<ExecInstance>>>);

impl ExecInstances {
    /// Evicts the idle instances that are too old or exceed the memory limit, and adds a new
    /// instance.
    pub(super) fn insert(&self, id: String, config: CreateExecRequest) {
        let mut instances = self.0.lock();
        let mut idle_bytes = 0;
        instances.retain(|instance| {
            instance.idle_time().is_none_or(|idle| {
                idle_bytes += instance.bytes;
                idle < IDLE_TIMEOUT && idle_bytes <= MAX_IDLE_BYTES
            })
        });
        let strings = config.exec.as_ref().map_or(0, |exec| exec.command.len() + exec.env.len());
        instances.push_front(Arc::new(ExecInstance {
            id,
            size: watch::Sender::new(config.exec.as_ref().and_then(|exec| exec.size)),
            state: Mutex::new(State::Created { at: Instant::now() }),
            bytes: INSTANCE_BYTES + config.encoded_len() + strings * size_of::<String>(),
            config,
        }));
    }

    /// Returns the IDs of a container's instances that are running or can still be started.
    pub(crate) fn unfinished(&self, container: &str) -> Vec<String> {
        let instances = self.0.lock();
        let of_container = instances
            .iter()
            .filter(|instance| instance.config.exec.iter().any(|exec| exec.container == container));
        let unfinished = of_container.filter(|instance| match *instance.state() {
            State::Created { at } => at.elapsed() < IDLE_TIMEOUT,
            State::Running { .. } => true,
            State::Exited { .. } => false,
        });
        unfinished.map(|instance| instance.id.clone()).collect()
    }

    pub(super) fn get(&self, id: &str) -> Result<Arc<ExecInstance>, OpError> {
        let instances = self.0.lock();
        let found = instances.iter().find(|instance| instance.id == id);
        let found = found.filter(|found| found.idle_time().is_none_or(|idle| idle < IDLE_TIMEOUT));
        found.cloned().ok_or_else(|| OpError::ExecNotFound(id.to_owned()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn evicts_the_oldest_instances_that_are_not_running() {
        let table = ExecInstances::default();
        let config = CreateExecRequest { detach_keys: "a".repeat(1 << 20), ..Default::default() };
        table.insert("running".to_owned(), config.clone());
        table.get("running").unwrap().claim().unwrap();
        (0..10).for_each(|number| table.insert(number.to_string(), config.clone()));
        assert!(table.get("0").is_err() && table.get("9").is_ok());
        assert!(table.get("running").unwrap().claim().is_err());
    }
}
