//! A listening socket that the shim holds open for the agent.
//!
//! A bind mount refers to a socket's inode, which cannot be bound again. The shim therefore keeps
//! the listener for as long as the container runs, and each agent accepts on a duplicate.

use std::fs::{self, File, Permissions};
use std::io;
use std::os::fd::AsRawFd;
use std::os::unix::fs::{PermissionsExt, chown};
use std::os::unix::net::UnixListener;
use std::path::Path;

/// A Unix socket to create at [`Runtime::socket_path`](crate::Runtime::socket_path) before the
/// container's mounts are set up.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct HeldSocket {
    /// File name.
    pub name: String,
    /// Host UID of the owner.
    pub uid: u32,
    /// Host GID of the owner.
    pub gid: u32,
    /// Permission bits.
    pub mode: u32,
}

impl HeldSocket {
    pub(crate) fn bind(&self, dir: &Path) -> io::Result<UnixListener> {
        // The real path may exceed the 107-byte limit of socket addresses.
        let dir = File::open(dir)?;
        let path = format!("/proc/self/fd/{}/{}", dir.as_raw_fd(), self.name);
        let listener = UnixListener::bind(&path)?;
        chown(&path, Some(self.uid), Some(self.gid))?;
        fs::set_permissions(&path, Permissions::from_mode(self.mode))?;
        Ok(listener)
    }

    pub(super) fn to_arg(&self) -> String {
        format!("{}:{}:{}:{}", self.uid, self.gid, self.mode, self.name)
    }

    pub(super) fn from_arg(text: &str) -> Option<Self> {
        let mut fields = text.splitn(4, ':');
        let mut number = || fields.next()?.parse::<u32>().ok();
        let (uid, gid, mode) = (number()?, number()?, number()?);
        Some(Self { name: fields.next()?.to_owned(), uid, gid, mode })
    }
}
