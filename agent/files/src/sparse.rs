//! Holes of files: zeros that are nowhere on the disk, and need not be read either (lseek(2), "Seeking file data and
//! holes").

use std::fs::File;
use std::io::{self, Read};
use std::ops::Range;
use std::os::unix::fs::FileExt;

use rustix::fs::{SeekFrom, Stat};
use rustix::io::Errno;

/// Whether a file has less on the disk than in itself.
#[must_use]
pub fn has_holes(found: &Stat) -> bool {
    let size = u64::try_from(found.st_size).unwrap_or(0);
    u64::try_from(found.st_blocks).unwrap_or(0).saturating_mul(512) < size
}

/// The next part of a file that may hold something, from a place on; empty at the end if zeros alone follow. Where the
/// file system knows of no holes, that is the rest. The file's own position is somewhere else afterwards.
#[must_use]
pub fn next_data(file: &File, from: u64, size: u64) -> Range<u64> {
    let begin = match rustix::fs::seek(file, SeekFrom::Data(from)) {
        Ok(begin) => begin.clamp(from, size.max(from)),
        Err(Errno::NXIO) => return size..size,
        Err(_) => return from..size,
    };
    let end = rustix::fs::seek(file, SeekFrom::Hole(begin));
    // Not behind where it begins, whatever the file has become meanwhile.
    begin..end.map_or(size, |end| end.min(size)).max(begin)
}

/// All bytes of a file, from the beginning. Its holes are not read: that would fill the kernel's cache with zeros.
pub(crate) struct Dense<'a> {
    file: &'a File,
    size: u64,
    at: u64,
    /// What is known to hold something.
    data: Range<u64>,
}

impl<'a> Dense<'a> {
    pub(crate) fn new(file: &'a File, found: &Stat) -> Self {
        let size = u64::try_from(found.st_size).unwrap_or(0);
        let data = if has_holes(found) { 0..0 } else { 0..size };
        Self { file, size, at: 0, data }
    }
}

impl Read for Dense<'_> {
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
    fn a_file_of_holes_reads_as_it_is() {
        let mut file = tempfile::tempfile().unwrap();
        for (at, text) in [(70_000, "one"), (300_000, "two")] {
            file.write_all_at(text.as_bytes(), at).unwrap();
        }
        for size in [300_003, 500_000] {
            file.set_len(size).unwrap();
            let found = rustix::fs::fstat(&file).unwrap();
            let (mut dense, mut plain) = (Vec::new(), Vec::new());
            Dense::new(&file, &found).read_to_end(&mut dense).unwrap();
            io::Seek::rewind(&mut file).unwrap();
            file.read_to_end(&mut plain).unwrap();
            assert_eq!((dense == plain, dense.len() as u64), (true, size));
            // Not every file system has holes.
            if has_holes(&found) {
                assert!(next_data(&file, 0, size).start > 0);
                assert_eq!(next_data(&file, 400_000, size), size..size);
            }
        }
    }
}
