//! Runs blocking work, such as parsing a Dockerfile or waiting on a lock held during disk I/O,
//! without stalling the node's shared async runtime.

use tokio::runtime::{Handle, RuntimeFlavor};

/// Runs `work` on the current thread, after handing the thread's other async tasks to another
/// worker if possible.
pub(crate) fn run_blocking<T>(work: impl FnOnce() -> T) -> T {
    match Handle::try_current().map(|handle| handle.runtime_flavor()) {
        Ok(RuntimeFlavor::MultiThread) => tokio::task::block_in_place(work),
        _ => work(),
    }
}
