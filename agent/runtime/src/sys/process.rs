//! System calls for creating, signaling and waiting for processes. A PID can be reused once its
//! process is reaped, so processes are tracked by pidfd ([`Process`]).

use std::fmt::Display;
use std::fs::{self, File};
use std::io;
use std::os::fd::{AsFd, AsRawFd, BorrowedFd, FromRawFd, OwnedFd, RawFd};
use std::os::unix::fs::MetadataExt;
use std::sync::atomic::{AtomicI32, Ordering};

use super::check;

/// Opens a process's namespace of the given kind. Falls back to its other threads, because an
/// exited main thread has no namespaces.
pub(crate) fn namespace_of(pid: impl Display, kind: &str) -> io::Result<File> {
    File::open(format!("/proc/{pid}/ns/{kind}")).or_else(|error| {
        let threads = fs::read_dir(format!("/proc/{pid}/task"))?.flatten();
        let mut files = threads.map(|thread| thread.path().join("ns").join(kind));
        files.find_map(|file| File::open(file).ok()).ok_or(error)
    })
}

/// Returns whether `namespace` is owned by this process's user namespace (ioctl_ns(2)).
pub(crate) fn is_in_own_userns(namespace: &File) -> io::Result<bool> {
    let own = match fs::metadata("/proc/self/ns/user") {
        // The kernel may be built without user namespaces.
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(true),
        own => own?,
    };
    Ok(owner_of(namespace)?.metadata()?.ino() == own.ino())
}

/// Opens the user namespace that owns `namespace`.
pub(crate) fn owner_of(namespace: &File) -> io::Result<File> {
    // SAFETY: `NS_GET_USERNS` takes no argument.
    let owner = check(unsafe { libc::ioctl(namespace.as_raw_fd(), libc::NS_GET_USERNS) }.into())?;
    // SAFETY: the ioctl returned a new descriptor that nothing else owns.
    Ok(unsafe { File::from_raw_fd(owner as RawFd) })
}

/// The side of a `fork` or `clone3` on which the call returned.
pub(crate) enum Forked {
    Child,
    Parent(libc::pid_t),
}

/// Forks the process, which must be single-threaded so that the child can safely run arbitrary
/// code.
pub(crate) fn fork() -> io::Result<Forked> {
    // SAFETY: shims and inits are single-threaded, so no lock is held by a thread that the child
    // does not have.
    match check(unsafe { libc::fork() }.into())? {
        0 => Ok(Forked::Child),
        pid => Ok(Forked::Parent(pid as libc::pid_t)),
    }
}

/// Forks into new namespaces and, where given, a v2 cgroup.
pub(crate) fn clone3(namespaces: u64, cgroup: Option<BorrowedFd<'_>>) -> io::Result<Forked> {
    const CLONE_INTO_CGROUP: u64 = 0x2_0000_0000;
    let mut args =
        CloneArgs { flags: namespaces, exit_signal: libc::SIGCHLD as u64, ..CloneArgs::default() };
    if let Some(cgroup) = cgroup {
        args.flags |= CLONE_INTO_CGROUP;
        args.cgroup = cgroup.as_raw_fd() as u64;
    }
    // SAFETY: no memory is shared with the child (no CLONE_VM), and the process is
    // single-threaded, as for `fork`; the kernel copies `args`.
    let pid =
        check(unsafe { libc::syscall(libc::SYS_clone3, &raw const args, size_of::<CloneArgs>()) })?;
    Ok(if pid == 0 { Forked::Child } else { Forked::Parent(pid as libc::pid_t) })
}

/// Shared memory through which an intermediate child reports the PID of the process that replaces
/// it.
#[derive(Clone, Copy)]
pub(crate) struct Successor(&'static AtomicI32);

impl Successor {
    /// Maps the shared memory. Call it before forking the intermediate child.
    pub(crate) fn new() -> io::Result<Self> {
        let size = size_of::<AtomicI32>();
        let protection = libc::PROT_READ | libc::PROT_WRITE;
        let kind = libc::MAP_SHARED | libc::MAP_ANONYMOUS;
        // SAFETY: creates a new anonymous mapping at an address chosen by the kernel.
        let memory = unsafe { libc::mmap(std::ptr::null_mut(), size, protection, kind, -1, 0) };
        if memory == libc::MAP_FAILED {
            return Err(io::Error::last_os_error());
        }
        // SAFETY: the zeroed page is a valid `AtomicI32` and is never unmapped.
        Ok(Self(unsafe { &*memory.cast::<AtomicI32>() }))
    }

    /// Returns the successor's PID, or `None` if it has not been forked yet.
    pub(crate) fn pid(self) -> Option<libc::pid_t> {
        Some(self.0.load(Ordering::Acquire)).filter(|pid| *pid != 0)
    }

    /// Forks a sibling process (`CLONE_PARENT`) whose PID is visible to the parent before it runs.
    /// Uses `clone` because the container's seccomp filter, which may already be active, blocks
    /// `clone3`.
    pub(crate) fn fork(self) -> io::Result<Forked> {
        // Keep the page out of the child: an attacker who takes over the child could otherwise
        // forge the PID.
        // SAFETY: the page stays mapped in this process, the only one in which the kernel writes
        // the PID.
        check(unsafe {
            libc::madvise(self.0.as_ptr().cast(), size_of::<AtomicI32>(), libc::MADV_DONTFORK)
                .into()
        })?;

        let flags = libc::CLONE_PARENT | libc::CLONE_PARENT_SETTID | libc::SIGCHLD;
        let no_stack = std::ptr::null::<u8>();
        let number = self.0.as_ptr();
        let none = std::ptr::null::<u8>();
        // SAFETY: no memory is shared with the child, and the process is single-threaded, as for
        // `fork`.
        let pid = check(unsafe {
            libc::syscall(libc::SYS_clone, libc::c_long::from(flags), no_stack, number, none, none)
        })?;
        Ok(if pid == 0 { Forked::Child } else { Forked::Parent(pid as libc::pid_t) })
    }
}

/// The kernel's `struct clone_args`, third version (88 bytes).
#[repr(C)]
#[derive(Default)]
struct CloneArgs {
    flags: u64,
    pidfd: u64,
    child_tid: u64,
    parent_tid: u64,
    exit_signal: u64,
    stack: u64,
    stack_size: u64,
    tls: u64,
    set_tid: u64,
    set_tid_size: u64,
    cgroup: u64,
}

/// A process handle backed by a pidfd, which is immune to PID reuse.
#[derive(Debug)]
pub(crate) struct Process {
    pid: libc::pid_t,
    handle: OwnedFd,
}

impl Process {
    /// Opens the caller's unreaped child with the given PID.
    ///
    /// # Errors
    ///
    /// Returns an error if `pid` is not a child of the caller.
    pub(crate) fn child(pid: libc::pid_t) -> io::Result<Self> {
        // SAFETY: a zeroed `siginfo_t` is valid, and the kernel writes only to it. `WNOWAIT`
        // prevents reaping.
        unsafe {
            let mut found: libc::siginfo_t = std::mem::zeroed();
            let flags = libc::WEXITED | libc::WNOHANG | libc::WNOWAIT;
            check(libc::waitid(libc::P_PID, pid as libc::id_t, &raw mut found, flags).into())?;
        }
        Self::find(pid)
    }

    /// Opens the process that currently has the given PID.
    pub(crate) fn find(pid: libc::pid_t) -> io::Result<Self> {
        // SAFETY: `pidfd_open` takes no pointers.
        let fd = check(unsafe { libc::syscall(libc::SYS_pidfd_open, pid, 0) })?;
        // SAFETY: `pidfd_open` returned a new descriptor that nothing else owns.
        let handle = unsafe { OwnedFd::from_raw_fd(fd as RawFd) };
        Ok(Self { pid, handle })
    }

    /// Wraps a pidfd received from another process.
    pub(crate) fn from_pidfd(pid: libc::pid_t, handle: OwnedFd) -> Self {
        Self { pid, handle }
    }

    pub(crate) fn try_clone(&self) -> io::Result<Self> {
        Ok(Self { pid: self.pid, handle: self.handle.try_clone()? })
    }

    pub(crate) fn pid(&self) -> libc::pid_t {
        self.pid
    }

    /// Sends a signal, which may be a real-time signal. Fails if the process has been reaped.
    pub(crate) fn signal(&self, number: libc::c_int) -> io::Result<()> {
        self.send(number, 0)
    }

    /// Sends a signal to the process group that this process leads.
    pub(crate) fn signal_group(&self, number: libc::c_int) -> io::Result<()> {
        const PIDFD_SIGNAL_PROCESS_GROUP: libc::c_uint = 1 << 2;
        match self.send(number, PIDFD_SIGNAL_PROCESS_GROUP) {
            // Fallback before Linux 6.9. If the pidfd can still be signaled, the PID has not been
            // reused.
            Err(error) if error.raw_os_error() == Some(libc::EINVAL) => {
                self.send(0, 0).and_then(|()| send_signal(-self.pid, number))
            }
            other => other,
        }
    }

    fn send(&self, number: libc::c_int, flags: libc::c_uint) -> io::Result<()> {
        let handle = self.handle.as_raw_fd();
        let info = std::ptr::null::<libc::siginfo_t>();
        // SAFETY: with a null `siginfo_t` the kernel reads no memory, and it rejects invalid
        // signals.
        check(unsafe { libc::syscall(libc::SYS_pidfd_send_signal, handle, number, info, flags) })?;
        Ok(())
    }
}

impl AsFd for Process {
    /// Returns the pidfd, which becomes readable when the process exits (pidfd_open(2)).
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.handle.as_fd()
    }
}

/// Sends a signal by PID. Use it only if the PID cannot have been reused, as for an unreaped child.
pub(crate) fn send_signal(pid: libc::pid_t, number: libc::c_int) -> io::Result<()> {
    // SAFETY: `kill` takes no pointers and rejects invalid signals.
    check(unsafe { libc::kill(pid, number) }.into())?;
    Ok(())
}

/// How a process terminated.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Termination {
    Exited(i32),
    /// The process was killed by this signal.
    Killed(i32),
}

impl Termination {
    /// Returns the shell-style exit code, which is 128 plus the signal number if killed.
    pub(crate) fn code(self) -> i32 {
        match self {
            Self::Exited(code) => code,
            Self::Killed(signal) => 128 + signal,
        }
    }

    pub(crate) fn signal(self) -> Option<i32> {
        match self {
            Self::Exited(_) => None,
            Self::Killed(signal) => Some(signal),
        }
    }
}

/// Waits for a child to terminate and reaps it.
pub(crate) fn wait(pid: libc::pid_t) -> io::Result<Termination> {
    match wait_for(pid, 0)? {
        Some((_, end)) => Ok(end),
        None => Err(io::Error::from_raw_os_error(libc::ECHILD)),
    }
}

/// Waits for `pid`, reaping all other children that terminate in the meantime. A container process
/// can make its parent trace its threads (ptrace(2), `PTRACE_TRACEME`), and then cannot exit until
/// they are reaped.
pub(crate) fn wait_reaping_others(pid: libc::pid_t) -> io::Result<Termination> {
    loop {
        if let Some((_, end)) = wait_for(-1, 0)?.filter(|(ended, _)| *ended == pid) {
            return Ok(end);
        }
    }
}

/// Reaps one terminated child without blocking. Returns `None` if all children are running, or
/// `ECHILD` if there are none.
pub(crate) fn reap() -> io::Result<Option<(libc::pid_t, Termination)>> {
    wait_for(-1, libc::WNOHANG)
}

/// Calls `waitpid` directly, because `nix` returns `EINVAL` after reaping a process killed by a
/// real-time signal.
fn wait_for(
    pid: libc::pid_t,
    flags: libc::c_int,
) -> io::Result<Option<(libc::pid_t, Termination)>> {
    loop {
        let mut status = 0;
        // SAFETY: the kernel writes only the `status` integer.
        match check(unsafe { libc::waitpid(pid, &raw mut status, flags) }.into()) {
            Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
            Err(error) => return Err(error),
            Ok(0) => return Ok(None),
            Ok(pid) => {
                let pid = pid as libc::pid_t;
                if libc::WIFEXITED(status) {
                    return Ok(Some((pid, Termination::Exited(libc::WEXITSTATUS(status)))));
                }
                if libc::WIFSIGNALED(status) {
                    return Ok(Some((pid, Termination::Killed(libc::WTERMSIG(status)))));
                }
                // A traced child stopped. Keep waiting.
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    #[allow(clippy::zombie_processes)] // the function under test reaps the child
    fn reaps_child_killed_by_realtime_signal() {
        for signal in [libc::SIGTERM, libc::SIGRTMIN() + 3, libc::SIGRTMAX()] {
            let child = std::process::Command::new("sleep").arg("1000").spawn().unwrap();
            let process = Process::child(child.id() as libc::pid_t).unwrap();
            process.signal(signal).unwrap();
            let end = wait(process.pid()).unwrap();
            assert_eq!((end, end.code()), (Termination::Killed(signal), 128 + signal));
            assert!(process.signal(signal).is_err(), "signaling a reaped process must fail");
        }
    }

    #[test]
    fn child_rejects_other_processes() {
        assert!(Process::child(1).is_err() && Process::child(std::process::id() as i32).is_err());
    }
}
