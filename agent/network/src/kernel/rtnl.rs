//! Calls that take the kernel's one lock for all interfaces, addresses and routes (RTNL). Anybody on the host may hold that for
//! long, a container too; so none is made by a thread that the agent's other work depends on, its heartbeats first of all.

use std::future::Future;
use std::io;

use tokio::runtime::{Handle, RuntimeFlavor};

/// Drives a netlink connection by a thread of its own: the kernel does what a message asks for while that is sent.
pub(crate) fn drive(connection: impl Future<Output = ()> + Send + 'static) -> io::Result<()> {
    let runtime = Handle::current();
    std::thread::Builder::new()
        .name("netlink".to_owned())
        .spawn(move || runtime.block_on(connection))
        .map(drop)
}

/// Makes one call, while another thread takes over this one's tasks.
pub(crate) fn call<T>(call: impl FnOnce() -> T) -> T {
    match Handle::try_current().map(|runtime| runtime.runtime_flavor()) {
        Ok(RuntimeFlavor::MultiThread) => tokio::task::block_in_place(call),
        _ => call(),
    }
}
