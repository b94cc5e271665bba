//! A file-backed disk for simulating power failures.

use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::process::Command;

use crate::{Mounted, until};

/// Disk size in bytes. XFS requires at least 300 MB.
const SIZE: u64 = 320 << 20;

/// A loop-mounted disk, unmounted on drop.
#[derive(Debug)]
pub struct Disk {
    blocks: PathBuf,
    file_system: String,
    mounted: Mounted,
}

impl Disk {
    /// Formats an empty disk and mounts it at `at`, which must not exist yet.
    #[must_use]
    pub fn new(file_system: &str, at: &Path) -> Self {
        let blocks = at.with_extension("blocks");
        File::create(&blocks).unwrap().set_len(SIZE).unwrap();
        let made = Command::new(format!("mkfs.{file_system}")).arg(&blocks).output().unwrap();
        assert!(made.status.success(), "{made:?}");
        fs::create_dir(at).unwrap();
        let disk = Self::mount(blocks, file_system.to_owned(), at);
        // Only ext4 creates this directory.
        let _ = fs::remove_dir(at.join("lost+found"));
        disk
    }

    fn mount(blocks: PathBuf, file_system: String, at: &Path) -> Self {
        // The original of a copied disk may still be mounted in another mount namespace, with the
        // same UUID.
        let options = if file_system == "xfs" { "loop,nouuid" } else { "loop" };
        let mount = || Command::new("mount").args(["-o", options]).args([&blocks, at]).output();
        until("the disk is mounted", || mount().unwrap(), |output| output.status.success());
        Self { blocks, file_system, mounted: Mounted(at.to_owned()) }
    }

    /// Returns the path of the block device.
    #[must_use]
    pub fn device(&self) -> String {
        let found = Command::new("findmnt").arg("-noSOURCE").arg(&self.mounted.0).output().unwrap();
        String::from_utf8(found.stdout).unwrap().trim().to_owned()
    }

    /// Snapshots the disk's blocks, calls `end_users` and remounts from the snapshot. Writes after
    /// the snapshot are lost.
    pub(crate) fn cut_power(self, end_users: impl FnOnce()) -> Self {
        let Self { blocks, file_system, mounted } = self;
        let left = blocks.with_extension("left");
        let written = || fs::metadata(&blocks).unwrap().modified().unwrap();
        let copy = || {
            let before = written();
            let copied = Command::new("cp").arg("--sparse=always").args([&blocks, &left]).status();
            copied.unwrap().success() && written() == before
        };
        until("the disk is copied without a concurrent write", copy, |is_whole| *is_whole);
        end_users();
        let at = mounted.0.clone();
        drop(mounted);
        fs::rename(left, &blocks).unwrap();
        Self::mount(blocks, file_system, &at)
    }
}
