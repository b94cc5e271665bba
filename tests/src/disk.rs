//! A disk in a file, whose power can be cut.

use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::process::Command;

use crate::{Mounted, until};

/// Bytes; XFS takes no less than 300 MB.
const SIZE: u64 = 320 << 20;

/// Mounted until it is dropped.
#[derive(Debug)]
pub struct Disk {
    blocks: PathBuf,
    file_system: String,
    mounted: Mounted,
}

impl Disk {
    /// An empty one, mounted at a folder that is not there yet.
    #[must_use]
    pub fn new(file_system: &str, at: &Path) -> Self {
        let blocks = at.with_extension("blocks");
        File::create(&blocks).unwrap().set_len(SIZE).unwrap();
        let made = Command::new(format!("mkfs.{file_system}")).arg(&blocks).output().unwrap();
        assert!(made.status.success(), "{made:?}");
        fs::create_dir(at).unwrap();
        let disk = Self::mount(blocks, file_system.to_owned(), at);
        // Only ext4 has one.
        let _ = fs::remove_dir(at.join("lost+found"));
        disk
    }

    fn mount(blocks: PathBuf, file_system: String, at: &Path) -> Self {
        // Another mount namespace may still have the one that this is a copy of.
        let options = if file_system == "xfs" { "loop,nouuid" } else { "loop" };
        let mount = || Command::new("mount").args(["-o", options]).args([&blocks, at]).output();
        until("the disk is mounted", || mount().unwrap(), |output| output.status.success());
        Self { blocks, file_system, mounted: Mounted(at.to_owned()) }
    }

    /// Its block device.
    #[must_use]
    pub fn device(&self) -> String {
        let found = Command::new("findmnt").arg("-noSOURCE").arg(&self.mounted.0).output().unwrap();
        String::from_utf8(found.stdout).unwrap().trim().to_owned()
    }

    /// It comes back with the blocks that it has now. What `end_users` writes is lost.
    pub(crate) fn cut_power(self, end_users: impl FnOnce()) -> Self {
        let Self { blocks, file_system, mounted } = self;
        let left = blocks.with_extension("left");
        let written = || fs::metadata(&blocks).unwrap().modified().unwrap();
        let copy = || {
            let before = written();
            let copied = Command::new("cp").arg("--sparse=always").args([&blocks, &left]).status();
            copied.unwrap().success() && written() == before
        };
        until("it is copied between two writes", copy, |is_whole| *is_whole);
        end_users();
        let at = mounted.0.clone();
        drop(mounted);
        fs::rename(left, &blocks).unwrap();
        Self::mount(blocks, file_system, &at)
    }
}
