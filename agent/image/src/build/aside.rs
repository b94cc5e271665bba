//! Work on a Dockerfile's text, which its author can make take seconds: the threads of tasks are the whole node's.

use tokio::runtime::{Handle, RuntimeFlavor};

/// Does the work here, while another thread takes over the tasks of this one.
pub(super) fn aside<T>(work: impl FnOnce() -> T) -> T {
    match Handle::current().runtime_flavor() {
        RuntimeFlavor::MultiThread => tokio::task::block_in_place(work),
        _ => work(),
    }
}
