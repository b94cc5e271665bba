//! Methods of the messages that describe backups of the cluster and of stacks.

use crate::v1::{BackupRunVolume, BackupSummary, SnapshotDoubt, StateChunk};

const CHUNK_BYTES: usize = 1 << 20;

impl StateChunk {
    /// Splits a backup file into messages.
    #[must_use]
    pub fn split(file: &[u8]) -> Vec<Self> {
        file.chunks(CHUNK_BYTES).map(|data| Self { data: data.to_vec(), job: None }).collect()
    }
}

impl BackupRunVolume {
    /// Returns whether the run still waits for the volume's backup to start or to end.
    #[must_use]
    pub fn is_pending(&self) -> bool {
        !self.skipped && self.result.is_none() && self.error.is_empty()
    }
}

impl BackupSummary {
    /// Returns the retention group of the backups of `stack`, or of the cluster if it is empty.
    #[must_use]
    pub fn retention_group(stack: &str) -> String {
        if stack.is_empty() { "cluster".to_owned() } else { format!("stack:{stack}") }
    }

    /// Returns whether the backup may be chosen without its ID.
    #[must_use]
    pub fn is_trusted(&self) -> bool {
        self.doubt() == SnapshotDoubt::Unspecified
    }

    /// Returns whether the backup has `stack`, or the whole cluster if `stack` is empty.
    #[must_use]
    pub fn contains(&self, stack: &str) -> bool {
        self.stack == stack || self.stacks.iter().any(|name| name == stack)
    }

    /// Returns whether a volume or an image of `stack` is missing.
    #[must_use]
    pub fn lacks_part_of(&self, stack: &str) -> bool {
        self.incomplete_stacks.iter().any(|name| name == stack)
    }
}
