//! Processes: made, signalled, waited for. A number may come to mean another process once its own is reaped, so
//! what is kept of a process is its descriptor ([`Process`]).

use std::fmt::Display;
use std::fs::{self, File};
use std::io;
use std::os::fd::{AsFd, AsRawFd, BorrowedFd, FromRawFd, OwnedFd, RawFd};
use std::os::unix::fs::MetadataExt;
use std::sync::atomic::{AtomicI32, Ordering};

use super::check;

/// Opens a process's namespace of a kind, by any of its threads: the first has none when it has ended before the others.
pub(crate) fn namespace_of(pid: impl Display, kind: &str) -> io::Result<File> {
    File::open(format!("/proc/{pid}/ns/{kind}")).or_else(|error| {
        let threads = fs::read_dir(format!("/proc/{pid}/task"))?.flatten();
        let mut files = threads.map(|thread| thread.path().join("ns").join(kind));
        files.find_map(|file| File::open(file).ok()).ok_or(error)
    })
}

/// Whether a namespace belongs to this process's user namespace (ioctl_ns(2)).
pub(crate) fn is_of_own_users(namespace: &File) -> io::Result<bool> {
    let own = match fs::metadata("/proc/self/ns/user") {
        // A kernel may have none.
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(true),
        own => own?,
    };
    Ok(owner_of(namespace)?.metadata()?.ino() == own.ino())
}

/// The user namespace that a namespace belongs to.
pub(crate) fn owner_of(namespace: &File) -> io::Result<File> {
    // SAFETY: takes no argument.
    let owner = check(unsafe { libc::ioctl(namespace.as_raw_fd(), libc::NS_GET_USERNS) }.into())?;
    // SAFETY: the call has made it, and nothing else has it.
    Ok(unsafe { File::from_raw_fd(owner as RawFd) })
}

/// Who `fork` or `clone3` returned to.
pub(crate) enum Forked {
    Child,
    Parent(libc::pid_t),
}

/// Forks. The process must have one thread: the child may then go on as if it were alone.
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

/// The number of a process that another makes in this one's place, where this one finds it.
#[derive(Clone, Copy)]
pub(crate) struct Successor(&'static AtomicI32);

impl Successor {
    /// For a process that is forked after this.
    pub(crate) fn expect() -> io::Result<Self> {
        let (size, rights) = (size_of::<AtomicI32>(), libc::PROT_READ | libc::PROT_WRITE);
        let kind = libc::MAP_SHARED | libc::MAP_ANONYMOUS;
        // SAFETY: new memory, at no address that is asked for.
        let memory = unsafe { libc::mmap(std::ptr::null_mut(), size, rights, kind, -1, 0) };
        if memory == libc::MAP_FAILED {
            return Err(io::Error::last_os_error());
        }
        // SAFETY: a page of zeros, which is a number, and is never unmapped.
        Ok(Self(unsafe { &*memory.cast::<AtomicI32>() }))
    }

    /// None as long as there is none.
    pub(crate) fn pid(self) -> Option<libc::pid_t> {
        Some(self.0.load(Ordering::Acquire)).filter(|pid| *pid != 0)
    }

    /// Forks a process that is this one's parent's child, and known to it before it runs. By `clone`: a
    /// container's filter, which may hold by now, lets that through, and not `clone3`.
    pub(crate) fn fork(self) -> io::Result<Forked> {
        // The child must not have it: others may take the child over, and would choose who is believed to be it.
        // SAFETY: the page stays where it is in this process, which alone the kernel writes the number in.
        check(unsafe {
            libc::madvise(self.0.as_ptr().cast(), size_of::<AtomicI32>(), libc::MADV_DONTFORK)
                .into()
        })?;
        let flags = libc::CLONE_PARENT | libc::CLONE_PARENT_SETTID | libc::SIGCHLD;
        let (no_stack, number) = (std::ptr::null::<u8>(), self.0.as_ptr());
        let none = std::ptr::null::<u8>();
        // SAFETY: no memory is shared with the child, and the process is single-threaded, as for `fork`.
        let pid = check(unsafe {
            libc::syscall(libc::SYS_clone, libc::c_long::from(flags), no_stack, number, none, none)
        })?;
        Ok(if pid == 0 { Forked::Child } else { Forked::Parent(pid as libc::pid_t) })
    }
}

/// `struct clone_args` of the kernel, its third version (88 bytes).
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

/// A handle on a process that can't come to mean another one.
#[derive(Debug)]
pub(crate) struct Process {
    pid: libc::pid_t,
    handle: OwnedFd,
}

impl Process {
    /// The caller's child of that number, which it has not reaped.
    ///
    /// # Errors
    /// It has none of that number: whoever has it is somebody else.
    pub(crate) fn child(pid: libc::pid_t) -> io::Result<Self> {
        // SAFETY: all zeros is a value of the type; the kernel writes to nothing else, and reaps nobody.
        unsafe {
            let mut found: libc::siginfo_t = std::mem::zeroed();
            let flags = libc::WEXITED | libc::WNOHANG | libc::WNOWAIT;
            check(libc::waitid(libc::P_PID, pid as libc::id_t, &raw mut found, flags).into())?;
        }
        Self::find(pid)
    }

    /// The one that has the number now.
    pub(crate) fn find(pid: libc::pid_t) -> io::Result<Self> {
        // SAFETY: a plain call; the descriptor it returns is new and ours.
        let fd = check(unsafe { libc::syscall(libc::SYS_pidfd_open, pid, 0) })?;
        // SAFETY: see above.
        let handle = unsafe { OwnedFd::from_raw_fd(fd as RawFd) };
        Ok(Self { pid, handle })
    }

    /// The one that somebody has handed over by its descriptor.
    pub(crate) fn handed_over(pid: libc::pid_t, handle: OwnedFd) -> Self {
        Self { pid, handle }
    }

    pub(crate) fn try_clone(&self) -> io::Result<Self> {
        Ok(Self { pid: self.pid, handle: self.handle.try_clone()? })
    }

    pub(crate) fn pid(&self) -> libc::pid_t {
        self.pid
    }

    /// Sends it any signal, a real-time one too. An error when it has ended and is reaped.
    pub(crate) fn signal(&self, number: libc::c_int) -> io::Result<()> {
        self.send(number, 0)
    }

    /// Sends a signal to all of the process group that it leads.
    pub(crate) fn signal_group(&self, number: libc::c_int) -> io::Result<()> {
        const PIDFD_SIGNAL_PROCESS_GROUP: libc::c_uint = 1 << 2;
        match self.send(number, PIDFD_SIGNAL_PROCESS_GROUP) {
            // Before Linux 6.9. The number is still its, as long as it can be signalled.
            Err(error) if error.raw_os_error() == Some(libc::EINVAL) => {
                self.send(0, 0).and_then(|()| send_signal(-self.pid, number))
            }
            other => other,
        }
    }

    fn send(&self, number: libc::c_int, flags: libc::c_uint) -> io::Result<()> {
        let handle = self.handle.as_raw_fd();
        let about = std::ptr::null::<libc::siginfo_t>();
        // SAFETY: without details the kernel reads no memory; a number that is no signal is refused.
        check(unsafe { libc::syscall(libc::SYS_pidfd_send_signal, handle, number, about, flags) })?;
        Ok(())
    }
}

impl AsFd for Process {
    /// Can be read from when it has ended (pidfd_open(2)).
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.handle.as_fd()
    }
}

/// Sends any signal, by a number that is certain: of the caller's own child, not reaped yet.
pub(crate) fn send_signal(pid: libc::pid_t, number: libc::c_int) -> io::Result<()> {
    // SAFETY: plain call; a number that is no signal is refused.
    check(unsafe { libc::kill(pid, number) }.into())?;
    Ok(())
}

/// How a process has ended.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum End {
    Exited(i32),
    /// By this signal.
    Killed(i32),
}

impl End {
    /// As a shell has it.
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

/// Waits until a child has ended, and reaps it.
pub(crate) fn wait(pid: libc::pid_t) -> io::Result<End> {
    match wait_for(pid, 0)? {
        Some((_, end)) => Ok(end),
        None => Err(io::Error::from_raw_os_error(libc::ECHILD)),
    }
}

/// The same, and reaps all others that end meanwhile. A process of a container's can make its parent the tracer of its
/// threads (ptrace(2), `PTRACE_TRACEME`), and does not end before that one has reaped them.
pub(crate) fn wait_among_all(pid: libc::pid_t) -> io::Result<End> {
    loop {
        if let Some((_, end)) = wait_for(-1, 0)?.filter(|(ended, _)| *ended == pid) {
            return Ok(end);
        }
    }
}

/// Reaps a child that has ended; none when those that there are run. Without children it is an error
/// (ECHILD).
pub(crate) fn reap() -> io::Result<Option<(libc::pid_t, End)>> {
    wait_for(-1, libc::WNOHANG)
}

/// Not by `nix`: of a process that a real-time signal has killed it says EINVAL, after it has reaped it.
fn wait_for(pid: libc::pid_t, flags: libc::c_int) -> io::Result<Option<(libc::pid_t, End)>> {
    loop {
        let mut status = 0;
        // SAFETY: the kernel writes one number.
        match check(unsafe { libc::waitpid(pid, &raw mut status, flags) }.into()) {
            Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
            Err(error) => return Err(error),
            Ok(0) => return Ok(None),
            Ok(pid) => {
                let pid = pid as libc::pid_t;
                if libc::WIFEXITED(status) {
                    return Ok(Some((pid, End::Exited(libc::WEXITSTATUS(status)))));
                }
                if libc::WIFSIGNALED(status) {
                    return Ok(Some((pid, End::Killed(libc::WTERMSIG(status)))));
                }
                // It has only stopped, which is told of who is traced.
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    #[allow(clippy::zombie_processes)] // the function to be tried waits for it
    fn a_killed_child_is_reaped_with_its_signal_though_that_has_no_name() {
        for signal in [libc::SIGTERM, libc::SIGRTMIN() + 3, libc::SIGRTMAX()] {
            let child = std::process::Command::new("sleep").arg("1000").spawn().unwrap();
            let process = Process::child(child.id() as libc::pid_t).unwrap();
            process.signal(signal).unwrap();
            let end = wait(process.pid()).unwrap();
            assert_eq!((end, end.code()), (End::Killed(signal), 128 + signal));
            assert!(process.signal(signal).is_err(), "its number may be another's by now");
        }
    }

    #[test]
    fn only_a_child_is_found() {
        assert!(Process::child(1).is_err() && Process::child(std::process::id() as i32).is_err());
    }
}
