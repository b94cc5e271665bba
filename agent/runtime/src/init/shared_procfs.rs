//! Clones the /proc of a container whose PID namespace is shared. A new procfs can be mounted only
//! from inside that namespace, which a privileged process must not enter (see
//! [`super::process::PidNsEntry`]).

use std::fs::File;
use std::io;
use std::os::fd::{AsFd, OwnedFd};
use std::path::Path;

use nix::fcntl::AtFlags;
use nix::sys::stat::fstatat;
use rustix::fs::OFlags;

use super::shared_memory::in_mount_namespace;
use crate::rootfs::root_dir::{Root, is_procfs};
use crate::sys;

/// Returns a detached clone of /proc from the container with mount namespace `mounts` and PID
/// namespace `pids`.
pub(super) fn clone_procfs(mounts: &File, pids: &File) -> io::Result<OwnedFd> {
    let processes = rustix::fs::fstat(pids)?.st_ino;
    in_mount_namespace(mounts, || find(processes))
}

fn find(processes: u64) -> io::Result<OwnedFd> {
    let found =
        Root::current()?.open_no_symlinks(Path::new("/proc"), OFlags::PATH | OFlags::DIRECTORY)?;
    // The container may have the host's procfs there, or none at all.
    let first = fstatat(&found, "1/ns/pid", AtFlags::empty());
    if !is_procfs(found.as_fd())? || !first.is_ok_and(|first| first.st_ino == processes) {
        let message = "cannot share the PID namespace: the other container's /proc is not the procfs of \
             that namespace";
        return Err(io::Error::other(message));
    }
    match sys::clone_opened(found.as_fd(), false) {
        // Locked submounts cannot be omitted, so clone recursively (mount_namespaces(7)).
        Err(error) if error.raw_os_error() == Some(libc::EINVAL) => {
            sys::clone_opened(found.as_fd(), true)
        }
        tree => tree,
    }
}
