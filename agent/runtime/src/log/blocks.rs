//! Reads a log file in blocks of whole records, in either direction, and finds a time in it.

use std::fs::File;
use std::io::{self, ErrorKind};
use std::ops::Range;
use std::os::unix::fs::FileExt;
use std::time::SystemTime;

use memchr::{memchr, memrchr};

use super::record;

/// Size of a block in bytes, unless a record is longer.
pub(super) const BLOCK_BYTES: u64 = 64 << 10;
/// Number of bytes that one probe of a bisection reads, unless a record is longer.
const PROBE_BYTES: u64 = 2 << 10;

/// Reads `range`, or as much of it as the file has.
pub(super) fn read(file: &File, range: Range<u64>) -> io::Result<Vec<u8>> {
    let mut bytes = vec![0; range.end.saturating_sub(range.start) as usize];
    let mut filled = 0;
    while filled < bytes.len() {
        match file.read_at(&mut bytes[filled..], range.start + filled as u64) {
            Ok(0) => break,
            Ok(count) => filled += count,
            Err(error) if error.kind() == ErrorKind::Interrupted => {}
            Err(error) => return Err(error),
        }
    }
    bytes.truncate(filled);
    Ok(bytes)
}

/// Removes an incomplete last record. It is still being written, or was torn by a failure.
fn drop_incomplete(block: &mut Vec<u8>) {
    block.truncate(memrchr(b'\n', block).map_or(0, |newline| newline + 1));
}

/// Returns about `size` bytes of the first records in `range`, or nothing if none is complete.
pub(super) fn first(file: &File, range: Range<u64>, mut size: u64) -> io::Result<Vec<u8>> {
    loop {
        let end = range.end.min(range.start + size);
        let mut block = read(file, range.start..end)?;
        drop_incomplete(&mut block);
        if !block.is_empty() || end == range.end {
            return Ok(block);
        }
        size *= 2;
    }
}

/// Returns a block of the last records in `range`, and its offset. The range must start at a record.
pub(super) fn last(file: &File, range: Range<u64>) -> io::Result<(u64, Vec<u8>)> {
    let mut size = BLOCK_BYTES;
    loop {
        let start = range.start.max(range.end.saturating_sub(size));
        let mut block = read(file, start..range.end)?;
        drop_incomplete(&mut block);
        if start == range.start {
            return Ok((start, block));
        }

        // The first record may have begun before the block.
        let partial = memchr(b'\n', &block).map_or(0, |newline| newline + 1);
        if partial < block.len() {
            block.drain(..partial);
            return Ok((start + partial as u64, block));
        }
        size *= 2;
    }
}

/// Returns the offset of a record before which all records are older than `since`, and shortly
/// after which one is not. Only the first `length` bytes are examined.
///
/// The clock may step back, so this bisects by [`record::peak`], which never decreases in a file.
pub(super) fn bisect(file: &File, length: u64, since: SystemTime) -> io::Result<u64> {
    let (mut low, mut high) = (0, length);
    // Most files are entirely older, which a probe near the end shows.
    let mut middle = length.saturating_sub(PROBE_BYTES);
    while low + PROBE_BYTES < high {
        match probe(file, middle..length)? {
            Some((end, peak)) if peak < since => low = end,
            _ => high = middle,
        }
        middle = low.midpoint(high);
    }
    Ok(low)
}

/// Returns the end and the peak time of a record that starts early in `range`, unless it is corrupt.
fn probe(file: &File, range: Range<u64>) -> io::Result<Option<(u64, SystemTime)>> {
    let Some(partial) = memchr(b'\n', &first(file, range.clone(), PROBE_BYTES)?) else {
        return Ok(None);
    };
    let start = range.start + partial as u64 + 1;
    let block = first(file, start..range.end, PROBE_BYTES)?;
    let record = block.split_inclusive(|byte| *byte == b'\n').next().unwrap_or_default();
    Ok(record::peak(record).map(|peak| (start + record.len() as u64, peak)))
}
