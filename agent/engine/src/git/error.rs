//! The errors of [`super::GitClient`].

use std::io;
use std::time::Duration;

use shoal_proto::ByteSize;

use crate::helper::HelperError;
use crate::host::memory_limits::MemoryLimit;

/// Why a repository cannot be read. No message contains credentials.
#[derive(Debug, thiserror::Error)]
pub enum FetchError {
    /// The host lacks a program.
    #[error("{0} is not installed on the leader; install it on every manager")]
    NotInstalled(&'static str),
    /// The server cannot be reached, or has refused the request.
    #[error("{0}")]
    Remote(String),
    /// A command has stalled or taken too long.
    #[error("git timed out after {} s", .0.as_secs())]
    Timeout(Duration),
    /// A command has exceeded a limit.
    #[error("the repository is too large: it needs more than {} of {resource}", ByteSize(*.max_bytes))]
    TooLarge {
        /// The limited resource, such as "disk space".
        resource: &'static str,
        /// The limit.
        max_bytes: u64,
    },
    /// A command has exceeded its memory limit.
    #[error("the repository is too large: git on the leader needs more than {0}")]
    OutOfMemory(MemoryLimit),
    /// The commit is malformed.
    #[error("cannot read the commit: {0}")]
    InvalidCommit(String),
    /// The node cannot run the command or store its output.
    #[error("cannot run git: {0}")]
    Local(#[from] io::Error),
}

impl FetchError {
    /// Returns whether another attempt with the same commit would fail too.
    #[must_use]
    pub fn is_permanent(&self) -> bool {
        matches!(self, Self::TooLarge { .. } | Self::OutOfMemory(_) | Self::InvalidCommit(_))
    }
}

impl From<HelperError> for FetchError {
    fn from(error: HelperError) -> Self {
        Self::Local(io::Error::other(error))
    }
}
