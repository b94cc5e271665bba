//! The agent's handle to an exec process.

use std::io;
use std::os::fd::AsFd;

use nix::poll::{PollFd, PollFlags, PollTimeout, poll};

use crate::sys::Process;

/// A process started in a container by exec.
#[derive(Debug)]
pub struct ExecProcess {
    process: Process,
}

impl ExecProcess {
    pub(crate) fn new(process: Process) -> Self {
        Self { process }
    }

    /// Returns the process's PID on the host.
    #[must_use]
    pub fn pid(&self) -> u32 {
        self.process.pid().unsigned_abs()
    }

    /// Sends a signal. SIGHUP, SIGINT, SIGQUIT, SIGTERM and SIGCONT go to the whole process group,
    /// as from a terminal, so that a shell does not leave its child behind.
    ///
    /// # Errors
    ///
    /// Fails if the process has exited or the signal is invalid.
    pub fn signal(&self, number: i32) -> io::Result<()> {
        let process = &self.process;
        if has_exited(process) {
            return Err(io::Error::from_raw_os_error(libc::ESRCH));
        }
        match number {
            libc::SIGHUP | libc::SIGINT | libc::SIGQUIT | libc::SIGTERM | libc::SIGCONT => {
                process.signal_group(number)
            }
            _ => process.signal(number),
        }
    }
}

fn has_exited(process: &Process) -> bool {
    let mut fds = [PollFd::new(process.as_fd(), PollFlags::POLLIN)];
    poll(&mut fds, PollTimeout::ZERO).is_ok_and(|ended| ended > 0)
}
