//! Allocates pseudoterminals from the container's devpts.

use std::os::fd::{AsFd, OwnedFd};

use nix::sys::stat::{fstat, major, minor};

use crate::error::SetupError;
use crate::rootfs::root_dir::Root;
use crate::sys;

/// The device number of /dev/pts/ptmx (the kernel's devices.txt).
const PTMX: (u64, u64) = (5, 2);
/// The major number of pseudoterminal slaves.
pub(super) const MAJOR: u64 = 136;

pub(crate) struct Terminal {
    /// The master side, used by the shim.
    pub(crate) master: OwnedFd,
    /// The slave side, used by the process.
    pub(crate) slave: OwnedFd,
}

/// Opens a new pseudoterminal of the given size. Zero keeps the kernel default.
pub(crate) fn open(root: &Root, (columns, rows): (u16, u16)) -> Result<Terminal, SetupError> {
    let context = |error: std::io::Error| SetupError::during("open a terminal", error);
    let master = root.open_device("/dev/pts/ptmx", PTMX).map_err(context)?;
    let slave = sys::open_terminal_peer(master.as_fd()).map_err(context)?;
    if columns > 0 && rows > 0 {
        sys::set_window_size(master.as_fd(), columns, rows).map_err(context)?;
    }
    Ok(Terminal { master, slave })
}

/// Reopens the slave through the current mounts. ttyname(3) fails for a descriptor from a destroyed
/// mount namespace.
pub(crate) fn reopen_by_path(slave: OwnedFd) -> OwnedFd {
    let reopen = || {
        let own = fstat(&slave).ok()?;
        let path = format!("/dev/pts/{}", minor(own.st_rdev));
        let found = Root::current()
            .ok()?
            .open_device(&path, (major(own.st_rdev), minor(own.st_rdev)))
            .ok()?;
        (fstat(&found).ok()?.st_dev == own.st_dev).then_some(found)
    };
    reopen().unwrap_or(slave)
}

/// Connects this process's standard streams to the terminal.
pub(crate) fn attach_stdio(slave: &OwnedFd) -> Result<(), SetupError> {
    let context = |error: nix::Error| {
        SetupError::during("attach the terminal to the standard streams", error)
    };
    nix::unistd::dup2_stdin(slave).map_err(context)?;
    nix::unistd::dup2_stdout(slave).map_err(context)?;
    nix::unistd::dup2_stderr(slave).map_err(context)?;
    Ok(())
}

/// Makes standard input the controlling terminal. The process must be a session leader without one.
pub(crate) fn set_controlling() -> std::io::Result<()> {
    sys::set_controlling_terminal(std::io::stdin().as_fd())
}
