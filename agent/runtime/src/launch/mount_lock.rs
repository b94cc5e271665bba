//! Locks a container's mounts to each other, so that what covers a part of /proc, of /sys or of a volume does so for good.
//!
//! When a mount namespace ends the kernel takes its mounts apart. Who was sent a descriptor of the container's /proc would
//! then have it without its covers, and write the host's `core_pattern`. Only locked mounts stay together, and mounts are
//! locked when a namespace is copied from one user namespace to another (mount_namespaces(7), "Restrictions on mount
//! namespaces"). So init takes a copy that a short-lived user namespace owns, and copies that back.

use std::fs::File;
use std::io::{self, Read, Write};
use std::os::fd::{AsFd, BorrowedFd};
use std::os::unix::net::UnixStream;
use std::path::Path;

use nix::errno::Errno;
use nix::sched::{CloneFlags, setns, unshare};

use crate::sys::{self, Forked};

/// Init asks for a copy with it, and the shim's answer comes with it.
pub(crate) const LOCK: u8 = b'L';
/// In the place of an error's number: the host has no user namespaces, or allows none.
const NONE: i32 = -1;

/// For init, once all is mounted. Nothing happens on a host that has no user namespaces.
pub(crate) fn lock(shim: &UnixStream) -> io::Result<()> {
    (&*shim).write_all(&[LOCK])?;
    match sys::receive_descriptor(shim)? {
        (Some(LOCK), Some(copy)) => {
            setns(copy, CloneFlags::CLONE_NEWNS)?;
            // It must not stay there: the host's root has all rights in a user namespace that he has made.
            Ok(unshare(CloneFlags::CLONE_NEWNS)?)
        }
        (Some(LOCK), None) => Ok(()),
        _ => Err(io::ErrorKind::UnexpectedEof.into()),
    }
}

/// For the shim. The copy is made by a child of its own: one of init's would count among the container's processes.
pub(crate) fn answer(mut to: &UnixStream, init: BorrowedFd<'_>) -> io::Result<()> {
    let (mut here, mut there) = UnixStream::pair()?;
    let child = match sys::fork()? {
        Forked::Child => {
            drop(here);
            let copied = setns(init, CloneFlags::CLONE_NEWNS)
                .map(|()| unshare(CloneFlags::CLONE_NEWUSER | CloneFlags::CLONE_NEWNS));
            let code = match copied {
                Ok(Ok(())) => 0,
                Ok(Err(Errno::EINVAL | Errno::EPERM)) => NONE,
                Ok(Err(error)) | Err(error) => error as i32,
            };
            // Held until the shim has opened it.
            let _ = there.write_all(&code.to_ne_bytes()).and_then(|()| there.read(&mut [0]));
            sys::exit_now(0)
        }
        Forked::Parent(pid) => pid,
    };
    drop(there);
    let mut code = [0; 4];
    let answered = here.read_exact(&mut code).and_then(|()| match i32::from_ne_bytes(code) {
        0 => sys::send_descriptor(to, LOCK, File::open(format!("/proc/{child}/ns/mnt"))?.as_fd()),
        // Not where they are used up: a container may have seen to that.
        code if code == NONE || code == libc::ENOSPC && allows_none() => to.write_all(&[LOCK]),
        code => Err(io::Error::from_raw_os_error(code)),
    });
    drop(here);
    sys::wait(child)?;
    answered
}

/// Whether the host has no user namespaces, or allows none.
pub(crate) fn allows_none() -> bool {
    !Path::new("/proc/self/ns/user").exists()
        || std::fs::read("/proc/sys/user/max_user_namespaces").is_ok_and(|most| most == b"0\n")
}
