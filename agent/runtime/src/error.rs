//! The runtime's error type.

mod setup;

use std::io;
use std::path::{Path, PathBuf};

pub(crate) use setup::Context;
pub use setup::{SetupError, UserError};

/// An error from a container runtime operation.
#[derive(Debug, thiserror::Error)]
pub enum RuntimeError {
    /// The container is frozen, because writes to its mirrored volume are suspended.
    #[error(
        "the container is frozen, because its mirrored volume has lost the other copy and waits \
         for the managers; see \"ctl volume ls\""
    )]
    Fenced,
    /// An operation on a runtime file, directory or socket failed.
    #[error("{what} {}: {source}", path.display())]
    Io {
        /// The attempted action, such as "create" or "read".
        what: &'static str,
        /// The affected path.
        path: PathBuf,
        /// The underlying error.
        #[source]
        source: io::Error,
    },
    /// A system call failed.
    #[error("{what}: {source}")]
    System {
        /// The attempted action.
        what: &'static str,
        /// The underlying error.
        #[source]
        source: io::Error,
    },
    /// There is no such container.
    #[error("no such container: {0}")]
    Missing(String),
    /// A container with this ID already exists.
    #[error("container {0} already exists")]
    Exists(String),
    /// Container setup failed and was rolled back.
    #[error("cannot set up the container: {0}")]
    Setup(String),
    /// A setup step that runs in this process, rather than in the shim, failed.
    #[error("cannot set up the container: {0}")]
    Prepare(#[from] SetupError),
    /// The command is not executable (exit code 126) or was not found (127), as in Docker.
    #[error("{message}")]
    Exec {
        /// The exit code: 126 or 127.
        code: i32,
        /// A message that names the command and the cause.
        message: String,
    },
    /// The container's shim has exited or is not responding.
    #[error("the shim of container {id} is not responding: {source}")]
    Shim {
        /// The container ID.
        id: String,
        /// The socket error.
        #[source]
        source: io::Error,
    },
    /// The operation is not allowed in the container's current state.
    #[error("container {id} is {state}")]
    State {
        /// The container ID.
        id: String,
        /// The container's current state.
        state: &'static str,
    },
    /// A setting is invalid or is not supported on this host.
    #[error("{0}")]
    Invalid(String),
}

impl RuntimeError {
    pub(crate) fn io(what: &'static str, path: &Path) -> impl FnOnce(io::Error) -> Self {
        let path = path.to_owned();
        move |source| Self::Io { what, path, source }
    }
}
