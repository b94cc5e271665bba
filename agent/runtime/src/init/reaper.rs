//! The small init that a container gets with `init: true`: forwards signals to the command,
//! reaps what is orphaned, and ends as the command does. As `docker run --init`.

use rustix::thread::{CapabilitySet, capability_is_in_bounding_set};

use crate::sys::{self, Forked};

/// Returns in a child, which goes on to exec; the caller's process stays as its init and ends
/// with it. When no child can be made, the caller goes on itself. `is_visitor`: it is among another container's
/// processes, whose rights are not known here.
pub(super) fn fork_command(is_visitor: bool) {
    let Ok(Forked::Parent(command)) = sys::fork() else { return };
    // Its own copies of the pipes to the shim must close, or the shim never hears of the exec. It
    // has its last identity, and is the container's to look at, as /proc/1/fd/1.
    let is_open = libc::c_ulong::from(!is_visitor && !gives_libraries_away());
    if sys::close_from(3).and_then(|()| sys::prctl(libc::PR_SET_DUMPABLE, is_open)).is_err() {
        sys::exit_now(1);
    }
    forward_and_reap(command)
}

/// Its own libraries are copies, but not those that the host preloads (`/etc/ld.so.preload`), which /proc/1/map_files opens for writing to who may checkpoint (CVE-2019-5736).
/// Who has `SYS_ADMIN` has the host anyway.
fn gives_libraries_away() -> bool {
    let has = |right| capability_is_in_bounding_set(right).unwrap_or(false);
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
                // It may have ended just now: the number is its until it is reaped.
                let _ = sys::send_signal(command, signal);
            }
        }
    }
}
