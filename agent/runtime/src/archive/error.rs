//! Why a container's files could not be packed or unpacked.

use std::io;
use std::path::Path;

use serde::{Deserialize, Serialize};

/// Why a container's files could not be packed or unpacked. Paths are the container's.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error, Serialize, Deserialize)]
pub enum ArchiveError {
    /// There is no such path.
    #[error("there is no {0} in the container")]
    Missing(String),
    /// There is no folder to put something into.
    #[error("there is no folder {0} in the container")]
    MissingFolder(String),
    /// A folder was asked for, or is in the archive, and something else is there.
    #[error("{0} is no folder in the container")]
    NotAFolder(String),
    /// Something else is in the archive, and a folder is there.
    #[error("{0} is a folder in the container")]
    Folder(String),
    /// A file can't be read or made.
    #[error("{path}: {reason}")]
    File {
        /// Which.
        path: String,
        /// Why not.
        reason: String,
    },
    /// What came is no archive, or it can't be passed on.
    #[error("the archive: {0}")]
    Archive(String),
    /// The container's files can't be reached.
    #[error("reach the container's files: {0}")]
    Unreachable(String),
    /// The container was removed; or started, and did not wait for long.
    #[error("the container was started or removed meanwhile, and not all files are copied")]
    Overtaken,
    /// The process that does it ended without a word.
    #[error("the process for the container's files: {0}")]
    Ended(String),
}

impl ArchiveError {
    /// What happened to a file.
    pub(super) fn file(path: &Path) -> impl Fn(io::Error) -> Self {
        move |error| {
            let reason = match error.raw_os_error() {
                Some(libc::EBUSY) => {
                    "something is mounted there; write to it from inside the container".to_owned()
                }
                Some(libc::ELOOP) => {
                    "a link of /proc, or too many links: nothing is copied through it".to_owned()
                }
                _ => error.to_string(),
            };
            Self::File { path: path.display().to_string(), reason }
        }
    }

    /// What happened to the archive itself.
    pub(super) fn archive(error: io::Error) -> Self {
        Self::Archive(match error.get_ref().and_then(|inner| inner.source()) {
            Some(inner) => format!("{error}: {inner}"),
            None => error.to_string(),
        })
    }
}
