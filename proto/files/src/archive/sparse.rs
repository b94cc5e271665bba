//! Parses and validates the sparse file maps of tar archives.
//!
//! There are four formats: the old GNU header and pax versions 0.0, 0.1 and 1.0. All are converted
//! to [`Segment`]s that are sorted, lie within the file and add up to the stored size.

use super::TarError;
use super::pax::decimal;

/// Maximum size of a sparse map in bytes, enough for about 43,000 segments.
pub(super) const MAX_MAP: usize = 1 << 20;

/// A data region of a sparse file. The gaps between segments are holes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Segment {
    /// The byte offset in the file.
    pub offset: u64,
    /// The length in bytes.
    pub length: u64,
}

/// Converts alternating offsets and lengths into segments.
pub(super) fn from_numbers(numbers: &[u64]) -> Result<Vec<Segment>, TarError> {
    if !numbers.len().is_multiple_of(2) {
        return Err(TarError::Sparse);
    }
    Ok(numbers.chunks(2).map(|pair| Segment { offset: pair[0], length: pair[1] }).collect())
}

/// An incremental parser for the format 1.0 map that precedes the file data: a segment count
/// followed by offsets and lengths, one number per line. Blocks are buffered and parsed once all
/// lines have arrived.
#[derive(Default)]
pub(super) struct MapParser {
    text: Vec<u8>,
    lines: usize,
    /// The expected number of lines, known once the first line is complete.
    expected_lines: Option<usize>,
}

impl MapParser {
    /// Appends a block. Returns the segments once the map is complete.
    pub(super) fn add(&mut self, block: &[u8]) -> Result<Option<Vec<Segment>>, TarError> {
        if self.text.len() >= MAX_MAP {
            return Err(TarError::Sparse);
        }
        self.text.extend_from_slice(block);
        self.lines += block.iter().filter(|b| **b == b'\n').count();
        if self.lines == 0 {
            return Ok(None);
        }
        let expected_lines = match self.expected_lines {
            Some(expected_lines) => expected_lines,
            None => {
                let count = self.text.split(|b| *b == b'\n').next().unwrap_or_default();
                let count = usize::try_from(decimal(count)?).map_err(|_| TarError::Sparse)?;
                let numbers = count.checked_mul(2).filter(|numbers| *numbers <= MAX_MAP);
                *self.expected_lines.insert(1 + numbers.ok_or(TarError::Sparse)?)
            }
        };
        if self.lines < expected_lines {
            return Ok(None);
        }
        let numbers = self.text.split(|b| *b == b'\n').take(expected_lines).skip(1).map(decimal);
        from_numbers(&numbers.collect::<Result<Vec<u64>, _>>()?).map(Some)
    }
}

/// Checks that the segments are sorted, do not overlap, fit in `size` bytes and add up to `stored`
/// bytes.
pub(super) fn check(segments: &[Segment], size: u64, stored: u64) -> Result<(), TarError> {
    let mut end = 0;
    let mut total = 0u64;
    for segment in segments {
        if segment.offset < end {
            return Err(TarError::Sparse);
        }
        end = segment.offset.checked_add(segment.length).ok_or(TarError::Sparse)?;
        total += segment.length;
    }
    if end > size || total != stored { Err(TarError::Sparse) } else { Ok(()) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_map_once_complete() {
        let read = |blocks: &[&[u8]]| {
            let mut map = MapParser::default();
            blocks.iter().map(|block| map.add(block)).last().unwrap()
        };
        assert_eq!(read(&[b""]).unwrap(), None);
        assert_eq!(read(&[b"2\n0\n5", b"12\n"]).unwrap(), None);
        let map = read(&[b"2\n0\n51", b"2\n4096\n", b"8\n\0\0"]).unwrap().unwrap();
        assert_eq!(map, [(0, 512), (4096, 8)].map(|(offset, length)| Segment { offset, length }));
        assert_eq!(read(&[b"0\n\0"]).unwrap(), Some(vec![]));
        assert!(read(&[b"x\n"]).is_err());
        assert!(read(&[b"99999999999999999999\n"]).is_err());
        assert!(read(&[&[b'1'; MAX_MAP], b"1"]).is_err());
    }

    #[test]
    fn rejects_overlapping_or_inconsistent_segments() {
        let at = |offset, length| Segment { offset, length };
        check(&[at(0, 4), at(8, 4)], 12, 8).unwrap();
        for (segments, size, stored) in [
            (vec![at(0, 4), at(2, 4)], 12, 8),
            (vec![at(0, 4)], 3, 4),
            (vec![at(0, 4)], 4, 5),
            (vec![at(u64::MAX, 2)], u64::MAX, 2),
        ] {
            assert!(check(&segments, size, stored).is_err());
        }
    }
}
