//! Reads DRBD's superblock (`meta_data_on_disk`, big-endian) and bitmap while the disk is attached.

use std::io;
use std::path::Path;

use shoal_proto::volume::mirror::{BLOCK_BYTES, MAX_SUSPECT_BLOCKS};

use super::direct_io::{field, read_blocks};
use super::status::SECTOR_BYTES;

const CURRENT_UUID_OFFSET: usize = 8;
const BITMAP_UUID_OFFSET: usize = 16;
/// Offset of the bitmap's position, which is in sectors.
const BITMAP_POSITION_OFFSET: usize = 76;
/// The bit of a UUID that is set while the copy is DRBD's primary.
const ROLE_BIT: u64 = 1;
const BITS_PER_BLOCK: u64 = 8 * BLOCK_BYTES;
/// Number of the bitmap's blocks that are read at once.
const CHUNK_BLOCKS: usize = 256;

/// Returns the current generation, and the generation since which the bitmap tracks writes.
pub(super) fn generations(path: &Path) -> io::Result<(u64, u64)> {
    let superblock = read_blocks(path, 0, 1)?;
    let uuid = |offset| u64::from_be_bytes(field(&superblock, offset)) & !ROLE_BIT;
    Ok((uuid(CURRENT_UUID_OFFSET), uuid(BITMAP_UUID_OFFSET)))
}

/// Returns the blocks that the saved bitmap of a device of `size_bytes` marks as out of sync. Stops
/// once it has more than [`MAX_SUSPECT_BLOCKS`].
pub(super) fn marked_blocks(path: &Path, size_bytes: u64) -> io::Result<Vec<u64>> {
    let superblock = read_blocks(path, 0, 1)?;
    let sector = u32::from_be_bytes(field(&superblock, BITMAP_POSITION_OFFSET));
    let start = u64::from(sector) * SECTOR_BYTES / BLOCK_BYTES;
    let device_blocks = size_bytes.div_ceil(BLOCK_BYTES);
    let bitmap_blocks = device_blocks.div_ceil(BITS_PER_BLOCK);

    let mut marked = Vec::new();
    for first in (0..bitmap_blocks).step_by(CHUNK_BLOCKS) {
        let count = (bitmap_blocks - first).min(CHUNK_BLOCKS as u64) as usize;
        let chunk = read_blocks(path, start + first, count)?;
        let blocks = set_bits(&chunk).map(|bit| first * BITS_PER_BLOCK + bit);
        marked.extend(blocks.filter(|block| *block < device_blocks).take(MAX_SUSPECT_BLOCKS + 1));
        if marked.len() > MAX_SUSPECT_BLOCKS {
            break;
        }
    }
    Ok(marked)
}

/// Returns the numbers of the bits that are set in a little-endian bitmap.
fn set_bits(bitmap: &[u8]) -> impl Iterator<Item = u64> {
    let bytes = (0_u64..).zip(bitmap).filter(|(_, byte)| **byte != 0);
    bytes.flat_map(|(index, byte)| {
        (0..8).filter(move |bit| (byte >> bit) & 1 == 1).map(move |bit: u64| index * 8 + bit)
    })
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::FileExt as _;

    use super::*;

    #[test]
    fn reads_the_generations_and_the_marked_blocks() {
        let file = tempfile::NamedTempFile::new().unwrap();
        let write = |offset, bytes: &[u8]| file.as_file().write_all_at(bytes, offset).unwrap();
        file.as_file().set_len(2 << 20).unwrap();
        write(8, &0xA1_u64.to_be_bytes());
        write(16, &0xB0_u64.to_be_bytes());
        write(76, &72_u32.to_be_bytes());
        write(72 * 512, &[0x01, 0x80]);
        // The device ends after the first of these two blocks, which are in the second chunk.
        write(72 * 512 + (1 << 20), &[0x03]);

        assert_eq!(generations(file.path()).unwrap(), (0xA0, 0xB0));
        let size_bytes = ((8 << 20) + 1) * BLOCK_BYTES;
        assert_eq!(marked_blocks(file.path(), size_bytes).unwrap(), [0, 15, 8 << 20]);
    }
}
