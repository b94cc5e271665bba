//! Methods of the messages that describe backups of the cluster and of stacks.

use crate::v1::{
    BackupResult, BackupRunVolume, BackupSkip, BackupSummary, SnapshotDoubt, StateChunk,
};

const CHUNK_BYTES: usize = 1 << 20;
/// Length beyond which a stack's reasons are cut, because they are tags of the backup's snapshot.
const MAX_REASONS_LEN: usize = 400;
const MORE_REASONS: &str = "; and more";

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

    /// Returns the result if it names a snapshot.
    #[must_use]
    pub fn snapshot(&self) -> Option<&BackupResult> {
        self.result.as_ref().filter(|result| result.skip() == BackupSkip::Unspecified)
    }

    /// Returns whether the run has found that nothing was written to the volume.
    #[must_use]
    pub fn is_unwritten(&self) -> bool {
        self.result.as_ref().is_some_and(|result| result.skip() == BackupSkip::Unwritten)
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

    /// Returns whether a part of `stack` is missing because of a failure, which another backup may
    /// not have had.
    #[must_use]
    pub fn has_failed_for(&self, stack: &str) -> bool {
        self.lacks_part_of(stack) && !self.undecided_stacks.iter().any(|name| name == stack)
    }

    /// Records that the backup has failed to save a part of `stack`, which is empty for a service
    /// outside stacks.
    pub fn add_failure(&mut self, stack: &str, reason: &str) {
        self.undecided_stacks.retain(|name| name != stack);
        self.add_reason(stack, reason);
    }

    /// Records that data of `stack` is left out until the user decides about it.
    pub fn add_omission(&mut self, stack: &str, reason: &str) {
        if !stack.is_empty() && !self.lacks_part_of(stack) {
            self.undecided_stacks.push(stack.to_owned());
        }
        self.add_reason(stack, reason);
    }

    fn add_reason(&mut self, stack: &str, reason: &str) {
        self.incomplete = true;
        if !stack.is_empty() && !self.lacks_part_of(stack) {
            self.incomplete_stacks.push(stack.to_owned());
        }

        let reasons = self.reasons.entry(stack.to_owned()).or_default();
        if reasons.is_empty() {
            reasons.extend(reason.chars().take(MAX_REASONS_LEN));
        } else if reasons.len() + reason.len() <= MAX_REASONS_LEN {
            *reasons = format!("{reasons}; {reason}");
        } else if !reasons.ends_with(MORE_REASONS) {
            reasons.push_str(MORE_REASONS);
        }
    }
}
