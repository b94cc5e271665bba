//! The error type of volume steps and transfers.

use std::io;

use tokio::task::JoinError;

use crate::backup::BackupError;
use crate::volume::VolumeError;

/// Why a step or a transfer failed.
#[derive(Debug, thiserror::Error)]
pub(crate) enum StepError {
    #[error(transparent)]
    Volume(#[from] VolumeError),
    #[error(transparent)]
    Backup(#[from] BackupError),
    #[error(transparent)]
    Capture(#[from] super::capture::CaptureError),
    #[error("the managers have not recorded the new snapshot: {0}")]
    NotRecorded(String),
    #[error("this node has no such volume operation for the caller")]
    NotAssigned,
    #[error("volume {volume} is in use by container {container}; stop that container first")]
    InUse { volume: String, container: String },
    #[error("cannot read from the source node: {0}")]
    Source(String),
    #[error("the agent restarted during the final pass or the upload")]
    Restarted,
    #[error("cannot read {path:?} in the volume: {cause}")]
    Unreadable { path: String, cause: io::Error },
    #[error("the client did not send the archive")]
    NoArchive,
    #[error("not enough disk space for the new copy; free some space or choose another node")]
    DiskFull,
    #[error("the data does not fit into the mirror; increase the size in x-shoal-mirror")]
    MirrorFull,
    #[error(transparent)]
    Io(io::Error),
    #[error("background task failed: {0}")]
    Join(#[from] JoinError),
}

impl From<io::Error> for StepError {
    fn from(error: io::Error) -> Self {
        match error.kind() {
            io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded => Self::DiskFull,
            _ => Self::Io(error),
        }
    }
}
