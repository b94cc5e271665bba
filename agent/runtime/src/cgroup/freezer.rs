//! Shares a container's cgroup freezer between pauses and the fence of a mirrored volume.
//!
//! The two run in different processes, and neither may end the other's freeze. They coordinate
//! through marker files in the container's directory.

use std::path::PathBuf;
use std::time::{Duration, Instant};
use std::{fs, io};

use crate::error::RuntimeError;

/// How long to wait for all processes to freeze.
const FREEZE_TIMEOUT: Duration = Duration::from_secs(10);
/// Marker that exists while the container is fenced.
const FENCED: &str = "fenced";
/// Marker that exists while nothing but the fence keeps the container frozen.
const THAW_PENDING: &str = "thaw-pending";

/// The cgroup freezer of one container.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Freezer {
    /// `cgroup.freeze` in cgroup v2, or `freezer.state` in v1.
    pub(crate) file: PathBuf,
    /// The container's directory.
    pub(crate) dir: PathBuf,
}

impl Freezer {
    fn is_v2(&self) -> bool {
        self.file.ends_with("cgroup.freeze")
    }

    /// Starts to freeze the container's processes.
    fn freeze(&self) -> io::Result<()> {
        fs::write(&self.file, if self.is_v2() { "1" } else { "FROZEN" })
    }

    /// Freezes the container and waits for its processes to stop, which a long system call delays.
    /// After `limit` or [`FREEZE_TIMEOUT`], the container is thawed again.
    pub(crate) fn pause(&self, limit: Duration) -> Result<(), RuntimeError> {
        if self.is_fenced() {
            return Err(RuntimeError::Fenced);
        }

        let deadline = Instant::now() + limit.min(FREEZE_TIMEOUT);
        let mut delay = Duration::from_micros(100);
        while Instant::now() < deadline {
            // Repeat the write, because v1 can miss a newly forked process.
            self.freeze().map_err(RuntimeError::io("write", &self.file))?;
            if self.is_complete() {
                return Ok(());
            }
            std::thread::sleep(delay);
            delay = (delay * 2).min(Duration::from_millis(50));
        }

        self.thaw().map_err(RuntimeError::io("write", &self.file))?;
        let message =
            "timed out pausing the container: one of its processes is blocked in the kernel";
        Err(RuntimeError::Invalid(message.to_owned()))
    }

    /// Thaws the container, or leaves that to [`Self::unfence`] while it is fenced.
    pub(crate) fn thaw(&self) -> io::Result<()> {
        if self.is_fenced() {
            fs::write(self.dir.join(THAW_PENDING), "")?;
            // The fence may have ended before the marker existed.
            if self.is_fenced() {
                return Ok(());
            }
            self.remove_marker(THAW_PENDING);
        }
        fs::write(&self.file, if self.is_v2() { "0" } else { "THAWED" })
    }

    /// Returns whether the container is frozen or freezing.
    pub(crate) fn is_frozen(&self) -> bool {
        let state = fs::read_to_string(&self.file).unwrap_or_default();
        matches!(state.trim(), "1" | "FROZEN" | "FREEZING")
    }

    /// Returns whether the last process has stopped.
    fn is_complete(&self) -> bool {
        // v2 reports the state in a separate file (cgroup-v2.rst, "cgroup.freeze").
        let (file, done) = match self.is_v2() {
            true => (self.file.with_file_name("cgroup.events"), "frozen 1"),
            false => (self.file.clone(), "FROZEN"),
        };
        fs::read_to_string(file).is_ok_and(|text| text.lines().any(|line| line == done))
    }

    pub(crate) fn is_fenced(&self) -> bool {
        self.dir.join(FENCED).exists()
    }

    /// Freezes the container until [`Self::unfence`]. Call this repeatedly, because a thaw can race
    /// with the first call.
    pub(crate) fn fence(&self) -> io::Result<()> {
        fs::write(self.dir.join(FENCED), "")?;
        if !self.is_frozen() {
            fs::write(self.dir.join(THAW_PENDING), "")?;
        }
        self.freeze()
    }

    /// Ends the fence, if there is one. A container that is also paused stays frozen.
    pub(crate) fn unfence(&self) -> io::Result<()> {
        if self.remove_marker(FENCED) && self.remove_marker(THAW_PENDING) {
            self.thaw()?;
        }
        Ok(())
    }

    /// Deletes a marker, and returns whether it existed.
    fn remove_marker(&self, name: &str) -> bool {
        fs::remove_file(self.dir.join(name)).is_ok()
    }
}
