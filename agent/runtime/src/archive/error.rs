//! Errors from copying files into and out of containers.

use std::io;
use std::path::Path;

use serde::{Deserialize, Serialize};

/// An error while packing or extracting a container's files. Paths are container paths.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error, Serialize, Deserialize)]
pub enum ArchiveError {
    /// The path does not exist.
    #[error("{0} does not exist in the container")]
    Missing(String),
    /// The destination directory does not exist.
    #[error("directory {0} does not exist in the container")]
    MissingDir(String),
    /// A directory was expected, but the path is another type of file.
    #[error("{0} is not a directory in the container")]
    NotADir(String),
    /// The archive would replace a directory with a non-directory.
    #[error("{0} is a directory in the container")]
    Dir(String),
    /// A file cannot be read or created.
    #[error("{path}: {reason}")]
    File {
        /// The path of the file.
        path: String,
        /// The cause of the failure.
        reason: String,
    },
    /// The archive is invalid or cannot be written.
    #[error("archive error: {0}")]
    Archive(String),
    /// The container's filesystem cannot be accessed.
    #[error("cannot access the container's files: {0}")]
    Unreachable(String),
    /// The copy was aborted because the container was started or removed.
    #[error("the copy is incomplete because the container was started or removed")]
    Aborted,
    /// The helper process failed without reporting an error.
    #[error("the copy helper process failed: {0}")]
    HelperFailed(String),
}

impl ArchiveError {
    /// Returns a function that converts an I/O error on `path`.
    pub(super) fn file(path: &Path) -> impl Fn(io::Error) -> Self {
        move |error| {
            let reason = match error.raw_os_error() {
                Some(libc::EBUSY) => {
                    "cannot replace a mount point; write to it from inside the container".to_owned()
                }
                Some(libc::ELOOP) => {
                    "cannot copy through a /proc magic link or too many symlinks".to_owned()
                }
                _ => error.to_string(),
            };
            Self::File { path: path.display().to_string(), reason }
        }
    }

    /// Converts an I/O error on the archive stream.
    pub(super) fn archive(error: io::Error) -> Self {
        Self::Archive(match error.get_ref().and_then(|inner| inner.source()) {
            Some(inner) => format!("{error}: {inner}"),
            None => error.to_string(),
        })
    }
}
