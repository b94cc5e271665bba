//! Decides when `raft-engine` can delete old log files without moving any entry.
//!
//! A purge moves the live entries of the oldest 70% of the files to a second queue. That writes them
//! twice, and after a restart `raft-engine` 0.4 may never purge that queue. So a purge waits until
//! those files hold only compacted entries.

use std::collections::BTreeMap;

/// Percentage of the files from which a purge moves live entries.
const MOVED_PERCENT: u64 = 70;

/// The log files that may hold entries which are not compacted.
#[derive(Debug, Default)]
pub(super) struct LiveFiles {
    /// The highest index in each file, by the file's number.
    last_indexes: BTreeMap<u64, u64>,
}

impl LiveFiles {
    /// Records that the entries up to `last_index` are in `file` or a later file.
    pub(super) fn note_entries(&mut self, file: u64, last_index: u64) {
        let highest = self.last_indexes.entry(file).or_default();
        *highest = last_index.max(*highest);
    }

    /// Records that the entries up to `index` are compacted.
    pub(super) fn compact(&mut self, index: u64) {
        self.last_indexes.retain(|_, last_index| *last_index > index);
    }

    /// Returns whether a purge of the files from `first` to `active` would only delete files.
    pub(super) fn can_purge(&self, (first, active): (u64, u64)) -> bool {
        let last_moved = first + (active - first + 1) * MOVED_PERCENT / 100;
        let first_live = self.last_indexes.keys().next();
        first_live.is_none_or(|file| *file == active || *file > last_moved)
    }
}
