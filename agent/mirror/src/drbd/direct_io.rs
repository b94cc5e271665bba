//! Reads the files of an attached copy past the page cache, as its loop devices do.

use std::fs::File;
use std::io::{self, ErrorKind};
use std::os::unix::fs::FileExt as _;
use std::path::Path;

use rustix::fs::{Mode, OFlags};
use shoal_proto::volume::mirror::BLOCK_BYTES;

const ALIGNMENT: usize = BLOCK_BYTES as usize;

/// Reads `count` blocks of 4 KiB, starting with the block `first`.
pub(super) fn read_blocks(path: &Path, first: u64, count: usize) -> io::Result<Vec<u8>> {
    let offset = first.checked_mul(BLOCK_BYTES).ok_or(ErrorKind::InvalidInput)?;
    let mut buffer = vec![0; (count + 1) * ALIGNMENT];
    let start = buffer.as_ptr().addr().wrapping_neg() % ALIGNMENT;
    let aligned = &mut buffer[start..][..count * ALIGNMENT];

    open(path)?.read_exact_at(aligned, offset)?;
    Ok(aligned.to_vec())
}

/// Returns the `N` bytes at `offset` of a block, which must contain them.
pub(super) fn field<const N: usize>(block: &[u8], offset: usize) -> [u8; N] {
    std::array::from_fn(|index| block[offset + index])
}

fn open(path: &Path) -> io::Result<File> {
    let flags = OFlags::RDONLY | OFlags::CLOEXEC | OFlags::DIRECT;
    match rustix::fs::open(path, flags, Mode::empty()) {
        // On a filesystem without direct I/O, the loop devices use the page cache too.
        Err(rustix::io::Errno::INVAL) => File::open(path),
        opened => Ok(opened?.into()),
    }
}
