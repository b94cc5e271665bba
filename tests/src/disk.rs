//! A file-backed disk for simulating power failures.

use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::process::Command;

use crate::{MountGuard, until};

/// Disk size in bytes. XFS requires at least 300 MB.
const SIZE: u64 = 320 << 20;

/// A loop-mounted disk, unmounted on drop.
#[derive(Debug)]
pub struct Disk {
    backing_file: PathBuf,
    file_system: String,
    mounted: MountGuard,
}

impl Disk {
    /// Formats an empty disk and mounts it at `at`, which must not exist yet.
    #[must_use]
    pub fn new(file_system: &str, at: &Path) -> Self {
        Self::with_size(file_system, at, SIZE)
    }

    /// Works like [`Self::new`], for a disk of `bytes`. Its file is sparse.
    #[must_use]
    pub fn with_size(file_system: &str, at: &Path, bytes: u64) -> Self {
        let backing_file = at.with_extension("blocks");
        File::create(&backing_file).unwrap().set_len(bytes).unwrap();
        let mkfs = Command::new(format!("mkfs.{file_system}")).arg(&backing_file).output().unwrap();
        assert!(mkfs.status.success(), "{mkfs:?}");
        fs::create_dir(at).unwrap();
        let disk = Self::mount(backing_file, file_system.to_owned(), at);
        // Only ext4 creates this directory.
        let _ = fs::remove_dir(at.join("lost+found"));
        disk
    }

    fn mount(backing_file: PathBuf, file_system: String, at: &Path) -> Self {
        // The original of a copied disk may still be mounted in another mount namespace, with the
        // same UUID.
        let options = if file_system == "xfs" { "loop,nouuid" } else { "loop" };
        let mount =
            || Command::new("mount").args(["-o", options]).args([&backing_file, at]).output();
        until("the disk is mounted", || mount().unwrap(), |output| output.status.success());
        Self { backing_file, file_system, mounted: MountGuard(at.to_owned()) }
    }

    /// Returns the path of the block device.
    #[must_use]
    pub fn device(&self) -> String {
        let found = Command::new("findmnt").arg("-noSOURCE").arg(&self.mounted.0).output().unwrap();
        String::from_utf8(found.stdout).unwrap().trim().to_owned()
    }

    /// Snapshots the disk's blocks, calls `stop_writers` and remounts from the snapshot. Writes
    /// after the snapshot are lost.
    pub(crate) fn cut_power(self, stop_writers: impl FnOnce()) -> Self {
        let Self { backing_file, file_system, mounted } = self;
        let snapshot = backing_file.with_extension("left");
        let mtime = || fs::metadata(&backing_file).unwrap().modified().unwrap();
        let copy = || {
            let before = mtime();
            let copied =
                Command::new("cp").arg("--sparse=always").args([&backing_file, &snapshot]).status();
            copied.unwrap().success() && mtime() == before
        };
        until("the disk is copied without a concurrent write", copy, |is_consistent| {
            *is_consistent
        });
        stop_writers();
        let at = mounted.0.clone();
        drop(mounted);
        fs::rename(snapshot, &backing_file).unwrap();
        Self::mount(backing_file, file_system, &at)
    }
}
