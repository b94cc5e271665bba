//! The errors of [`super::GitClient`].

use std::io;
use std::time::Duration;

use shoal_proto::ByteSize;

use super::SubmoduleError;
use crate::helper::HelperError;
use crate::host::memory_limits::MemoryLimit;

/// Why a repository cannot be read. No message contains credentials.
#[derive(Debug, thiserror::Error)]
pub enum FetchError {
    /// The host lacks a program.
    #[error("{0} is not installed on the leader; install it on every manager")]
    NotInstalled(&'static str),
    /// The host's Git is too old.
    #[error(transparent)]
    Program(#[from] shoal_findings::program::ProgramError),
    /// The server cannot be reached, or the request has failed.
    #[error("{0}")]
    Remote(String),
    /// An HTTP server demands other credentials, or says that the repository does not exist.
    #[error("{0}")]
    Refused(String),
    /// A command has stalled or taken too long.
    #[error("git timed out after {} s", .0.as_secs())]
    Timeout(Duration),
    /// A command has exceeded a limit.
    #[error("the repository is too large: it needs more than {} of {resource}", ByteSize(*.max_bytes))]
    TooLarge {
        /// The limited resource, such as "refs and messages".
        resource: &'static str,
        /// The limit.
        max_bytes: u64,
    },
    /// The downloads or the files have exceeded the source's fetch limit, in bytes.
    #[error(
        "the repository is too large: it needs more than {} of disk space; an admin can raise the \
         limit with \"ctl stack source update --fetch-limit\"",
        ByteSize(*.0)
    )]
    OverLimit(u64),
    /// The project uses more than this number of submodules.
    #[error("the project uses more than {0} submodules")]
    TooManySubmodules(usize),
    /// A submodule has no URL that may be fetched.
    #[error(transparent)]
    Submodule(#[from] SubmoduleError),
    /// The files would take the disk's reserve.
    #[error("the leader's data directory is almost full")]
    DiskFull,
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
        matches!(
            self,
            Self::TooLarge { .. }
                | Self::OverLimit(_)
                | Self::TooManySubmodules(_)
                | Self::Submodule(_)
                | Self::OutOfMemory(_)
                | Self::InvalidCommit(_)
        )
    }
}

impl From<HelperError> for FetchError {
    fn from(error: HelperError) -> Self {
        Self::Local(io::Error::other(error))
    }
}
