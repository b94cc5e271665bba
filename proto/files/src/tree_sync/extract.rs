//! Fills a private directory from a tar archive.

use std::io::{self, BufRead, BufReader, BufWriter, Seek, Write};
use std::path::{Component, Path, PathBuf};

use rustix::fs::{FileType, makedev};

use super::wire::{Attributes, Decoder, Encoder};
use super::writeback::with_writeback;
use super::writer::{TreeWriter, set_attributes};
use super::{at, invalid};
use crate::SafeDir;
use crate::archive::{Archive, Entry, Kind, Segment};
use crate::free_space::FreeSpaceGuard;

/// A piece of a file that is all zeros and at most this long is left as a hole.
static ZEROS: [u8; 64 << 10] = [0; 64 << 10];

/// Extracts an untrusted archive into `root`, which only the caller may be able to access, and
/// syncs it to disk. Runs of zeros become holes.
///
/// # Errors
///
/// Fails if the archive is malformed or truncated, a path contains `..` or passes through a
/// symlink, or a file cannot be written.
pub fn extract(root: &SafeDir, input: &mut dyn BufRead) -> io::Result<()> {
    with_writeback(root, || {
        let mut tree = TreeWriter::new(root)?;
        let mut archive = Archive::new(input);
        // Entries come in any order, so the attributes of directories wait in a file.
        let mut deferred = BufWriter::new(root.create_tmpfile()?);
        while let Some(entry) = archive.next()? {
            extract_entry(&mut tree, &mut archive, &entry, Encoder(&mut deferred))
                .map_err(at(entry.name()))?;
        }

        // An archive ends with two zero blocks, of which the reader consumes one.
        if io::copy(archive.into_source(), &mut io::sink())? == 0 {
            return Err(invalid("the tar archive is empty or truncated"));
        }

        deferred.flush()?;
        deferred.rewind()?;
        let mut deferred = BufReader::new(deferred.get_ref());
        let mut dirs = Decoder(&mut deferred);
        while !dirs.is_at_end()? {
            let path = dirs.path()?;
            tree.end_dir(&path, &dirs.attributes()?).map_err(at(&path))?;
        }
        Ok(())
    })
}

fn extract_entry(
    tree: &mut TreeWriter<'_>,
    archive: &mut Archive<&mut dyn BufRead>,
    entry: &Entry,
    mut deferred: Encoder<'_>,
) -> io::Result<()> {
    let path = relative(entry.name());
    let attributes = |kind: FileType| Attributes {
        mode: kind.as_raw_mode() | entry.mode,
        uid: entry.uid,
        gid: entry.gid,
        mtime: entry.times().last_modification,
        xattrs: entry.xattrs.clone(),
    };

    tree.charge(FreeSpaceGuard::ENTRY_COST)?;
    create_missing_parents(tree, &path)?;

    let device = makedev(entry.device.0, entry.device.1);
    match entry.kind {
        Kind::Directory => {
            if !path.as_os_str().is_empty() {
                tree.dir(&path)?;
            }
            deferred.path(&path)?;
            deferred.attributes(&attributes(FileType::Directory))
        }
        Kind::File => {
            let file = tree.file(&path)?;
            file.set_len(entry.size)?;
            read_pieces(archive, entry, |piece, offset| match ZEROS.starts_with(piece) {
                true => Ok(()),
                false => tree.write(&file, piece, offset),
            })?;
            set_attributes(&file, &attributes(FileType::RegularFile))
        }
        Kind::Symlink => tree.symlink(&path, &attributes(FileType::Symlink), entry.target()),
        Kind::HardLink => tree.hard_link(&path, &relative(entry.target())),
        Kind::CharDevice => tree.special(&path, &attributes(FileType::CharacterDevice), device),
        Kind::BlockDevice => tree.special(&path, &attributes(FileType::BlockDevice), device),
        Kind::Fifo => tree.special(&path, &attributes(FileType::Fifo), device),
    }
}

/// Creates the ancestors of `path` that the archive has not listed.
fn create_missing_parents(tree: &mut TreeWriter<'_>, path: &Path) -> io::Result<()> {
    if tree.locate(path).is_err_and(|error| error.kind() == io::ErrorKind::NotFound) {
        let mut parent = PathBuf::new();
        for name in path.parent().into_iter().flatten() {
            parent.push(name);
            tree.charge(FreeSpaceGuard::ENTRY_COST)?;
            tree.dir(&parent)?;
        }
    }
    Ok(())
}

/// Passes the entry's stored data to `sink` in pieces, each with its offset in the file.
fn read_pieces(
    archive: &mut Archive<&mut dyn BufRead>,
    entry: &Entry,
    mut sink: impl FnMut(&[u8], u64) -> io::Result<()>,
) -> io::Result<()> {
    let whole = [Segment { offset: 0, length: entry.size }];
    let segments = entry.sparse.as_deref().unwrap_or(&whole);
    let mut rest: u64 = segments.iter().map(|segment| segment.length).sum();
    for segment in segments {
        let mut offset = segment.offset;
        rest -= segment.length;
        archive.data_until(rest, |data| -> io::Result<()> {
            for piece in data.chunks(ZEROS.len()) {
                sink(piece, offset)?;
                offset += piece.len() as u64;
            }
            Ok(())
        })?;
    }
    Ok(())
}

/// Removes a leading `/` or `./`, as tar(1) does.
fn relative(path: &Path) -> PathBuf {
    path.components()
        .filter(|part| !matches!(part, Component::RootDir | Component::CurDir))
        .collect()
}
