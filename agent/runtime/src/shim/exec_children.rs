//! Ends the children of an exec before the exec itself, so that their own parents reap them.
//!
//! If a whole process group is killed at once, the container's PID 1 inherits the children.
//! PostgreSQL takes an unknown child that was killed for a crash of the server, and drops all
//! connections.

use std::os::fd::AsFd;
use std::time::{Duration, Instant};

use nix::poll::{PollFd, PollFlags, poll};
use nix::unistd::{Pid, getpgid};

use crate::rootfs::root_dir::Procfs;
use crate::sys::Process;

/// How long a command may take to exit by itself after its children were hung up.
const CLEANUP_PERIOD_MILLIS: u16 = 10_000;
/// Maximum number of processes that one search visits, because a command can fork without end.
const MAX_PROCESSES: usize = 256;
/// How long children may take to end. A command may ignore them, or keep starting new ones.
const TIME_LIMIT: Duration = Duration::from_secs(1);
/// Pause in which the parents reap the children that have just been signaled.
const REAP_INTERVAL: Duration = Duration::from_millis(2);

/// Finds the descendants of an exec's command in the host's procfs.
pub(super) struct Children(pub(super) Procfs);

impl Children {
    /// Hangs up the programs that the command waits for, and lets it handle their failure, as a
    /// script does that releases a lock. Then ends what is left of its children.
    pub(super) fn hang_up(&self, command: &Process) {
        if self.signal_childless(command, libc::SIGHUP) {
            let mut exited = [PollFd::new(command.as_fd(), PollFlags::POLLIN)];
            // An error only shortens the wait.
            let _ = poll(&mut exited, CLEANUP_PERIOD_MILLIS);
        }
        self.end(command, libc::SIGHUP);
    }

    /// Sends `signal` to the command's descendants, each once it has no children left.
    pub(super) fn end(&self, command: &Process, signal: libc::c_int) {
        let deadline = Instant::now() + TIME_LIMIT;
        while self.signal_childless(command, signal) && Instant::now() < deadline {
            std::thread::sleep(REAP_INTERVAL);
        }
    }

    /// Signals the descendants in the command's process group that have no children. Returns whether
    /// there were any.
    fn signal_childless(&self, command: &Process, signal: libc::c_int) -> bool {
        let group = Pid::from_raw(command.pid());
        let mut pending = self.of(command.pid(), group);
        let mut childless = Vec::new();
        for _ in 0..MAX_PROCESSES {
            let Some((parent, pid)) = pending.pop() else { break };
            let children = self.of(pid, group);
            if children.is_empty() {
                childless.push((parent, pid));
            }
            pending.extend(children);
        }

        for (parent, pid) in &childless {
            self.signal(*parent, *pid, signal);
        }
        !childless.is_empty()
    }

    /// Returns the children of `parent` that are in `group`, each as its parent's PID and its own.
    fn of(&self, parent: libc::pid_t, group: Pid) -> Vec<(libc::pid_t, libc::pid_t)> {
        let members = self.list(parent).into_iter();
        let members = members.filter(|pid| getpgid(Some(Pid::from_raw(*pid))) == Ok(group));
        members.map(|pid| (parent, pid)).collect()
    }

    /// Returns the children of the main thread of `parent`, or none if it has exited.
    fn list(&self, parent: libc::pid_t) -> Vec<libc::pid_t> {
        let text = self.0.read(&format!("{parent}/task/{parent}/children")).unwrap_or_default();
        text.split_whitespace().filter_map(|pid| pid.parse().ok()).collect()
    }

    fn signal(&self, parent: libc::pid_t, pid: libc::pid_t, signal: libc::c_int) {
        let Ok(child) = Process::find(pid) else { return };
        // The PID may have been reused before it was opened.
        if self.list(parent).contains(&pid) {
            // The child may have just exited.
            let _ = child.signal(signal);
        }
    }
}
