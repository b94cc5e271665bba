//! Decides which files the builder may reuse from an earlier transfer.
//!
//! The client reports no ctime, inode or checksum, so a file is identified by its size, mode and
//! mtime. Where that is weak evidence, or a transfer is almost free, the file gets no version and
//! is transferred again.

use std::collections::BTreeSet;
use std::time::{Duration, SystemTime};

use shoal_files::archive::Kind;

use crate::buildkit::session::messages::{NANOS_PER_SECOND, Stat};

/// Minimum age of a trusted mtime. Writes within one timer tick get the same mtime.
const MIN_MTIME_AGE: Duration = Duration::from_millis(50);
/// Limits on the small files that every build transfers, starting at the top of the context.
const MAX_RESENT_FILES: usize = 128;
const MAX_RESENT_BYTES: u64 = 512 << 10;
const MAX_RESENT_FILE_BYTES: u64 = 64 << 10;

/// The versions of the files in one listing.
pub(super) struct Versions {
    /// The latest trusted mtime, in nanoseconds since the Unix epoch.
    settled: i64,
    /// Indexes of the small files that are always transferred.
    resent: BTreeSet<usize>,
}

impl Versions {
    pub(super) fn new(files: &[Stat], now: SystemTime) -> Self {
        let small = files.iter().enumerate().filter(|(_, file)| {
            file.kind() == Kind::File && (1..=MAX_RESENT_FILE_BYTES).contains(&file.size)
        });
        let depth = |file: &Stat| file.path.split(|byte| *byte == b'/').count();
        let mut small: Vec<_> =
            small.map(|(index, file)| (depth(file), file.size, index)).collect();
        small.sort_unstable();

        let mut total = 0;
        let resent = small.into_iter().take(MAX_RESENT_FILES).map_while(|(_, size, index)| {
            total += size;
            (total <= MAX_RESENT_BYTES).then_some(index)
        });

        let settled =
            now.duration_since(SystemTime::UNIX_EPOCH + MIN_MTIME_AGE).unwrap_or_default();
        Self { settled: i64::try_from(settled.as_nanos()).unwrap_or(0), resent: resent.collect() }
    }

    /// Returns the version of the file at `index`, which is empty if it must be transferred.
    pub(super) fn of(&self, index: usize, file: &Stat) -> Vec<u8> {
        // Archives and reproducible builds give different contents the same time in whole seconds.
        let is_trusted = file.mtime % NANOS_PER_SECOND != 0 && file.mtime < self.settled;
        if file.kind() != Kind::File || !is_trusted || self.resent.contains(&index) {
            return Vec::new();
        }
        [file.size, file.mtime as u64, file.mode.into()].map(u64::to_le_bytes).concat()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const NOW: i64 = 100 * NANOS_PER_SECOND;

    fn versioned(files: &[(&str, u64, i64)]) -> Vec<bool> {
        let files = files.iter().map(|&(path, size, mtime)| Stat {
            path: path.into(),
            size,
            mtime,
            ..Stat::default()
        });
        let files: Vec<_> = files.collect();
        let now = SystemTime::UNIX_EPOCH + Duration::from_nanos(NOW as u64);
        let versions = Versions::new(&files, now);
        files.iter().enumerate().map(|(index, file)| !versions.of(index, file).is_empty()).collect()
    }

    #[test]
    fn rounded_recent_and_future_times_are_not_trusted() {
        let files = [5, 0, NANOS_PER_SECOND, NOW - 5, NOW + 5].map(|mtime| ("a", 1 << 20, mtime));
        assert_eq!(versioned(&files), [true, false, false, false, false]);
    }

    #[test]
    fn small_files_at_the_top_are_always_transferred() {
        let mut files = vec![("deep/file", 1, 5); MAX_RESENT_FILES];
        files.push(("top", 9, 5));
        assert_eq!(versioned(&files)[MAX_RESENT_FILES - 2..], [false, true, false]);
    }
}
