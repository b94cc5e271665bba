//! Updates the copy of a file in place. Comparing a large database file takes a fraction of the
//! time to write it again.

use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt;

use super::local::Check;
use super::writer::TreeWriter;
use crate::next_data;

/// Bytes compared at a time. Both buffers fit in a CPU cache.
const BLOCK_BYTES: usize = 64 << 10;

/// The buffers for a block of the source and of the copy.
pub(super) struct Patcher([Vec<u8>; 2]);

impl Patcher {
    pub(super) fn new() -> Self {
        Self([vec![0; BLOCK_BYTES], vec![0; BLOCK_BYTES]])
    }

    /// Writes the blocks of `source` that differ in `copy`. An equal copy is not modified.
    pub(super) fn patch(
        &mut self,
        tree: &mut TreeWriter<'_>,
        source: &File,
        copy: &File,
        check: Check<'_>,
    ) -> io::Result<()> {
        // Seeking waits for a write(2) that has already set the ctime, but not yet the size.
        let _ = next_data(source, 0, 0);
        let (size, old_size) = (source.metadata()?.len(), copy.metadata()?.len());
        if size != old_size {
            copy.set_len(size)?;
        }
        let [new, old] = &mut self.0;
        let (mut offset, mut in_source, mut in_copy) = (0, 0..0, 0..0);
        loop {
            check()?;
            // Skip only the holes that both files have.
            for (file, data) in [(source, &mut in_source), (copy, &mut in_copy)] {
                if data.end <= offset {
                    *data = next_data(file, offset, size);
                }
            }
            offset = offset.max(in_source.start.min(in_copy.start));
            let wanted = size.saturating_sub(offset).min(BLOCK_BYTES as u64) as usize;
            let length = source.read_at(&mut new[..wanted], offset)?;
            if length == 0 {
                return Ok(());
            }
            let is_equal = offset < old_size && {
                copy.read_exact_at(&mut old[..length], offset)?;
                old[..length] == new[..length]
            };
            if !is_equal {
                tree.write(copy, &new[..length], offset)?;
            }
            offset += length as u64;
        }
    }
}
