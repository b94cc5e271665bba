//! Ends the children of an exec before the exec itself, so that their own parents reap them.
//!
//! If a whole process group is killed at once, the container's PID 1 inherits the children.
//! PostgreSQL takes an unknown child that was killed for a crash of the server, and drops all
//! connections.

use std::time::{Duration, Instant};

use nix::unistd::{Pid, getpgid};

use crate::rootfs::root_dir::Procfs;
use crate::sys::Process;

/// How long children may take to end. A command may ignore them, or keep starting new ones.
const TIME_LIMIT: Duration = Duration::from_secs(1);
/// Pause in which the parents reap the children that have just been signaled.
const REAP_INTERVAL: Duration = Duration::from_millis(2);

/// Finds the descendants of an exec's command in the host's procfs.
pub(super) struct Children(pub(super) Procfs);

impl Children {
    /// Sends `signal` to the other members of the command's process group, each once it has no
    /// children left.
    pub(super) fn end(&self, command: &Process, signal: libc::c_int) {
        let deadline = Instant::now() + TIME_LIMIT;
        let group = Pid::from_raw(command.pid());
        let mut pending = self.of(command.pid(), group);
        while !pending.is_empty() {
            while let Some((parent, pid)) = pending.pop() {
                if Instant::now() >= deadline {
                    return;
                }
                let children = self.of(pid, group);
                if children.is_empty() {
                    self.signal(parent, pid, signal);
                }
                pending.extend(children);
            }
            std::thread::sleep(REAP_INTERVAL);
            pending = self.of(command.pid(), group);
        }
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
