//! A thread of its own for what containers ask. However much that is, connections go before it, and all
//! questions together have one CPU at the most.

use std::io;
use std::thread;

use rustix::process::nice;
use tokio::runtime::{Builder, Handle};
use tokio::sync::oneshot;

/// Of two threads that want the CPU at once, the one that is nicer by this has a quarter of it (sched(7)).
const NICER: i32 = 5;

/// The thread; it ends with this.
pub(super) struct Apart {
    pub(super) handle: Handle,
    _ends: oneshot::Sender<()>,
}

impl Apart {
    pub(super) fn start() -> io::Result<Self> {
        let runtime = Builder::new_current_thread().enable_all().build()?;
        let handle = runtime.handle().clone();
        let (ends, ended) = oneshot::channel();
        let serve = move || {
            if let Err(error) = nice(NICER) {
                tracing::warn!(%error, "DNS is as important as all else");
            }
            // Nothing is ever sent: it ends as the other side goes.
            let _ = runtime.block_on(ended);
        };
        thread::Builder::new().name("dns".to_owned()).spawn(serve)?;
        Ok(Self { handle, _ends: ends })
    }
}
