//! Runs calls that take the kernel's global RTNL lock. Any process, including a container, can hold
//! that lock for a long time, so these calls must not block the runtime threads that send
//! heartbeats.

use std::future::Future;
use std::io;

use tokio::runtime::{Handle, RuntimeFlavor};

/// Drives a netlink connection on a dedicated thread, because the kernel processes requests inside
/// the send call.
pub(crate) fn drive(connection: impl Future<Output = ()> + Send + 'static) -> io::Result<()> {
    let runtime = Handle::current();
    std::thread::Builder::new()
        .name("netlink".to_owned())
        .spawn(move || runtime.block_on(connection))
        .map(drop)
}

/// Runs a blocking call while the runtime moves this thread's tasks to another thread.
pub(crate) fn call<T>(call: impl FnOnce() -> T) -> T {
    match Handle::try_current().map(|runtime| runtime.runtime_flavor()) {
        Ok(RuntimeFlavor::MultiThread) => tokio::task::block_in_place(call),
        _ => call(),
    }
}
