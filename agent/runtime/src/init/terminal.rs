//! A process's terminal, from the container's own devpts.

use std::os::fd::{AsFd, OwnedFd};

use nix::sys::stat::{fstat, major, minor};

use crate::rootfs::root_dir::Root;
use crate::sys;

/// /dev/pts/ptmx (the kernel's devices.txt).
const PTMX: (u64, u64) = (5, 2);
/// That of the terminals which it makes.
pub(super) const MAJOR: u64 = 136;

pub(crate) struct Terminal {
    /// The shim's end.
    pub(crate) master: OwnedFd,
    /// The process's end.
    pub(crate) slave: OwnedFd,
}

/// Opens a new one, with so many columns and rows; 0: as the kernel makes it.
pub(crate) fn open(root: &Root, (columns, rows): (u16, u16)) -> Result<Terminal, String> {
    let say = |error: std::io::Error| format!("open a terminal: {error}");
    let master = root.open_device("/dev/pts/ptmx", PTMX).map_err(say)?;
    let slave = sys::open_terminal_peer(master.as_fd()).map_err(say)?;
    if columns > 0 && rows > 0 {
        sys::set_window_size(master.as_fd(), columns, rows).map_err(say)?;
    }
    Ok(Terminal { master, slave })
}

/// The same of the mounts that this process has by now: by one of a namespace that has ended it has no name (ttyname(3)).
pub(crate) fn by_its_name(slave: OwnedFd) -> OwnedFd {
    let reopen = || {
        let own = fstat(&slave).ok()?;
        let path = format!("/dev/pts/{}", minor(own.st_rdev));
        let found =
            Root::own().ok()?.open_device(&path, (major(own.st_rdev), minor(own.st_rdev))).ok()?;
        (fstat(&found).ok()?.st_dev == own.st_dev).then_some(found)
    };
    reopen().unwrap_or(slave)
}

/// Makes it this process's standard streams.
pub(crate) fn take_over(slave: &OwnedFd) -> Result<(), String> {
    let say = |error: nix::Error| format!("take the terminal over: {error}");
    nix::unistd::dup2_stdin(slave).map_err(say)?;
    nix::unistd::dup2_stdout(slave).map_err(say)?;
    nix::unistd::dup2_stderr(slave).map_err(say)?;
    Ok(())
}

/// Makes the terminal that is its standard input that of its session, which it must lead and which has none.
pub(crate) fn control() -> std::io::Result<()> {
    sys::set_controlling_terminal(std::io::stdin().as_fd())
}
