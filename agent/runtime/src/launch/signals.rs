//! Reads pending signals from a signalfd.

use std::os::fd::{AsFd, OwnedFd};

use nix::poll::{PollFd, PollFlags, PollTimeout, poll};

/// Waits for a signal on the signalfd and returns all pending signals.
pub(crate) fn wait_for_signals(fd: &OwnedFd) -> Vec<i32> {
    let mut fds = [PollFd::new(fd.as_fd(), PollFlags::POLLIN)];
    let _ = poll(&mut fds, PollTimeout::NONE);
    let mut signals = Vec::new();
    let mut buffer = [0u8; 128];
    while let Ok(128) = nix::unistd::read(fd, &mut buffer) {
        let (number, _) = buffer.split_at(4);
        signals.extend(number.try_into().map(i32::from_le_bytes));
    }
    signals
}
