//! Keeps a primary's filesystem usable: checks it, repairs it, and grows it to the device's size.

use std::path::Path;
use std::time::{Duration, Instant};

use super::error::Error;
use super::filesystem::{self, Filesystem};
use super::fsck::{Fsck, Repair};

/// Delay before a growth that has failed is tried again.
const GROWTH_RETRY_INTERVAL: Duration = Duration::from_secs(300);

enum Growth {
    /// An earlier agent may have failed to grow the filesystem.
    Unknown,
    Done,
    Failed {
        cause: String,
        retry_at: Instant,
    },
}

pub(super) struct Upkeep {
    fsck: Fsck,
    growth: Growth,
    /// Whether the filesystem was repaired, and has not been mounted since.
    is_repaired: bool,
}

impl Upkeep {
    pub(super) fn new(dir: &Path) -> Self {
        Self { fsck: Fsck::new(dir), growth: Growth::Unknown, is_repaired: false }
    }

    /// Describes what is wrong with the filesystem, or returns an empty string. Does no disk I/O.
    pub(super) fn problem(&self, filesystem: &Filesystem) -> String {
        // An error without a problem lets clients tell a running repair from a failed repair.
        if self.fsck.is_running() {
            return String::new();
        }
        if self.fsck.has_failed() {
            return "the filesystem is too damaged to mount".to_owned();
        }
        if filesystem.has_errors() {
            return "the filesystem has errors".to_owned();
        }
        match &self.growth {
            Growth::Failed { cause, .. } => format!("the filesystem cannot grow: {cause}"),
            Growth::Unknown | Growth::Done => String::new(),
        }
    }

    /// Mounts the filesystem, after a check if the superblock in the file `image` records errors.
    pub(super) fn mount(&mut self, filesystem: &Filesystem, image: &Path) -> Result<(), Error> {
        if self.fsck.is_running() || filesystem::records_errors(image) {
            self.fsck.run(filesystem, Repair::Safe)?;
        }
        filesystem.mount()?;
        self.fsck.cancel();

        // The previous primary may have grown only the device.
        self.grow(filesystem);
        if std::mem::take(&mut self.is_repaired) {
            filesystem.restore_data_dir()?;
        }
        Ok(())
    }

    /// Starts or continues the repair of the unmounted filesystem.
    pub(super) fn repair(&mut self, filesystem: &Filesystem) -> Result<(), Error> {
        self.fsck.run(filesystem, Repair::All)?;
        self.growth = Growth::Unknown;
        self.is_repaired = true;
        Ok(())
    }

    /// Grows the mounted filesystem. A failure becomes its [`Self::problem`].
    pub(super) fn grow(&mut self, filesystem: &Filesystem) {
        self.growth = match filesystem.grow() {
            Ok(()) => Growth::Done,
            Err(Error::Suspended) => Growth::Unknown,
            Err(error) => {
                tracing::warn!(device = filesystem.device(), %error, "cannot grow a mirror's filesystem");
                let retry_at = Instant::now() + GROWTH_RETRY_INTERVAL;
                Growth::Failed { cause: error.to_string(), retry_at }
            }
        };
    }

    pub(super) fn is_growth_due(&self) -> bool {
        match self.growth {
            Growth::Unknown => true,
            Growth::Done => false,
            Growth::Failed { retry_at, .. } => Instant::now() >= retry_at,
        }
    }

    /// Stops a running check and forgets all problems, because the copy gives up the primary role.
    pub(super) fn reset(&mut self) {
        self.fsck.cancel();
        self.growth = Growth::Unknown;
        self.is_repaired = false;
    }
}
