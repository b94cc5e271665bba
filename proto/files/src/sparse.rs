//! Detects holes in sparse files so that reads can skip them (lseek(2), "Seeking file data and
//! holes").

use std::fs::File;
use std::io::{self, Read};
use std::ops::Range;
use std::os::unix::fs::FileExt;

use rustix::fs::{SeekFrom, Stat};
use rustix::io::Errno;

/// Returns whether the file occupies less disk space than its size.
#[must_use]
pub fn has_holes(stat: &Stat) -> bool {
    let size = u64::try_from(stat.st_size).unwrap_or(0);
    u64::try_from(stat.st_blocks).unwrap_or(0).saturating_mul(512) < size
}

/// Returns the next data range at or after `from`, or `size..size` if only a hole remains. If the
/// filesystem cannot report holes, returns the rest of the file. Moves the file offset.
#[must_use]
pub fn next_data(file: &File, from: u64, size: u64) -> Range<u64> {
    let begin = match rustix::fs::seek(file, SeekFrom::Data(from)) {
        Ok(begin) => begin.clamp(from, size.max(from)),
        Err(Errno::NXIO) => return size..size,
        Err(_) => return from..size,
    };
    let end = rustix::fs::seek(file, SeekFrom::Hole(begin));
    // Keep the range valid even if the file changed concurrently.
    begin..end.map_or(size, |end| end.min(size)).max(begin)
}

/// A file reader that synthesizes zeros for holes, because reading them would fill the page cache.
pub(crate) struct SparseReader<'a> {
    file: &'a File,
    size: u64,
    at: u64,
    /// The current or next data range.
    data: Range<u64>,
}

impl<'a> SparseReader<'a> {
    pub(crate) fn new(file: &'a File, stat: &Stat) -> Self {
        let size = u64::try_from(stat.st_size).unwrap_or(0);
        let data = if has_holes(stat) { 0..0 } else { 0..size };
        Self { file, size, at: 0, data }
    }
}

impl Read for SparseReader<'_> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        if self.at >= self.data.end && self.at < self.size {
            self.data = next_data(self.file, self.at, self.size);
        }
        let is_hole = self.at < self.data.start;
        let end = if is_hole { self.data.start } else { self.data.end };
        let left = usize::try_from(end.saturating_sub(self.at)).unwrap_or(usize::MAX);
        let length = buffer.len().min(left);
        let buffer = &mut buffer[..length];
        let length = match is_hole {
            true => {
                buffer.fill(0);
                length
            }
            false => self.file.read_at(buffer, self.at)?,
        };
        self.at += length as u64;
        Ok(length)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reads_sparse_file_with_zeroed_holes() {
        let mut file = tempfile::tempfile().unwrap();
        for (at, text) in [(70_000, "one"), (300_000, "two")] {
            file.write_all_at(text.as_bytes(), at).unwrap();
        }
        for size in [300_003, 500_000] {
            file.set_len(size).unwrap();
            let stat = rustix::fs::fstat(&file).unwrap();
            let (mut dense, mut plain) = (Vec::new(), Vec::new());
            SparseReader::new(&file, &stat).read_to_end(&mut dense).unwrap();
            io::Seek::rewind(&mut file).unwrap();
            file.read_to_end(&mut plain).unwrap();
            assert_eq!((dense == plain, dense.len() as u64), (true, size));
            // Not every filesystem supports holes.
            if has_holes(&stat) {
                assert!(next_data(&file, 0, size).start > 0);
                assert_eq!(next_data(&file, 400_000, size), size..size);
            }
        }
    }
}
