//! What may take seconds in the midst of a task, such as work on a Dockerfile's text or a wait for whoever waits for the
//! disk: the threads of tasks are the whole node's.

use tokio::runtime::{Handle, RuntimeFlavor};

/// Does the work here, while another thread takes over the tasks of this one, if it has any.
pub(crate) fn aside<T>(work: impl FnOnce() -> T) -> T {
    match Handle::try_current().map(|handle| handle.runtime_flavor()) {
        Ok(RuntimeFlavor::MultiThread) => tokio::task::block_in_place(work),
        _ => work(),
    }
}
