//! Reads the files of a copy whose device is down. DRBD's metadata is in a separate file, so the
//! data file is an ordinary ext4 image.

use std::fs;
use std::os::unix::fs::MetadataExt as _;

use super::command::Runner;
use super::{Drbd, Error, is_mounted, mount_point};
use crate::Driver as _;

impl Drbd {
    /// Stops the device and mounts the stored copy read-only, unless that is already done. Call
    /// [`Self::unmount_offline`] before any other method.
    ///
    /// # Errors
    ///
    /// Fails if the device cannot be stopped or the copy has no usable filesystem.
    pub fn mount_offline(&mut self) -> Result<(), Error> {
        if self.is_mounted_offline() {
            return Ok(());
        }
        self.tear_down()?;
        self.storage.create_dir()?;
        // The loop device is writable, so that ext4 can replay its journal.
        let device = self.storage.open_untracked()?;
        self.run_offline("mount", &["-text4", "-oro,nosuid,nodev,noexec", &device])
    }

    /// Undoes [`Self::mount_offline`], if it is in effect.
    ///
    /// # Errors
    ///
    /// Fails while a file of the copy is open.
    pub fn unmount_offline(&mut self) -> Result<(), Error> {
        if !self.is_mounted_offline() {
            return Ok(());
        }
        (self.kill_users)().map_err(Error::Kill)?;
        self.run_offline("umount", &[])?;
        self.storage.close()
    }

    fn is_mounted_offline(&self) -> bool {
        let both = fs::metadata(mount_point(&self.dir)).ok().zip(fs::metadata(&self.dir).ok());
        both.is_some_and(|(root, dir)| root.dev() != dir.dev()) && !is_mounted(&self.dir)
    }

    fn run_offline(&self, program: &'static str, args: &[&str]) -> Result<(), Error> {
        let (runner, path) = (Runner::for_device(&self.dir), mount_point(&self.dir));
        runner.run_with_path(program, args, Some(&path), &[]).map(drop)
    }
}
