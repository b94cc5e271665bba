//! Low-priority worker thread for DNS. Proxied connections take precedence under any query load,
//! and DNS uses at most one CPU.

use std::io;
use std::thread;

use rustix::process::nice;
use tokio::runtime::{Builder, Handle};
use tokio::sync::oneshot;

/// Increment of the thread's nice value. Gives it a quarter of a CPU when it competes with one
/// normal thread (sched(7)).
const NICE_INCREMENT: i32 = 5;

/// Handle to the DNS thread. Dropping it stops the thread.
pub(super) struct WorkerThread {
    pub(super) handle: Handle,
    _shutdown: oneshot::Sender<()>,
}

impl WorkerThread {
    pub(super) fn start() -> io::Result<Self> {
        let runtime = Builder::new_current_thread().enable_all().build()?;
        let handle = runtime.handle().clone();
        let (shutdown, stopped) = oneshot::channel();
        let serve = move || {
            if let Err(error) = nice(NICE_INCREMENT) {
                tracing::warn!(%error, "cannot lower the priority of the DNS thread");
            }
            // Nothing is ever sent. This returns when the sender is dropped.
            let _ = runtime.block_on(stopped);
        };
        thread::Builder::new().name("dns".to_owned()).spawn(serve)?;
        Ok(Self { handle, _shutdown: shutdown })
    }
}
