//! Blocks and inodes that each copy sets aside, so that it can become a volume on a full disk.

use std::fs::{self, File};
use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};

use rustix::fs::{FallocateFlags, fallocate};
use shoal_files::free_space::spare_bytes;

use crate::volume::VolumeError;

/// The reserve is released in parts, because other writers take whatever is left over.
const PARTS: usize = 16;
const PART_BYTES: u64 = 128 << 10;

fn parts(dir: &Path) -> impl Iterator<Item = PathBuf> {
    (0..PARTS).map(|number| dir.join(format!("reserve.{number}")))
}

/// Completes the reserve of the device in `dir`, unless disk space is short.
pub(super) fn fill(dir: &Path) -> io::Result<()> {
    for part in parts(dir).filter(|part| !part.exists()) {
        if spare_bytes(dir)? < PART_BYTES {
            break;
        }
        fallocate(File::create(part)?, FallocateFlags::empty(), 0, PART_BYTES)?;
    }
    Ok(())
}

/// Runs `write`, and releases more of the reserve in `dir` each time that it finds the disk full.
pub(super) fn spend(
    dir: &Path,
    mut write: impl FnMut() -> Result<(), VolumeError>,
) -> Result<(), VolumeError> {
    loop {
        let result = write();
        let Err(VolumeError::Files { source, .. }) = &result else { return result };
        let is_full = matches!(source.kind(), ErrorKind::StorageFull | ErrorKind::QuotaExceeded);
        if !is_full || !parts(dir).any(|part| fs::remove_file(part).is_ok()) {
            return result;
        }
        // Freed blocks become available when the journal commits. The retry reports any error.
        let _ = File::open(dir).and_then(|dir| dir.sync_all());
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn releases_only_what_a_full_disk_requires() {
        let dir = tempfile::tempdir_in("/dev/shm").unwrap();
        let left = || fs::read_dir(&dir).unwrap().count();
        let fail =
            |kind: ErrorKind| Err(VolumeError::Files { path: PathBuf::new(), source: kind.into() });
        fill(dir.path()).unwrap();
        spend(dir.path(), || fail(ErrorKind::NotFound)).unwrap_err();
        spend(dir.path(), || if left() > 10 { fail(ErrorKind::StorageFull) } else { Ok(()) })
            .unwrap();
        assert_eq!(left(), 10);
        spend(dir.path(), || fail(ErrorKind::StorageFull)).unwrap_err();
    }
}
