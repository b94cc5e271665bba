//! The error type of engine operations.

use std::io;

use shoal_image::build::BuildError;
use shoal_image::{ImageError, ReferenceError};
use shoal_proto::panic_scope::Panicked;
use shoal_runtime::{ArchiveError, RuntimeError};
use tokio::task::JoinError;

use crate::standalone::StandaloneError;
use crate::volume::VolumeError;

/// Why an operation failed.
#[derive(Debug, thiserror::Error)]
pub enum OpError {
    #[error(transparent)]
    Container(#[from] StandaloneError),
    #[error(transparent)]
    Volume(#[from] VolumeError),
    #[error(transparent)]
    Image(Box<ImageError>),
    #[error(transparent)]
    Reference(#[from] ReferenceError),
    #[error(transparent)]
    Build(Box<BuildError>),
    #[error(transparent)]
    Archive(#[from] ArchiveError),
    #[error(transparent)]
    Runtime(RuntimeError),
    #[error("no such network: {0}")]
    NetworkNotFound(String),
    #[error("network {0} already exists")]
    NetworkExists(String),
    #[error("network {name} has active endpoints; stop or disconnect {} first", users.join(", "))]
    NetworkInUse { name: String, users: Vec<String> },
    #[error("no exec {0} in the container")]
    ExecNotFound(String),
    #[error("a restored cluster pushes no image until \"ctl cluster resume\"")]
    Isolated,
    #[error("the container is not running")]
    NotRunning,
    /// A service's task is not running. The message says how to replace it.
    #[error("{0}")]
    TaskNotRunning(String),
    #[error("the container is paused, unpause the container before exec or attach")]
    Paused,
    #[error("the container's filesystem no longer exists")]
    RootfsGone,
    #[error("the container was removed during the operation: files may be missing")]
    RemovedDuringRead,
    #[error("cannot read the log: {error}")]
    LogRead { error: io::Error },
    #[error("the log's last lines were lost: no space on the disk")]
    LogTruncated,
    #[error(
        "lost the connection to the container: its shim was killed, or the client read too slowly"
    )]
    ConsoleLost,
    /// The transport failed to deliver the client's request stream.
    #[error("{message}")]
    Input { message: String, source: Box<dyn std::error::Error + Send + Sync> },
    /// The request is malformed.
    #[error("{0}")]
    Invalid(String),
    /// The current state of the object does not allow the operation.
    #[error("{0}")]
    Conflict(String),
    /// The operation was abandoned because the client disconnected.
    #[error("{0}")]
    Cancelled(String),
    /// The request was valid, but carrying it out failed.
    #[error("{0}")]
    Failed(String),
    /// An invariant of the agent was violated.
    #[error("{0}")]
    Internal(String),
    #[error("background task failed: {0}")]
    Join(#[from] JoinError),
    #[error(transparent)]
    Panicked(Panicked),
}

impl From<RuntimeError> for OpError {
    fn from(error: RuntimeError) -> Self {
        match error {
            RuntimeError::Missing(_) | RuntimeError::Shim { .. } => Self::NotRunning,
            error => Self::Runtime(error),
        }
    }
}

impl From<ImageError> for OpError {
    fn from(error: ImageError) -> Self {
        match error {
            ImageError::NoSnapshot(_) => Self::RootfsGone,
            error => Self::Image(Box::new(error)),
        }
    }
}

impl From<anyhow::Error> for OpError {
    fn from(error: anyhow::Error) -> Self {
        Self::Failed(error.to_string())
    }
}

impl From<BuildError> for OpError {
    fn from(error: BuildError) -> Self {
        Self::Build(Box::new(error))
    }
}
