//! The minimal init for `init: true`, like `docker run --init`. It forwards signals, reaps orphans
//! and exits with the command's status.

use rustix::thread::{CapabilitySet, capability_is_in_bounding_set};

use crate::sys::{self, Forked};

/// Forks and returns in the child, while the parent becomes init. If the fork fails, returns in the
/// caller. `shares_pid_ns` means that the PID namespace belongs to another container with unknown
/// privileges.
pub(super) fn fork_command(shares_pid_ns: bool) {
    let Ok(Forked::Parent(command)) = sys::fork() else { return };
    // Close the pipes to the shim so that it notices the exec. Privileges are already dropped, so
    // become dumpable where that is safe, which makes /proc/1/fd/1 usable.
    let dumpable = libc::c_ulong::from(!shares_pid_ns && !exposes_host_libraries());
    if sys::close_from(3).and_then(|()| sys::prctl(libc::PR_SET_DUMPABLE, dumpable)).is_err() {
        sys::exit_now(1);
    }
    forward_and_reap(command)
}

/// Returns whether the container could open host libraries for writing through /proc/1/map_files
/// (CVE-2019-5736). This needs `CHECKPOINT_RESTORE` and affects libraries from
/// `/etc/ld.so.preload`, which are not copied. A container with `SYS_ADMIN` already controls the
/// host.
fn exposes_host_libraries() -> bool {
    let has = |capability| capability_is_in_bounding_set(capability).unwrap_or(false);
    has(CapabilitySet::CHECKPOINT_RESTORE) && !has(CapabilitySet::SYS_ADMIN)
}

fn forward_and_reap(command: libc::pid_t) -> ! {
    let forwarded: Vec<libc::c_int> = (1..=64)
        .filter(|signal| !matches!(*signal, libc::SIGKILL | libc::SIGSTOP))
        .filter(|signal| {
            !matches!(*signal, libc::SIGSEGV | libc::SIGBUS | libc::SIGILL | libc::SIGFPE)
        })
        .collect();
    let Ok(signals) = sys::signal_fd(&forwarded) else { sys::exit_now(1) };
    loop {
        loop {
            match sys::reap() {
                Ok(Some((pid, end))) if pid == command => sys::exit_now(end.code()),
                Ok(Some(_)) => {}
                Ok(None) => break,
                Err(_) => sys::exit_now(1),
            }
        }
        for signal in crate::launch::signals::wait_for_signals(&signals) {
            if signal != libc::SIGCHLD {
                // The command may have exited, but its PID cannot be reused until it is reaped.
                let _ = sys::send_signal(command, signal);
            }
        }
    }
}
