//! Asks the kernel whether it can load a program, without running any of its code.

use std::ffi::{CStr, CString};

use nix::errno::Errno;
use nix::sys::wait::{WaitStatus, waitpid};
use nix::unistd::{Pid, execve};

use super::{Forked, exit_now, fork, reset_signals, send_signal, wait};

/// Executes `program` in a traced child, which stops before its first instruction (ptrace(2),
/// "execve(2) under ptrace") and is then killed. Returns the error of `execve`, or `None` if it has
/// succeeded or could not be tried. The process must be single-threaded.
pub(crate) fn exec_error(program: &CStr, args: &[CString], env: &[CString]) -> Option<Errno> {
    // A blocked SIGTRAP would not stop the child.
    reset_signals();
    let Forked::Parent(child) = fork().ok()? else {
        let null = std::ptr::null_mut::<libc::c_void>();
        // SAFETY: the kernel ignores all other arguments of this request.
        if unsafe { libc::ptrace(libc::PTRACE_TRACEME, 0, null, null) } != 0 {
            exit_now(0);
        }
        match execve(program, args, env) {
            Ok(never) => match never {},
            Err(error) => exit_now(error as i32),
        }
    };

    match waitpid(Pid::from_raw(child), None) {
        Ok(WaitStatus::Exited(_, code)) => (code != 0).then(|| Errno::from_raw(code)),
        Ok(WaitStatus::Stopped(..)) => {
            // If this fails, the child dies with the PID namespace.
            let _ = send_signal(child, libc::SIGKILL).and_then(|()| wait(child));
            None
        }
        _ => None,
    }
}
