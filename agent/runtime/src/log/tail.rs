//! Finds the start of a log's last lines by reading backward. Keeps a position and no lines.

use std::io;
use std::path::Path;

use super::blocks;
use super::query::LogQuery;
use super::rotated_files::{LogFile, Position};

/// A search for the position from which a query selects a given number of entries.
pub(super) struct TailSearch {
    /// The file that is being searched, positioned after the part that remains.
    file: LogFile,
    /// The offset in the file before which all records are too old, once it is known.
    floor: Option<u64>,
    /// The number of entries that are still to be found.
    missing: usize,
}

impl TailSearch {
    /// Starts a search for the last `lines` entries before `end`. Returns `None` if the file of
    /// that position has been deleted.
    pub(super) fn new(path: &Path, end: Position, lines: usize) -> io::Result<Option<Self>> {
        Ok(LogFile::at(path, end)?.map(|file| Self { file, floor: None, missing: lines }))
    }

    /// Searches one more block, and adds the cost to `work`. Returns whether the search has ended.
    pub(super) fn step(
        &mut self,
        path: &Path,
        query: &LogQuery,
        work: &mut usize,
    ) -> io::Result<bool> {
        let offset = self.file.offset();
        let floor = match (self.floor, query.since) {
            (Some(floor), _) => floor,
            (None, Some(since)) => blocks::bisect(self.file.file(), offset, since)?,
            (None, None) => 0,
        };
        self.floor = Some(floor);

        let (start, block) = blocks::last(self.file.file(), floor.min(offset)..offset)?;
        let mut found = Vec::new();
        *work += query.select(&block, |at, entry| {
            if query.counts_toward_tail(&entry) {
                found.push(at);
            }
        });
        if let Some(surplus) = found.len().checked_sub(self.missing) {
            // A tail of no lines starts after the last complete record.
            let first = found.get(surplus).copied().unwrap_or(block.len());
            self.file.seek(start + first as u64)?;
            return Ok(true);
        }

        self.missing -= found.len();
        self.file.seek(start)?;
        if start > floor {
            return Ok(false);
        }
        let Some(previous) = self.file.previous(path)? else { return Ok(true) };
        self.file = previous;
        self.floor = None;
        Ok(false)
    }

    /// Returns the file in which the tail starts, positioned at that start.
    pub(super) fn into_file(self) -> LogFile {
        self.file
    }
}
