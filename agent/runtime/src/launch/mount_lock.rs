//! Locks a container's mounts together so that masks over /proc, /sys and volumes can never be
//! removed.
//!
//! When a mount namespace is destroyed, the kernel detaches its mounts from each other. A process
//! holding a descriptor for the container's /proc would then see it unmasked and could write the
//! host's `core_pattern`. Only locked mounts stay attached, and mounts become locked when a
//! namespace is copied between user namespaces (mount_namespaces(7), "Restrictions on mount
//! namespaces"). Init therefore enters a copy owned by a temporary user namespace and copies it
//! back.

use std::fs::File;
use std::io::{self, Read, Write};
use std::os::fd::{AsFd, BorrowedFd};
use std::os::unix::net::UnixStream;
use std::path::Path;

use nix::errno::Errno;
use nix::sched::{CloneFlags, setns, unshare};

use crate::sys::{self, Forked};

/// Message byte for init's lock request and the shim's response.
pub(crate) const LOCK: u8 = b'L';
/// Sent instead of an errno if user namespaces are unsupported or disabled.
const UNSUPPORTED: i32 = -1;

/// Locks the mounts. Init calls this after mounting everything. Does nothing if the host has no
/// user namespaces.
pub(crate) fn lock(shim: &UnixStream) -> io::Result<()> {
    (&*shim).write_all(&[LOCK])?;
    match sys::receive_descriptor(shim)? {
        (Some(LOCK), Some(copy)) => {
            setns(copy, CloneFlags::CLONE_NEWNS)?;
            // Leave the copy, because UID 0 has full capabilities in a user namespace that it
            // created.
            Ok(unshare(CloneFlags::CLONE_NEWNS)?)
        }
        (Some(LOCK), None) => Ok(()),
        _ => Err(io::ErrorKind::UnexpectedEof.into()),
    }
}

/// Handles init's lock request in the shim. The shim forks the helper, because a child of init
/// would count as a container process.
pub(crate) fn handle_request(mut to: &UnixStream, init: BorrowedFd<'_>) -> io::Result<()> {
    let (mut parent_end, mut child_end) = UnixStream::pair()?;
    let child = match sys::fork()? {
        Forked::Child => {
            drop(parent_end);
            let copied = setns(init, CloneFlags::CLONE_NEWNS)
                .map(|()| unshare(CloneFlags::CLONE_NEWUSER | CloneFlags::CLONE_NEWNS));
            let code = match copied {
                Ok(Ok(())) => 0,
                Ok(Err(Errno::EINVAL | Errno::EPERM)) => UNSUPPORTED,
                Ok(Err(error)) | Err(error) => error as i32,
            };
            // Keep the namespace alive until the shim has opened it.
            let _ =
                child_end.write_all(&code.to_ne_bytes()).and_then(|()| child_end.read(&mut [0]));
            sys::exit_now(0)
        }
        Forked::Parent(pid) => pid,
    };
    drop(child_end);

    let mut code = [0; 4];
    let result = parent_end.read_exact(&mut code).and_then(|()| match i32::from_ne_bytes(code) {
        0 => sys::send_descriptor(to, LOCK, File::open(format!("/proc/{child}/ns/mnt"))?.as_fd()),
        // Skip locking only if user namespaces are disabled. A container could have exhausted the
        // limit on purpose.
        code if code == UNSUPPORTED || (code == libc::ENOSPC && userns_disabled()) => {
            to.write_all(&[LOCK])
        }
        code => Err(io::Error::from_raw_os_error(code)),
    });
    drop(parent_end);
    sys::wait(child)?;
    result
}

/// Returns whether user namespaces are unsupported or disabled on this host.
pub fn userns_disabled() -> bool {
    !Path::new("/proc/self/ns/user").exists()
        || std::fs::read("/proc/sys/user/max_user_namespaces").is_ok_and(|limit| limit == b"0\n")
}
