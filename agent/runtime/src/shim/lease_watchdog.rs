//! Who keeps a container's lease: a process of its own beside the shim, which has nothing open that the container has. Who
//! waits in splice(2) holds the pipe's lock, and a shim that reads that pipe sleeps for as long, whatever signals come.
//!
//! It kills the whole group, since the first process can make itself deaf in the same way: when the lease has run out, and
//! when the shim is gone.

use std::io::{self, Read, Write};
use std::net::Shutdown;
use std::os::fd::AsFd;
use std::os::unix::net::UnixStream;
use std::time::Duration;

use nix::poll::{PollFd, PollFlags, PollTimeout, poll};
use nix::sys::time::TimeSpec;
use nix::sys::timerfd::{ClockId, Expiration, TimerFd, TimerFlags, TimerSetTimeFlags};

use super::Settings;
use crate::sys::{self, Forked};

/// The shim's side. Dropped, it returns when all in the container has been killed.
pub(super) struct Keeper(UnixStream);

impl Keeper {
    pub(super) fn start(settings: &Settings) -> io::Result<Self> {
        let (line, other) = UnixStream::pair()?;
        let timer = TimerFd::new(ClockId::CLOCK_BOOTTIME, TimerFlags::TFD_CLOEXEC)?;
        match sys::fork()? {
            Forked::Parent(_) => Ok(Self(line)),
            Forked::Child => {
                sys::set_name(c"shoal-lease");
                sys::set_command_line(&format!("shoal-lease {}", settings.dir.display()));
                // Whatever goes wrong ends the container: nobody would keep its time.
                let _ = nix::unistd::setsid();
                let closed = sys::close_others(&[other.as_fd(), timer.as_fd()]);
                let kill = settings.open_kill();
                let _ = closed.and_then(|()| wait(&other, &timer));
                sys::exit_now(settings.kill_all(kill.as_ref()).is_err().into())
            }
        }
    }

    /// Lets the container run until then: milliseconds since the host's start, with the lowest byte first.
    pub(super) fn set(&mut self, until: &[u8; 8]) -> io::Result<()> {
        self.0.write_all(until)
    }
}

impl Drop for Keeper {
    fn drop(&mut self) {
        // It says nothing but its end, which may have been.
        let _ = self.0.shutdown(Shutdown::Write).and_then(|()| self.0.read(&mut [0]));
    }
}

/// Until the last time that was told has come, or nobody is left to tell another.
fn wait(mut line: &UnixStream, timer: &TimerFd) -> io::Result<()> {
    loop {
        let mut fds = [timer.as_fd(), line.as_fd()].map(|fd| PollFd::new(fd, PollFlags::POLLIN));
        match poll(&mut fds, PollTimeout::NONE) {
            Err(nix::Error::EINTR) => continue,
            polled => polled?,
        };
        if fds[1].any() != Some(true) {
            return Ok(());
        }
        let mut millis = [0; 8];
        line.read_exact(&mut millis)?;
        // Zero would stop the timer.
        let until = Duration::from_millis(u64::from_le_bytes(millis).max(1));
        let until = Expiration::OneShot(TimeSpec::from_duration(until));
        timer.set(until, TimerSetTimeFlags::TFD_TIMER_ABSTIME)?;
    }
}
