//! A file that is allocated in advance, so that the index can be replaced on a full disk.
//!
//! The new index overwrites the spare file, and the two files exchange their names. No block is
//! freed in between, so a container that keeps writing cannot take the space.

use std::fs::{self, File};
use std::io;
use std::os::unix::fs::{FileExt, OpenOptionsExt};
use std::path::{Path, PathBuf};

use rustix::fs::{CWD, FallocateFlags, RenameFlags, fallocate, renameat_with};
use shoal_files::fsync::sync_entry;

/// Bytes by which the spare file exceeds the index, for additions that are not durable yet.
const SLACK_BYTES: u64 = 16 << 10;

fn spare_path(index: &Path) -> PathBuf {
    index.with_extension("spare")
}

fn open(spare: &Path) -> io::Result<File> {
    File::options().write(true).create(true).truncate(false).mode(0o600).open(spare)
}

/// Grows the spare file of `index` to fit its content, if the disk allows.
pub(super) fn reserve(index: &Path) {
    let size = |path: &Path| fs::metadata(path).map_or(0, |file| file.len());
    let spare = spare_path(index);
    let needed = size(index) + SLACK_BYTES;
    if size(&spare) < needed
        && let Ok(file) = open(&spare)
    {
        // Without the space, images cannot be removed while the disk is full.
        let _ = fallocate(&file, FallocateFlags::empty(), 0, needed + SLACK_BYTES);
    }
}

/// Atomically and durably replaces `index` with the document `json`, without allocating.
pub(super) fn replace(index: &Path, mut json: Vec<u8>) -> io::Result<()> {
    let spare = spare_path(index);
    let file = open(&spare)?;
    // Truncating would free blocks, and JSON may end with whitespace.
    let size = usize::try_from(file.metadata()?.len()).map_err(io::Error::other)?;
    json.resize(json.len().max(size), b' ');
    file.write_all_at(&json, 0)?;
    file.sync_all()?;

    match renameat_with(CWD, &spare, CWD, index, RenameFlags::EXCHANGE) {
        Ok(()) => {}
        // There may be no index yet, and not every filesystem can exchange names.
        Err(_) => fs::rename(&spare, index)?,
    }
    sync_entry(index)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn repeated_replacements_keep_valid_json_and_all_blocks() {
        let dir = tempfile::tempdir().unwrap();
        let index = dir.path().join("index.json");
        fs::write(&index, "[1,2,3]").unwrap();
        reserve(&index);
        let sizes = || [&index, &spare_path(&index)].map(|path| path.metadata().unwrap().len());
        let total: u64 = sizes().iter().sum();

        for content in [vec![1, 2], vec![1], vec![]] {
            replace(&index, serde_json::to_vec(&content).unwrap()).unwrap();
            let read: Vec<u8> = serde_json::from_slice(&fs::read(&index).unwrap()).unwrap();
            assert_eq!((read, sizes().iter().sum()), (content, total));
        }
    }
}
