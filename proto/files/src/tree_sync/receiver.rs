//! The receiving side: applies the stream to the copy and writes the index for the next pass.

use std::io::{self, BufRead, Write};
use std::path::Path;

use super::at;
use super::wire::{Decoder, Encoder, Tag};
use super::writeback::with_writeback;
use super::writer::{TreeWriter, set_attributes};
use crate::SafeDir;
use crate::free_space::FreeSpaceGuard;

/// Applies the output of [`super::send`] to `root`, which only the caller may be able to access,
/// and syncs it to disk. After an error, the copy matches no index and must be discarded.
///
/// # Errors
///
/// Fails if the stream is malformed or truncated, or a file cannot be written.
pub fn receive(root: &SafeDir, input: &mut dyn BufRead, index: &mut dyn Write) -> io::Result<()> {
    let (mut input, mut index) = (Decoder(input), Encoder(index));
    with_writeback(root, || {
        let mut tree = TreeWriter::new(root)?;
        loop {
            let (tag, path) = input.record()?;
            let stamp = apply(&mut tree, tag, &path, &mut input).map_err(at(&path))?;
            match tag {
                Tag::DirEnd if path.as_os_str().is_empty() => return index.0.flush(),
                Tag::DirEnd | Tag::Removed => {}
                _ => {
                    index.path(&path)?;
                    index.bytes(&stamp)?;
                }
            }
        }
    })
}

/// Applies one record and returns its stamp.
fn apply(
    tree: &mut TreeWriter<'_>,
    tag: Tag,
    path: &Path,
    input: &mut Decoder<'_>,
) -> io::Result<Vec<u8>> {
    tree.charge(FreeSpaceGuard::ENTRY_COST)?;
    match tag {
        Tag::Dir => tree.dir(path)?,
        Tag::DirEnd => tree.end_dir(path, &input.attributes()?)?,
        Tag::File => return file(tree, path, input).and_then(|()| input.stamp()),
        Tag::Unchanged => return input.stamp(),
        Tag::Symlink => tree.symlink(path, &input.attributes()?, &input.path()?)?,
        Tag::Special => tree.special(path, &input.attributes()?, input.number()?)?,
        Tag::HardLink => tree.hard_link(path, &input.path()?)?,
        Tag::Removed => tree.remove(path)?,
    }
    Ok(Vec::new())
}

fn file(tree: &mut TreeWriter<'_>, path: &Path, input: &mut Decoder<'_>) -> io::Result<()> {
    let (attributes, size) = (input.attributes()?, input.number()?);
    let file = tree.file(path)?;
    let mut offset = 0;
    // Each data range is its length, its offset and its bytes. A length of zero ends the file.
    while let mut left @ 1.. = input.number()? {
        offset = input.number()?;
        while left > 0 {
            let data = input.0.fill_buf()?;
            let length = left.min(data.len() as u64);
            if length == 0 {
                return Err(io::ErrorKind::UnexpectedEof.into());
            }
            tree.write(&file, &data[..length as usize], offset)?;
            input.0.consume(length as usize);
            offset = offset.saturating_add(length);
            left -= length;
        }
    }
    if offset != size {
        file.set_len(size)?;
    }
    set_attributes(&file, &attributes)
}
