//! Errors of backups and restores. No message contains the value of a secret.

use std::io;
use std::path::PathBuf;
use std::time::Duration;

use shoal_findings::program::ProgramError;
use shoal_proto::volume::snapshot::SelectError;

use super::listing::UnreadableSnapshots;
use super::secrets::ALLOWED_VARIABLES;
use crate::helper::HelperError;
use crate::helper::scratch::ScratchError;
use crate::host::memory_limits::MemoryLimit;

/// Why a backup, a restore or a listing of snapshots failed.
#[derive(Debug, thiserror::Error)]
pub(crate) enum BackupError {
    #[error(transparent)]
    Program(#[from] ProgramError),
    #[error("the repository must be an absolute directory or start with s3:")]
    Location,
    #[error("cannot run restic: {0}")]
    Process(#[from] HelperError),
    #[error("restic {command} failed: {message}")]
    Restic { command: String, message: String },
    #[error(
        "the repository {location} is too large or has a forged file: restic {command} on node \
         {node} needs more than {limit}"
    )]
    OutOfMemory { location: String, command: String, node: String, limit: MemoryLimit },
    #[error("wrong password or recovery key for the repository {location}")]
    WrongPassword { location: String },
    #[error(
        "the repository {location} needs credentials; provide AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY"
    )]
    NoCredentials { location: String },
    #[error("{0}; the lock of a process that has died on another host expires after 30 minutes")]
    Locked(String),
    #[error("another restore, check or deletion is using the repository; try again later")]
    Busy,
    #[error(
        "the repository {location} keeps failing; check its server, credentials and free space: {message}"
    )]
    Refused { location: String, message: String },
    #[error(
        "cannot reach the repository {location}; check its server, address and credentials: {message}"
    )]
    Unreachable { location: String, message: String },
    #[error("the backup directory {} does not exist; create or mount it", path.display())]
    NoDirectory { path: PathBuf },
    #[error(
        "there are no backups in {location}{}",
        if location.starts_with('/') { "; if another node has them, select it with --node" } else { "" }
    )]
    NoRepository { location: String },
    #[error("cannot write {}: {source}", path.display())]
    Write { path: PathBuf, source: io::Error },
    #[error("cannot sign the log: {0}")]
    Signing(io::Error),
    #[error("the password secret must exist and contain text")]
    Password,
    #[error(
        "line {0} of the credentials secret is invalid; expected a variable such as AWS_ACCESS_KEY_ID=VALUE"
    )]
    Credentials(usize),
    #[error(
        "the credentials secret sets {0}, which is not supported; remove it with \"ctl secret \
         update\"; valid variables: {valid}",
        valid = ALLOWED_VARIABLES.join(", ")
    )]
    Variable(String),
    #[error("cannot run the dump command: no running task of service {0} mounts the volume")]
    NoTask(String),
    #[error("the dump command failed, so no snapshot was created: {0}")]
    Dump(String),
    #[error("cannot parse restic's list of snapshots: {0}")]
    Listing(#[from] serde_json::Error),
    #[error(transparent)]
    Unreadable(#[from] UnreadableSnapshots),
    #[error("cannot {action} the extended attributes of the files: {source}")]
    Attributes { action: &'static str, source: io::Error },
    #[error(transparent)]
    Select(#[from] SelectError),
    #[error("the repository has no snapshot with the full ID {0:.64}")]
    NoSnapshot(String),
    #[error(
        "snapshot {0:.8} is a dump; add a \"load\" command to x-shoal-backup and deploy the \
         stack, or restore the dump as a file with --as NEW_VOLUME"
    )]
    IsDump(String),
    #[error("cannot load the dump of {volume}: {reason}")]
    Load { volume: String, reason: String },
    #[error("cannot replay the log of {volume}: {reason}")]
    Replay { volume: String, reason: String },
    #[error("no space left on the node's disk for the restored files; free space or use --node")]
    DiskFull,
    #[error("timed out after {0:?}; if the backup needs longer, raise x-shoal-backup.timeout")]
    Timeout(Duration),
}

impl From<ScratchError> for BackupError {
    fn from(ScratchError { path, source }: ScratchError) -> Self {
        Self::Write { path, source }
    }
}
