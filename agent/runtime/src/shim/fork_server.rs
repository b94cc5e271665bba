//! The process from which all shims are forked, which is much cheaper than executing the binary.
//!
//! Every shim inherits this process's memory. It must therefore never read a container's settings
//! or seed a random number generator.

use std::os::unix::net::UnixStream;

use crate::shim_protocol;
use crate::sys::{self, Forked};

/// Forks a shim for each socket that arrives on `requests`, and exits when the agent does. Returns
/// only in a new shim, with its connection to the agent.
pub(super) fn serve(requests: UnixStream) -> UnixStream {
    sys::set_auto_reap(true);
    while let Ok((Some(_), Some(connection))) = sys::receive_descriptor(&requests) {
        let mut agent = UnixStream::from(connection);
        match sys::fork() {
            Ok(Forked::Parent(_)) => {}
            Ok(Forked::Child) => {
                sys::set_auto_reap(false);
                // This cannot fail, because a new process is not a process group leader.
                let _ = nix::unistd::setsid();
                return agent;
            }
            Err(error) => {
                let message = format!("cannot start the shim: {error}");
                // The agent may have exited.
                let _ = shim_protocol::reply(&mut agent, shim_protocol::FAILED, message.as_bytes());
            }
        }
    }
    sys::exit_now(0)
}
