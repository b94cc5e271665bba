//! The lease watchdog, which kills a container when its lease expires or its shim exits. It can
//! also enforce a [`MirrorFence`].
//!
//! It is a separate process that shares no descriptors with the container. A process blocked in
//! splice(2) holds the pipe's lock, which could put the shim into uninterruptible sleep. The
//! watchdog kills the entire cgroup, because init can block itself in the same way.

use std::io::{self, Read, Write};
use std::net::Shutdown;
use std::os::fd::AsFd;
use std::os::unix::net::UnixStream;
use std::time::Duration;

use nix::poll::{PollFd, PollFlags, PollTimeout, poll};
use nix::sys::time::TimeSpec;
use nix::sys::timerfd::{ClockId, Expiration, TimerFd, TimerFlags, TimerSetTimeFlags};

use super::Settings;
use crate::clock::uptime;
use crate::mirror_fence::MirrorFence;
use crate::sys::{self, Forked};

/// Milliseconds between checks of a fence's devices.
const FENCE_INTERVAL_MS: u16 = 200;

/// The shim's handle to the watchdog. Dropping it blocks until all container processes have been
/// killed.
pub(super) struct LeaseWatchdog {
    socket: UnixStream,
    pub(super) pid: libc::pid_t,
}

impl LeaseWatchdog {
    pub(super) fn start(settings: &Settings, fence: Option<MirrorFence>) -> io::Result<Self> {
        let (socket, other) = UnixStream::pair()?;
        let timer = TimerFd::new(ClockId::CLOCK_BOOTTIME, TimerFlags::TFD_CLOEXEC)?;
        match sys::fork()? {
            Forked::Parent(pid) => Ok(Self { socket, pid }),
            Forked::Child => {
                sys::set_name(c"shoal-lease");
                sys::set_command_line(&format!("shoal-lease {}", settings.dir.display()));
                // Fail closed: any error kills the container, since the lease could no longer be
                // enforced.
                let _ = nix::unistd::setsid();
                let closed = sys::close_others(&[other.as_fd(), timer.as_fd()]);
                let kill = settings.open_kill();
                let _ = closed.and_then(|()| wait(&other, &timer, fence));
                sys::exit_now(settings.kill_all(kill.as_ref()).is_err().into())
            }
        }
    }

    /// Sets the lease deadline, in little-endian milliseconds since boot.
    pub(super) fn set(&mut self, until: &[u8; 8]) -> io::Result<()> {
        self.socket.write_all(until)
    }
}

impl Drop for LeaseWatchdog {
    fn drop(&mut self) {
        // The watchdog never writes, so the read returns when it exits.
        let _ = self.socket.shutdown(Shutdown::Write).and_then(|()| self.socket.read(&mut [0]));
    }
}

/// Waits until the latest deadline passes, the shim closes the socket or the fence loses a device.
fn wait(
    mut socket: &UnixStream,
    timer: &TimerFd,
    mut fence: Option<MirrorFence>,
) -> io::Result<()> {
    let timeout = if fence.is_some() { FENCE_INTERVAL_MS.into() } else { PollTimeout::NONE };
    loop {
        if let Some(fence) = &mut fence
            && !fence.enforce(uptime())?
        {
            return Ok(());
        }

        let mut fds = [timer.as_fd(), socket.as_fd()].map(|fd| PollFd::new(fd, PollFlags::POLLIN));
        match poll(&mut fds, timeout) {
            Ok(0) | Err(nix::Error::EINTR) => continue,
            polled => polled?,
        };
        let has_socket_event = fds[1].any() == Some(true);
        if !has_socket_event {
            // Only the timer is ready, so the lease has expired.
            return Ok(());
        }

        let mut millis = [0; 8];
        socket.read_exact(&mut millis)?;
        // A value of zero would disarm the timer.
        let until = Duration::from_millis(u64::from_le_bytes(millis).max(1));
        let until = Expiration::OneShot(TimeSpec::from_duration(until));
        timer.set(until, TimerSetTimeFlags::TFD_TIMER_ABSTIME)?;
    }
}
