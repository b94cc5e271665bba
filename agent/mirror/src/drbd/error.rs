//! Errors of the DRBD driver.

use std::io;
use std::path::{Path, PathBuf};

/// Why an operation on a copy failed. The text is reported to the leader, so it contains no secret
/// and nothing that changes with each attempt.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// The host cannot run DRBD. Holds the problem and its fix.
    #[error("{0}")]
    Unsupported(String),
    /// A file cannot be accessed, or a program cannot be started.
    #[error("{}: {source}", path.display())]
    Io {
        /// The file or program.
        path: PathBuf,
        /// The cause.
        source: io::Error,
    },
    /// A program exited with an error.
    #[error("{program} failed: {message}")]
    Command {
        /// The program's name.
        program: &'static str,
        /// The program's error output.
        message: String,
    },
    /// A program, or the command before it, is still running.
    #[error("{0} timed out; check the node's disk and kernel log")]
    Timeout(&'static str),
    /// The filesystem cannot be used until the device resumes.
    #[error("the device is suspended because it has lost its peer")]
    Suspended,
    /// The device cannot be removed safely before its disk has completed all requests.
    #[error("the node's disk has not completed its requests; check the disk and the kernel log")]
    DiskBusy,
    /// e2fsck is still running.
    #[error("the filesystem is being checked")]
    Checking,
    /// The filesystem has errors whose repair may lose data.
    #[error("the filesystem needs a repair; run \"ctl volume verify --repair-filesystem\"")]
    NeedsRepair,
    /// e2fsck has failed. Holds the path of its log.
    #[error("e2fsck cannot repair the filesystem; see {} on the node", .0.display())]
    CheckFailed(PathBuf),
    /// The copy has readers that do not go through DRBD.
    #[error("the copy is being read without DRBD, and starts when that export or operation ends")]
    MountedOffline,
    /// The kernel has no device for the copy.
    #[error("the DRBD device does not exist")]
    NoDevice,
    /// The host's disk is too full for a copy of this many bytes.
    #[error("not enough disk space for a copy of {} MiB; free some space on the node", .0 >> 20)]
    NoSpace(u64),
    /// The users of the filesystem may still run.
    #[error("cannot stop the volume's users: {0}")]
    Kill(#[source] io::Error),
    /// A process that Shoal does not manage keeps the device open.
    #[error("cannot release {device}: {cause}; stop the processes in \"fuser -vm {device}\"")]
    InUse {
        /// Path of the device.
        device: String,
        /// The error of the last attempt.
        #[source]
        cause: Box<Error>,
    },
}

/// Returns a function that adds `path` to an I/O error.
pub(super) fn at(path: impl AsRef<Path>) -> impl FnOnce(io::Error) -> Error {
    move |source| Error::Io { path: path.as_ref().to_owned(), source }
}
