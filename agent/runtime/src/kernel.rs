//! Checks that the kernel has the system calls that every container needs.

use crate::sys;

/// The kernel lacks a required system call.
#[derive(Debug, thiserror::Error)]
#[error("Linux {release} lacks the {call} system call; Shoal needs Linux 5.12 or later")]
pub struct KernelError {
    release: String,
    call: &'static str,
}

/// Probes for system calls rather than comparing versions, because distributions backport them.
///
/// # Errors
///
/// Fails if a required system call is not implemented.
pub fn check_kernel() -> Result<(), KernelError> {
    let Some(call) = sys::missing_call() else { return Ok(()) };
    let release = std::fs::read_to_string("/proc/sys/kernel/osrelease").unwrap_or_default();
    Err(KernelError { release: release.trim().to_owned(), call })
}
