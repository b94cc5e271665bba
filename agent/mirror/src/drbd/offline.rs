//! Reads the files of a copy whose device is down. DRBD's metadata is in a separate file, so the
//! data file is an ordinary ext4 image. Nothing here needs DRBD's module or its tools.

use std::fs;
use std::os::unix::fs::MetadataExt as _;

use shoal_proto::v1::MirrorReport;

use super::command::Runner;
use super::{Drbd, Error, host, is_mounted, mount_point};
use crate::Driver as _;

impl Drbd {
    /// Loads the module for an attachment. Fails while the copy is mounted offline, because DRBD
    /// would change the blocks under its readers.
    pub(super) fn prepare_attachment(&mut self) -> Result<(), Error> {
        let prepared = match self.is_mounted_offline() {
            true => Err(host::missing_capability()
                .map_or(Error::MountedOffline, |finding| Error::Unsupported(finding.summary()))),
            false => host::load_module(),
        };
        self.is_offline = prepared.is_err();
        prepared
    }

    /// Returns whether the reconciliation that produced `report` has left the copy without a device,
    /// because the host cannot run DRBD or the copy is mounted offline. If so, adds the disk state
    /// and the position that an attachment would show, so that the leader can still choose a copy.
    pub fn describe_offline(&mut self, report: &mut MirrorReport) -> bool {
        let was_refused = std::mem::take(&mut self.is_offline);
        if !was_refused || !matches!(self.resource.status(), Ok(None)) {
            return false;
        }

        report.set_disk(self.storage.stored_disk());
        // Without a position, the leader waits.
        report.position = self.position().ok();
        true
    }

    /// Stops the device and mounts the stored copy read-only, unless that is already done. The copy
    /// cannot be attached until [`Self::unmount_offline`].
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
        host::load_loop_module()?;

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

    /// Returns whether a filesystem is on the mount point that does not come from a DRBD device.
    fn is_mounted_offline(&self) -> bool {
        let both = fs::metadata(mount_point(&self.dir)).ok().zip(fs::metadata(&self.dir).ok());
        both.is_some_and(|(root, dir)| root.dev() != dir.dev()) && !is_mounted(&self.dir)
    }

    fn run_offline(&self, program: &'static str, args: &[&str]) -> Result<(), Error> {
        let runner = Runner::for_device(&self.dir);
        let path = mount_point(&self.dir);
        runner.run_with_path(program, args, Some(&path), &[]).map(drop)
    }
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use shoal_proto::v1::MirrorDisk;

    use super::*;
    use crate::drbd::{data_dir, loop_device};

    /// Offset of the last byte of the flags in DRBD's superblock.
    const FLAGS_INDEX: usize = 59;

    /// Creates the files of a copy that is up to date, and has one file in its volume.
    fn create_copy(dir: &Path) {
        let (template, image) = (dir.join("template"), dir.join("data.img"));
        fs::create_dir_all(template.join("_data")).unwrap();
        fs::write(template.join("_data/file"), "intact").unwrap();
        let rest = [image.to_str().unwrap(), "8M"];
        Runner::HOST
            .run_with_path("mkfs.ext4", &["-qFb4096", "-d"], Some(&template), &rest)
            .unwrap();

        let mut superblock = [0; 4096];
        superblock[FLAGS_INDEX] = 0x11;
        fs::write(dir.join("metadata.img"), superblock).unwrap();
    }

    #[test]
    fn copy_is_read_without_drbd_and_not_attached_meanwhile() {
        if shoal_prereq::lacks_root() || shoal_prereq::lacks_program("mkfs.ext4") {
            return;
        }
        let dir = tempfile::tempdir().unwrap();
        create_copy(dir.path());
        let (mut drbd, file) =
            (Drbd::new(dir.path(), "id", || Ok(())), data_dir(dir.path()).join("file"));
        let mut report = MirrorReport::default();

        drbd.mount_offline().unwrap();
        let (read, written) = (fs::read_to_string(&file), fs::write(&file, "changed"));
        let attached = drbd.attach();
        let is_offline = drbd.describe_offline(&mut report);
        drbd.unmount_offline().unwrap();

        assert_eq!(read.unwrap(), "intact");
        assert!(written.is_err() && attached.is_err() && is_offline);
        assert_eq!((report.disk(), report.position.is_some()), (MirrorDisk::Consistent, true));
        assert!(!file.exists() && loop_device::find(dir.path()).unwrap().is_empty());

        let flags = fs::read(dir.path().join("metadata.img")).unwrap()[FLAGS_INDEX];
        assert_eq!(flags, 0x19, "the next resync must cover every block");
    }
}
