//! The /proc of another container, which comes with its pid namespace. One of that namespace can only be mounted
//! from within, where a process that still has the host's rights must not be ([`super::process::Crossing`]).

use std::fs::File;
use std::io;
use std::os::fd::{AsFd, OwnedFd};
use std::path::Path;

use nix::fcntl::AtFlags;
use nix::sys::stat::fstatat;
use rustix::fs::OFlags;

use super::shared_memory::within;
use crate::rootfs::root_dir::{Root, is_procfs};
use crate::sys;

/// To be mounted here. `mounts` is that container's mount namespace, `pids` its pid namespace.
pub(super) fn of(mounts: &File, pids: &File) -> io::Result<OwnedFd> {
    let processes = rustix::fs::fstat(pids)?.st_ino;
    within(mounts, || find(processes))
}

fn find(processes: u64) -> io::Result<OwnedFd> {
    let found = Root::own()?.open_plain(Path::new("/proc"), OFlags::PATH | OFlags::DIRECTORY)?;
    // It may have the host's there, or nothing.
    let first = fstatat(&found, "1/ns/pid", AtFlags::empty());
    if !is_procfs(found.as_fd())? || !first.is_ok_and(|first| first.st_ino == processes) {
        let why = "the container whose processes are shared does not have them at its own /proc";
        return Err(io::Error::other(why));
    }
    match sys::clone_opened(found.as_fd(), false) {
        // In a user namespace what is hidden there can't be left out (mount_namespaces(7)).
        Err(error) if error.raw_os_error() == Some(libc::EINVAL) => {
            sys::clone_opened(found.as_fd(), true)
        }
        tree => tree,
    }
}
