//! Distinguishes a torn final write from log corruption before `raft-engine` opens the log.
//!
//! `raft-engine` discards everything from the first unreadable record of its last file. That is
//! correct after a crash: each record is synced before the next is written, so only the last can be
//! torn. If intact records follow, however, they were acknowledged and would be lost silently. The
//! other recovery modes either reject a torn tail or discard even more.
//!
//! A format 2 file consists of a header followed by records. Each record has a big-endian length
//! (56 bits), compression type (8 bits) and footer offset (64 bits); optional entries with their
//! CRC-32; and a footer whose CRC-32 is XORed with the number in the file name.

use std::fs;
use std::path::{Path, PathBuf};

use super::RaftError;

const MAGIC: &[u8] = b"RAFT-LOG-FILE-HEADER-9986AB3E47F320B394C8E84916EB0ED5";
/// The magic is followed by version and alignment, eight bytes each.
const HEADER: usize = MAGIC.len() + 16;
const RECORD_HEADER: usize = 16;
const LZ4: u64 = 1;

/// Verifies all records of the log.
///
/// # Errors
///
/// Returns an error if a file is unreadable or corrupt anywhere but at the end of the log.
pub(super) fn log(dir: &Path) -> Result<(), RaftError> {
    let files = list(dir).map_err(|source| RaftError::Io { path: dir.to_owned(), source })?;
    let last = files.last().map(|(number, _)| *number);
    for (number, path) in files {
        let bytes =
            fs::read(&path).map_err(|source| RaftError::Io { path: path.clone(), source })?;
        // Checksums use only the low 32 bits of the file number.
        let signature = number as u32;
        let Some(at) = first_damage(&bytes, signature) else { continue };
        if last != Some(number) || holds_record(&bytes[at..], signature) {
            let what = format!("the log is damaged at byte {at} and intact records follow");
            return Err(RaftError::Corrupt { path, what });
        }
        if bytes[at..].iter().any(|byte| *byte != 0) {
            let path = path.display();
            tracing::warn!(%path, at, "discarding a torn write at the end of the log");
        }
    }
    Ok(())
}

/// Lists the log files in numeric order. Empty if the directory does not exist.
fn list(dir: &Path) -> std::io::Result<Vec<(u64, PathBuf)>> {
    let mut files = Vec::new();
    if !dir.exists() {
        return Ok(files);
    }
    for file in fs::read_dir(dir)? {
        let path = file?.path();
        let name = path.file_name().and_then(|name| name.to_str()).unwrap_or_default();
        if let Some(number) = name.strip_suffix(".raftlog").and_then(|name| name.parse().ok()) {
            files.push((number, path));
        }
    }
    files.sort();
    Ok(files)
}

/// Returns the offset of the first byte that is not part of an intact record, if any.
fn first_damage(bytes: &[u8], signature: u32) -> Option<usize> {
    let header = [MAGIC, &2u64.to_be_bytes()[..], &0u64.to_be_bytes()[..]].concat();
    if !bytes.starts_with(&header) {
        return Some(0);
    }
    let mut at = HEADER;
    while at < bytes.len() {
        match record_length(&bytes[at..], signature) {
            Some(length) => at += length,
            None => return Some(at),
        }
    }
    None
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
