//! The shared memory of another container, which comes with its IPC namespace.

use std::fs::File;
use std::io;
use std::os::fd::{AsFd, OwnedFd};
use std::path::Path;

use nix::mount::MsFlags;
use nix::sched::{CloneFlags, setns};
use rustix::fs::OFlags;

use crate::rootfs::root_dir::Root;
use crate::sys;

/// Its /dev/shm, to be mounted here. It is looked for in that container's mount namespace, beneath the
/// root of this and through no link: the root of its processes (/proc/PID/root) is theirs to choose, with
/// a link to any folder of the host's in it.
pub(super) fn of(namespace: &File) -> io::Result<OwnedFd> {
    within(namespace, find)
}

/// Looks for something in another mount namespace.
pub(super) fn within<T>(namespace: &File, find: impl FnOnce() -> io::Result<T>) -> io::Result<T> {
    let own = File::open("/proc/self/ns/mnt")?;
    setns(namespace, CloneFlags::CLONE_NEWNS)?;
    let found = find();
    setns(own, CloneFlags::CLONE_NEWNS)?;
    found
}

fn find() -> io::Result<OwnedFd> {
    let flags = OFlags::PATH | OFlags::DIRECTORY;
    let found = Root::own()?.open_plain(Path::new("/dev/shm"), flags)?;
    if rustix::fs::fstatfs(&found)?.f_type != libc::TMPFS_MAGIC {
        let why = "the container whose IPC is shared has no shared memory there";
        return Err(io::Error::other(why));
    }
    let tree = match sys::clone_opened(found.as_fd(), false) {
        // What is mounted in it is locked there.
        Err(error) if error.raw_os_error() == Some(libc::EINVAL) => {
            let why = "the container whose IPC is shared has a mount in its /dev/shm, which would come along";
            return Err(io::Error::other(why));
        }
        tree => tree?,
    };
    let flags = MsFlags::MS_NOSUID | MsFlags::MS_NODEV | MsFlags::MS_NOEXEC;
    sys::restrict_mount(tree.as_fd(), flags, false)?;
    Ok(tree)
}
