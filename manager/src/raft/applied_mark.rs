//! Records outside the log how far the log has been applied, so that the next start notices a log
//! that is short or missing.
//!
//! The file is overwritten in place and never synced. It is written after the log, so it can lag
//! behind the log but cannot be ahead of it.

use std::fs::{self, File, OpenOptions};
use std::os::unix::fs::FileExt;
use std::path::Path;

/// The contents of the file: a little-endian index, and one byte for the flag.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(super) struct AppliedMark {
    pub(super) index: u64,
    /// Whether the member was the only voter, so that no other member can resend the entries.
    pub(super) is_sole_voter: bool,
}

/// The open file of an [`AppliedMark`].
pub(super) struct MarkFile {
    /// `None` if the file cannot be created. Only the check at the next start depends on it.
    file: Option<File>,
    written: Option<AppliedMark>,
}

const FILE_NAME: &str = "applied";

impl AppliedMark {
    /// Reads the mark in the Raft directory `dir`. Returns the default if there is none.
    pub(super) fn read(dir: &Path) -> Self {
        let bytes = fs::read(dir.join(FILE_NAME)).unwrap_or_default();
        match bytes.split_first_chunk::<8>() {
            Some((index, [flag])) => {
                Self { index: u64::from_le_bytes(*index), is_sole_voter: *flag == 1 }
            }
            _ => Self::default(),
        }
    }
}

impl MarkFile {
    pub(super) fn open(dir: &Path) -> Self {
        let path = dir.join(FILE_NAME);
        let file = OpenOptions::new().write(true).create(true).truncate(false).open(path).ok();
        Self { file, written: None }
    }

    pub(super) fn update(&mut self, mark: AppliedMark) {
        let Some(file) = self.file.as_ref().filter(|_| self.written != Some(mark)) else { return };
        let bytes = [&mark.index.to_le_bytes()[..], &[mark.is_sole_voter.into()]].concat();
        // A failed write leaves an older mark, which is still true.
        let _ = file.write_all_at(&bytes, 0);
        self.written = Some(mark);
    }
}
