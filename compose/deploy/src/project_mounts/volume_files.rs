//! Reads the project's version of a path that a volume holds.

use std::collections::BinaryHeap;
use std::io::{self, Read};

use prost::Message;
use sha2::{Digest, Sha256};
use shoal_compose::Stack;
use shoal_proto::v1::{VolumeFile, VolumeFiles};

use super::remote::HashWriter;
use crate::stored_source::hex;
use crate::{MAX_TREE_SIZE, ProjectSource};

const MAX_FILES: usize = 4000;
/// Maximum number of bytes that every deploy hashes for one path.
const MAX_HASHED_BYTES: u64 = 1 << 30;
/// Upper bound in bytes on a file's encoding, without its path and contents.
const FILE_OVERHEAD: usize = 88;
/// Name suffixes of SQLite's journals, which would corrupt any other copy of their database.
const JOURNAL_SUFFIXES: [&str; 3] = ["-wal", "-shm", "-journal"];

/// Lists the files at `path`. If their contents do not fit in a payload, the largest files have
/// only a digest.
pub(super) fn read(
    source: &impl ProjectSource,
    stack: &Stack,
    path: &str,
) -> io::Result<VolumeFiles> {
    let mut files = Vec::new();
    let mut by_size = BinaryHeap::new();
    let mut hashed = 0_u64;
    let mut encoded = 0;

    source.visit_files(stack, path, &mut |name, mode, size, reader| {
        if is_excluded(name) {
            return Ok(());
        }
        hashed = hashed.saturating_add(size);
        if files.len() == MAX_FILES || hashed > MAX_HASHED_BYTES {
            return Err(too_large());
        }

        let mut content = Vec::new();
        (&mut *reader).take(MAX_TREE_SIZE as u64).read_to_end(&mut content)?;
        let mut hasher = HashWriter(Sha256::new_with_prefix(&content));
        io::copy(reader, &mut hasher)?;
        encoded += FILE_OVERHEAD + name.len() + content.len();
        by_size.push((content.len(), files.len()));
        let digest = hex(&hasher.0.finalize());
        files.push(VolumeFile { path: name.to_owned(), digest, mode, content: Some(content) });

        while encoded > MAX_TREE_SIZE {
            let (size, largest) = by_size.pop().ok_or_else(too_large)?;
            files[largest].content = None;
            encoded -= size;
        }
        Ok(())
    })?;

    files.sort_by(|left, right| left.path.cmp(&right.path));
    Ok(VolumeFiles { files })
}

fn is_excluded(name: &str) -> bool {
    name.split('/').any(|part| part == ".git")
        || JOURNAL_SUFFIXES.iter().any(|suffix| name.ends_with(suffix))
}

fn too_large() -> io::Error {
    io::Error::other(format!(
        "it has more than {MAX_FILES} files or {} GiB",
        MAX_HASHED_BYTES >> 30
    ))
}

/// Returns the name of the payload for `files`. It is the same for every checkout and umask.
pub(super) fn digest(files: &VolumeFiles) -> String {
    let mut hasher = Sha256::new_with_prefix("volume files");
    for VolumeFile { path, digest, mode, .. } in &files.files {
        let version = VolumeFile {
            path: path.clone(),
            digest: digest.clone(),
            mode: mode & 0o100,
            content: None,
        };
        hasher.update(version.encode_length_delimited_to_vec());
    }
    hex(&hasher.finalize())
}
