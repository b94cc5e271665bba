//! Errors from setting up a container's namespaces, mounts and processes.

use std::borrow::Cow;
use std::io;
use std::path::PathBuf;
use std::process::ExitStatus;

use nix::errno::Errno;
use shoal_files::truncate_text::excerpt;

/// A failure to set up or enter a container.
///
/// Init, the shim and the archive helper report it to their parent process as text.
#[derive(Debug, thiserror::Error)]
pub enum SetupError {
    /// A named step failed.
    #[error("{operation}: {source}")]
    Operation {
        /// The step, including the path or value that it acted on.
        operation: Cow<'static, str>,
        /// The underlying error.
        source: Box<SetupError>,
    },
    /// An I/O operation failed.
    #[error(transparent)]
    Io(#[from] io::Error),
    /// A system call failed.
    #[error(transparent)]
    Syscall(#[from] Errno),
    /// A configuration or request cannot be encoded or decoded.
    #[error(transparent)]
    Json(#[from] serde_json::Error),
    /// The OCI spec has no `process` section.
    #[error("the spec has no process")]
    NoProcess,
    /// The argument list is empty.
    #[error("no command specified in the image or the service")]
    NoCommand,
    /// The user or one of its groups cannot be resolved.
    #[error("{source}{}", ignored_files_note(.ignored))]
    User {
        /// The lookup error.
        source: UserError,
        /// The account files that were treated as empty, each with the reason.
        ignored: Vec<(&'static str, &'static str)>,
    },
    /// The overlay mount options for this number of layers exceed one page.
    #[error("the image has too many layers ({0}) to mount")]
    TooManyLayers(usize),
    /// An ID-mapped mount cannot be created.
    #[error("create an ID-mapped mount of {}: {source}{}", path.display(), idmap_hint(.source))]
    IdMappedMount {
        /// The directory to map.
        path: PathBuf,
        /// The underlying error.
        source: io::Error,
    },
    /// A volume changed while it was being populated.
    #[error(
        "cannot populate volume {} from the image: another container is modifying it",
        .0.display()
    )]
    VolumeModified(PathBuf),
    /// The thread that mounts the image panicked.
    #[error("the image worker thread panicked")]
    WorkerPanicked,
    /// A copy holds the lock on the writable layer.
    #[error("the container's files are being copied; start it again when the copy has finished")]
    LayerBusy,
    /// An OCI hook exceeded its timeout.
    #[error("timed out")]
    HookTimeout,
    /// An OCI hook exited unsuccessfully.
    #[error("failed with {status}: {stderr}")]
    HookFailed {
        /// The hook's exit status.
        status: ExitStatus,
        /// The start of its standard error.
        stderr: String,
    },
    /// The init process sent this error message to the shim.
    #[error("{0}")]
    ReportedByInit(String),
    /// The init process exited without reporting an error.
    #[error("init exited during setup{}", signal_note(*.signal))]
    InitExited {
        /// The terminating signal, if any.
        signal: Option<i32>,
    },
    /// The container exited before it could be entered.
    #[error("the container has just exited; try again")]
    ContainerExited,
    /// The shim exited before its handle to the rootfs could be opened.
    #[error("the container's shim has just exited")]
    ShimExited,
    /// An exec process did not start its command in time.
    #[error("timed out starting the command: a process in the container may have stopped it")]
    ExecTimeout,
    /// An exec process was killed during its setup.
    #[error("the exec process was killed before the command started")]
    ExecKilled,
}

impl SetupError {
    /// Wraps `source` with the operation that failed.
    pub(crate) fn during(operation: impl Into<Cow<'static, str>>, source: impl Into<Self>) -> Self {
        Self::Operation { operation: operation.into(), source: Box::new(source.into()) }
    }
}

/// A user or group that cannot be resolved in a container.
#[derive(Debug, thiserror::Error)]
pub enum UserError {
    /// No user has this name.
    #[error("unable to find user {:?}: no matching entries in passwd file", excerpt(.0))]
    UnknownUser(String),
    /// No group has this name.
    #[error("unable to find group {:?}: no matching entries in group file", excerpt(.0))]
    UnknownGroup(String),
    /// A user or group ID is too large.
    #[error("invalid ID {id} for user {user:?}: the maximum is {max}")]
    IdOutOfRange {
        /// The rejected ID.
        id: u32,
        /// The requested `USER[:GROUP]`.
        user: String,
        /// The largest valid ID.
        max: u32,
    },
}

/// Converts a result's error to [`SetupError::Operation`].
pub(crate) trait Context<T> {
    /// Names the operation that failed.
    fn context(self, operation: &'static str) -> Result<T, SetupError>;

    /// Names the operation that failed, building the name only on failure.
    fn with_context(self, operation: impl FnOnce() -> String) -> Result<T, SetupError>;
}

impl<T, E: Into<SetupError>> Context<T> for Result<T, E> {
    fn context(self, operation: &'static str) -> Result<T, SetupError> {
        self.map_err(|source| SetupError::during(operation, source))
    }

    fn with_context(self, operation: impl FnOnce() -> String) -> Result<T, SetupError> {
        self.map_err(|source| SetupError::during(operation(), source))
    }
}

fn ignored_files_note(ignored: &[(&str, &str)]) -> String {
    let notes = ignored.iter().flat_map(|&(path, reason)| ["; ", path, " was ignored: ", reason]);
    notes.collect()
}

fn idmap_hint(error: &io::Error) -> &'static str {
    match error.raw_os_error() {
        Some(libc::EINVAL | libc::ENOSYS) => {
            "; user namespaces need Linux 5.19 and a filesystem that supports ID-mapped mounts"
        }
        _ => "",
    }
}

fn signal_note(signal: Option<i32>) -> String {
    signal.map(|signal| format!(" (killed by signal {signal})")).unwrap_or_default()
}
