//! Registry of attached exec processes, so that clients can signal them by PID. Signals use a
//! separate request because unread stdin could block the exec stream.

use crate::ops::OpError;

use std::collections::BTreeMap;
use std::sync::Arc;

use shoal_lock::Mutex;
use shoal_runtime::ExecProcess;

#[derive(Clone, Default)]
pub(super) struct Execs {
    running: Arc<Mutex<BTreeMap<u32, RunningExec>>>,
}

struct RunningExec {
    container: String,
    process: ExecProcess,
}

/// Registration of an exec process, removed on drop.
pub(super) struct ExecRegistration {
    execs: Execs,
    pub(super) number: u32,
}

impl Execs {
    pub(super) fn add(&self, container: &str, process: ExecProcess) -> ExecRegistration {
        let number = process.pid();
        let running = RunningExec { container: container.to_owned(), process };
        self.running.lock().insert(number, running);
        ExecRegistration { execs: self.clone(), number }
    }

    pub(super) fn signal(&self, container: &str, number: u32, signal: i32) -> Result<(), OpError> {
        let running = self.running.lock();
        match running.get(&number) {
            Some(exec) if exec.container == container => {
                exec.process.signal(signal).map_err(|error| {
                    OpError::Conflict(format!("cannot signal the exec process: {error}"))
                })
            }
            _ => Err(OpError::ExecNotFound(number.to_string())),
        }
    }
}

impl Drop for ExecRegistration {
    fn drop(&mut self) {
        let mut running = self.execs.running.lock();
        running.remove(&self.number);
    }
}
