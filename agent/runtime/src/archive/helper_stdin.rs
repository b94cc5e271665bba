//! Interruptible standard input for the extraction helper.

use std::io::{self, Read};
use std::os::fd::{AsFd, OwnedFd};

use nix::errno::Errno;
use nix::poll::{PollFd, PollFlags, PollTimeout, poll};

use crate::sys;

/// A stdin reader that fails after SIGTERM, so that the helper can remove partial files.
pub(super) struct Input {
    sigterm: OwnedFd,
}

impl Input {
    pub(super) fn new() -> io::Result<Self> {
        Ok(Self { sigterm: sys::signal_fd(&[libc::SIGTERM])? })
    }

    /// Returns whether SIGTERM has been received.
    pub(super) fn is_terminated(&self) -> bool {
        let mut fds = [PollFd::new(self.sigterm.as_fd(), PollFlags::POLLIN)];
        poll(&mut fds, PollTimeout::ZERO).is_ok_and(|ready| ready > 0)
    }
}

impl Read for &Input {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let stdin = io::stdin();
        let both = [self.sigterm.as_fd(), stdin.as_fd()];
        let mut fds = both.map(|fd| PollFd::new(fd, PollFlags::POLLIN));
        while let Err(error) = poll(&mut fds, PollTimeout::NONE) {
            if error != Errno::EINTR {
                return Err(error.into());
            }
        }
        if self.is_terminated() {
            return Err(io::Error::other("interrupted by SIGTERM"));
        }
        Ok(nix::unistd::read(&stdin, buffer)?)
    }
}
