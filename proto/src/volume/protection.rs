//! The valid sizes of `x-shoal-mirror`, and how clients show the protection of a volume.

use std::fmt;

use crate::ByteSize;
use crate::v1::{MirrorStatus, VolumeProtection};

/// A mirror's size is a multiple of this many bytes.
const SIZE_UNIT: u64 = 1 << 20;
/// Smallest size that leaves space for data next to the ext4 journal.
const MIN_SIZE: ByteSize = ByteSize(32 << 20);
/// Largest size. The backing file must stay below ext4's limit of 16 TiB per file.
const MAX_SIZE: ByteSize = ByteSize(15 << 40);

/// The size of a mirror is out of range.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("expected a size from {MIN_SIZE} to {MAX_SIZE}, such as 20g")]
pub struct InvalidSize;

/// Returns the size of a mirror that holds `bytes`, which is rounded up to whole MiB.
///
/// # Errors
/// Fails if the size is out of range.
pub fn mirror_size(bytes: u64) -> Result<u64, InvalidSize> {
    let is_valid = (MIN_SIZE.0..=MAX_SIZE.0).contains(&bytes);
    is_valid.then(|| bytes.next_multiple_of(SIZE_UNIT)).ok_or(InvalidSize)
}

impl VolumeProtection {
    /// Returns the state as listings show it.
    #[must_use]
    pub fn label(self) -> &'static str {
        match self {
            Self::Unspecified => "unknown",
            Self::Unprotected => "unprotected",
            Self::Syncing => "syncing",
            Self::Protected => "protected",
            Self::Degraded => "degraded",
            Self::FailingOver => "failing over",
            Self::Switching => "switching",
            Self::Waiting => "waiting",
        }
    }
}

impl MirrorStatus {
    /// Returns the state with the progress of a resync, such as `syncing (40%)`.
    #[must_use]
    pub fn summary(&self) -> String {
        let progress = self.resync_percent.map(|percent| format!(" ({percent}%)"));
        format!("{}{}", self.protection().label(), progress.unwrap_or_default())
    }
}

impl fmt::Display for MirrorStatus {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let separator = if self.message.is_empty() { "" } else { ": " };
        write!(f, "{}{separator}{}", self.summary(), self.message)
    }
}
