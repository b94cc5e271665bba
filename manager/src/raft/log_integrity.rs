//! Distinguishes a torn final write from log corruption before `raft-engine` opens the log.
//!
//! `raft-engine` discards everything from the first unreadable record of its last file. That is
//! correct after a crash: each record is synced before the next is written, so only the last can be
//! torn. If intact records follow, however, they were acknowledged and would be lost silently. The
//! other recovery modes either reject a torn tail or discard even more.
//!
//! A file consists of a header followed by records, and possibly zeros. Each record has a big-endian
//! length (56 bits), compression type (8 bits) and footer offset (64 bits); optional entries with
//! their CRC-32; and a footer with its CRC-32. In format 2, that checksum is XORed with the number in
//! the file name. `raft-engine` continues a last file without a header in format 1, so stored logs
//! have both formats.

use std::collections::BTreeMap;
use std::fs;
use std::io;
use std::path::{Path, PathBuf};

use super::RaftError;
use super::reserve::Reserve;

/// Extension of the files to which entries are appended.
pub(super) const EXTENSION: &str = "raftlog";
/// Extension of the files into which `raft-engine` moves the live entries of old files.
const REWRITE_EXTENSION: &str = "rewrite";
const MAGIC: &[u8] = b"RAFT-LOG-FILE-HEADER-9986AB3E47F320B394C8E84916EB0ED5";
/// In format 2, the magic is followed by version and alignment, eight bytes each.
pub(super) const HEADER_BYTES: usize = MAGIC.len() + 16;
const RECORD_HEADER: usize = 16;
const LZ4: u64 = 1;

/// Removes the files that a failed rotation has left, and verifies all records of the log. Returns
/// where the records of each file end, unless a torn write follows them.
///
/// # Errors
///
/// Returns an error if a file is unreadable or corrupt anywhere but at the end of the log.
pub(super) fn prepare(dir: &Path, reserve: &Reserve) -> Result<BTreeMap<PathBuf, u64>, RaftError> {
    let io_error = |source| RaftError::Io { path: dir.to_owned(), source };
    for extension in [EXTENSION, REWRITE_EXTENSION] {
        remove_unwritten_files(dir, extension, reserve).map_err(io_error)?;
    }

    let files = list(dir, EXTENSION).map_err(io_error)?;
    let last = files.last().map(|(number, _)| *number);
    let mut lengths = BTreeMap::new();
    for (number, path) in files {
        if let Some(length) = verify(&path, number, last == Some(number))? {
            lengths.insert(path, length as u64);
        }
    }
    Ok(lengths)
}

/// Returns whether `dir` has any file of a log.
pub(super) fn has_files(dir: &Path) -> bool {
    list(dir, EXTENSION).is_ok_and(|files| !files.is_empty())
}

/// Removes the files at the end of the log that hold at most a header. The log then continues in the
/// file before them, as it did after the rotation failed.
fn remove_unwritten_files(dir: &Path, extension: &str, reserve: &Reserve) -> io::Result<()> {
    let mut files = list(dir, extension)?;
    while let Some((number, path)) = files.pop() {
        let bytes = fs::read(&path)?;
        let records_start = match parse_header(&bytes, number) {
            // Creating the only file again would need free space.
            Some(_) if files.is_empty() => break,
            Some((length, _)) => length,
            None => HEADER_BYTES.min(bytes.len()),
        };
        if !is_zero(&bytes[records_start..]) {
            break;
        }
        reserve.remove(&path)?;
    }
    Ok(())
}

/// Returns where the records of a file end, or `None` if it ends in a torn write.
fn verify(path: &Path, number: u64, is_last: bool) -> Result<Option<usize>, RaftError> {
    let bytes = fs::read(path).map_err(|source| RaftError::Io { path: path.to_owned(), source })?;
    let damaged = |at: usize| RaftError::Corrupt {
        path: path.to_owned(),
        what: format!("the log is damaged at byte {at} and intact records follow"),
    };

    let (mut at, signature) = parse_header(&bytes, number).ok_or_else(|| damaged(0))?;
    while let Some(length) = record_length(&bytes[at..], signature) {
        at += length;
    }

    if is_zero(&bytes[at..]) {
        return Ok(Some(at));
    }
    if !is_last || holds_record(&bytes[at..], signature) {
        return Err(damaged(at));
    }
    tracing::warn!(path = %path.display(), at, "discarding a torn write at the end of the log");
    Ok(None)
}

/// Returns the length of the header at the start of `bytes`, and the signature of the file's records.
fn parse_header(bytes: &[u8], number: u64) -> Option<(usize, u32)> {
    let (version, rest) = bytes.strip_prefix(MAGIC)?.split_first_chunk::<8>()?;
    match u64::from_be_bytes(*version) {
        1 => Some((MAGIC.len() + version.len(), 0)),
        // Checksums use only the low 32 bits of the file number.
        2 if rest.starts_with(&[0; 8]) => Some((HEADER_BYTES, number as u32)),
        _ => None,
    }
}

fn is_zero(bytes: &[u8]) -> bool {
    const ZEROS: [u8; 4096] = [0; 4096];
    bytes.chunks(ZEROS.len()).all(|chunk| chunk == &ZEROS[..chunk.len()])
}

/// Lists the files with `extension` in numeric order. Empty if the directory does not exist.
fn list(dir: &Path, extension: &str) -> io::Result<Vec<(u64, PathBuf)>> {
    let mut files = Vec::new();
    if !dir.exists() {
        return Ok(files);
    }
    for file in fs::read_dir(dir)? {
        let path = file?.path();
        let number = path.file_stem().and_then(|stem| stem.to_str()?.parse().ok());
        if let Some(number) = number.filter(|_| path.extension() == Some(extension.as_ref())) {
            files.push((number, path));
        }
    }
    files.sort();
    Ok(files)
}

fn holds_record(bytes: &[u8], signature: u32) -> bool {
    (0..bytes.len()).any(|at| record_length(&bytes[at..], signature).is_some())
}

/// Returns the length of the intact record at the start of `bytes`, if there is one.
fn record_length(bytes: &[u8], signature: u32) -> Option<usize> {
    let (head, rest) = bytes.split_first_chunk::<8>()?;
    let head = u64::from_be_bytes(*head);
    let footer = u64::from_be_bytes(*rest.first_chunk::<8>()?);
    let length = usize::try_from(head >> 8).ok()?;
    let footer = usize::try_from(footer).ok()?;
    if head & 0xff > LZ4 || footer < RECORD_HEADER || footer > length {
        return None;
    }
    let record = bytes.get(..length)?;
    let entries = &record[RECORD_HEADER..footer];
    let sound =
        is_sound(&record[footer..], signature) && (entries.is_empty() || is_sound(entries, 0));
    sound.then_some(length)
}

/// Returns whether a block matches its trailing checksum.
fn is_sound(block: &[u8], signature: u32) -> bool {
    block.split_last_chunk::<4>().is_some_and(|(body, sum)| {
        !body.is_empty() && crc32fast::hash(body) == u32::from_le_bytes(*sum) ^ signature
    })
}
