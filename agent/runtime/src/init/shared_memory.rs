//! Clones the /dev/shm of a container whose IPC namespace is shared.

use std::fs::File;
use std::io;
use std::os::fd::{AsFd, OwnedFd};
use std::path::Path;

use nix::mount::MsFlags;
use nix::sched::{CloneFlags, setns};
use rustix::fs::OFlags;

use crate::rootfs::root_dir::Root;
use crate::sys;

/// Returns a detached clone of /dev/shm from the given mount namespace, without following symlinks.
/// /proc/PID/root is not used, because the container controls it and could plant a symlink to a
/// host directory.
pub(super) fn clone_shm(namespace: &File) -> io::Result<OwnedFd> {
    in_mount_namespace(namespace, find)
}

/// Runs `find` inside another mount namespace.
pub(super) fn in_mount_namespace<T>(
    namespace: &File,
    find: impl FnOnce() -> io::Result<T>,
) -> io::Result<T> {
    let own = File::open("/proc/self/ns/mnt")?;
    setns(namespace, CloneFlags::CLONE_NEWNS)?;
    let found = find();
    setns(own, CloneFlags::CLONE_NEWNS)?;
    found
}

fn find() -> io::Result<OwnedFd> {
    let flags = OFlags::PATH | OFlags::DIRECTORY;
    let found = Root::current()?.open_no_symlinks(Path::new("/dev/shm"), flags)?;
    if rustix::fs::fstatfs(&found)?.f_type != libc::TMPFS_MAGIC {
        let message = "cannot share IPC: the other container's /dev/shm is not a tmpfs";
        return Err(io::Error::other(message));
    }
    let tree = match sys::clone_opened(found.as_fd(), false) {
        // EINVAL means that /dev/shm has locked submounts.
        Err(error) if error.raw_os_error() == Some(libc::EINVAL) => {
            let message = "cannot share IPC: the other container has a mount in its /dev/shm, which would \
                 also be exposed";
            return Err(io::Error::other(message));
        }
        tree => tree?,
    };
    let flags = MsFlags::MS_NOSUID | MsFlags::MS_NODEV | MsFlags::MS_NOEXEC;
    sys::restrict_mount(tree.as_fd(), flags, false)?;
    Ok(tree)
}
