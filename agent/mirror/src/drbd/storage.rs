//! The files that hold a copy's blocks and DRBD's metadata. They are preallocated, so that a full
//! host disk cannot fail a write.

use std::fs::{self, DirBuilder, File};
use std::io::{self, ErrorKind};
use std::os::unix::fs::{DirBuilderExt as _, FileExt as _, OpenOptionsExt as _};
use std::path::{Path, PathBuf};

use rustix::fs::{FallocateFlags, IFlags};
use shoal_proto::v1::MirrorDisk;
use shoal_proto::volume::mirror::BLOCK_BYTES;

use super::command::Runner;
use super::error::{Error, at};
use super::status::SECTOR_BYTES;
use super::{filesystem, loop_device};
use crate::Contents;

const MIB: u64 = 1 << 20;
/// The generation of a device that is all zeros, with the flags "consistent" and "was up to date".
/// Nodes of all releases must agree on it.
const ZEROS_GENERATION: &str = "53686F616C000010:0:0:0:1:1";
/// Offset of the device's size, in sectors, in DRBD's big-endian superblock (`meta_data_on_disk`).
const SIZE_OFFSET: u64 = 0;
/// Offset of the flags in DRBD's superblock.
const FLAGS_OFFSET: u64 = 56;
const CONSISTENT_FLAG: u32 = 1;
const FULL_SYNC_FLAG: u32 = 1 << 3;
const WAS_UP_TO_DATE_FLAG: u32 = 1 << 4;
const EXT4_MAGIC_OFFSET: u64 = 1080;
const EXT4_MAGIC: [u8; 2] = [0x53, 0xEF];

/// Paths of the block devices that DRBD attaches.
pub(super) struct Disks {
    pub(super) data: String,
    pub(super) metadata: String,
}

pub(super) struct Storage {
    runner: Runner,
    dir: PathBuf,
    data: PathBuf,
    metadata: PathBuf,
}

impl Storage {
    pub(super) fn new(dir: &Path) -> Self {
        Self {
            runner: Runner::for_device(dir),
            dir: dir.to_owned(),
            data: dir.join("data.img"),
            metadata: dir.join("metadata.img"),
        }
    }

    pub(super) fn data(&self) -> &Path {
        &self.data
    }

    pub(super) fn metadata(&self) -> &Path {
        &self.metadata
    }

    /// Returns the size of the largest device that the files can hold.
    pub(super) fn size_bytes(&self) -> Result<u64, Error> {
        Ok(fs::metadata(&self.data).map_err(at(&self.data))?.len())
    }

    /// Makes the loop device's completed writes durable, and the extents that they have filled.
    pub(super) fn flush(&self) -> Result<(), Error> {
        sync(&self.data).map_err(at(&self.data))
    }

    /// Sets the size at which DRBD attaches the closed copy. It marks no blocks for a resync then.
    pub(super) fn set_device_size(&self, size_bytes: u64) -> Result<(), Error> {
        let sectors = size_bytes.next_multiple_of(BLOCK_BYTES) / SECTOR_BYTES;
        self.write_superblock(SIZE_OFFSET, &sectors.to_be_bytes())
    }

    /// Durably creates the copy's directory. That includes the mount point, because the disk may be
    /// full by the time of a failover.
    pub(super) fn create_dir(&self) -> Result<(), Error> {
        let mount_point = filesystem::mount_point(&self.dir);
        if mount_point.exists() {
            return Ok(());
        }
        let create = || {
            DirBuilder::new().recursive(true).mode(0o700).create(&self.dir)?;
            // Btrfs would need free space for each overwrite. Other filesystems lack the flag.
            let dir = File::open(&self.dir)?;
            let _ = rustix::fs::ioctl_getflags(&dir)
                .and_then(|flags| rustix::fs::ioctl_setflags(&dir, flags | IFlags::NOCOW));
            // Sync the directory and two levels of parents, which may have just been created.
            self.dir.ancestors().take(3).try_for_each(sync)?;
            fs::create_dir(&mount_point)
        };
        create().map_err(at(&self.dir))
    }

    /// Replaces the files with those of a new copy.
    pub(super) fn create(&self, size_bytes: u64, contents: Contents) -> Result<(), Error> {
        self.create_dir()?;
        self.check_space(size_bytes)?;
        self.close()?;
        for path in [&self.metadata, &self.data] {
            match fs::remove_file(path) {
                Err(error) if error.kind() == ErrorKind::NotFound => {}
                result => result.map_err(at(path))?,
            }
        }
        // The old metadata must not reappear next to the new blocks after a power cut.
        sync(&self.dir).map_err(at(&self.dir))?;
        self.allocate(size_bytes)?;
        self.drbdmeta(&["create-md"])?;
        if contents == Contents::Zeros {
            self.drbdmeta(&["set-gi", ZEROS_GENERATION])?;
            // drbdmeta leaves the size at zero. DRBD would treat the first attachment as growth, and
            // mark every block for the resync.
            self.set_device_size(size_bytes)?;
        }
        sync(&self.metadata).and_then(|()| sync(&self.dir)).map_err(at(&self.metadata))
    }

    /// Recovers the metadata after a crash, and sets up the loop devices.
    pub(super) fn open(&self) -> Result<Disks, Error> {
        self.close()?;
        self.drbdmeta(&["apply-al"])?;
        Ok(Disks {
            data: loop_device::attach(&self.runner, &self.data)?,
            metadata: loop_device::attach(&self.runner, &self.metadata)?,
        })
    }

    /// Sets up a loop device for writes that bypass DRBD, and returns its path. The bitmap misses
    /// those writes, so the copy's next resync covers every block.
    pub(super) fn open_untracked(&self) -> Result<String, Error> {
        // DRBD cannot attach a copy whose metadata is unreadable, but its files may be intact.
        if let Some(flags) = read_at(&self.metadata, FLAGS_OFFSET).map(u32::from_be_bytes) {
            self.write_superblock(FLAGS_OFFSET, &(flags | FULL_SYNC_FLAG).to_be_bytes())?;
        }
        loop_device::attach(&self.runner, &self.data)
    }

    /// Removes the loop devices.
    pub(super) fn close(&self) -> Result<(), Error> {
        let devices = loop_device::find(&self.dir)?;
        devices.iter().try_for_each(|device| loop_device::detach(&self.runner, device))
    }

    /// Enlarges the files and their loop devices.
    pub(super) fn grow(&self, size_bytes: u64) -> Result<(), Error> {
        self.allocate(size_bytes)?;
        for device in loop_device::find(&self.dir)? {
            self.runner.run("losetup", &["--set-capacity", &device])?;
        }
        Ok(())
    }

    pub(super) fn is_consistent(&self) -> bool {
        let flags = read_at(&self.metadata, FLAGS_OFFSET).map_or(0, u32::from_be_bytes);
        // To DRBD, a standby that has never connected is a consistent copy of an empty device.
        flags & CONSISTENT_FLAG != 0 && read_at(&self.data, EXT4_MAGIC_OFFSET) == Some(EXT4_MAGIC)
    }

    /// Returns the state that the metadata of a closed copy records.
    pub(super) fn stored_disk(&self) -> MirrorDisk {
        match read_at(&self.metadata, FLAGS_OFFSET).map(u32::from_be_bytes) {
            None => MirrorDisk::Diskless,
            Some(_) if !self.is_consistent() => MirrorDisk::Inconsistent,
            Some(flags) if flags & WAS_UP_TO_DATE_FLAG == 0 => MirrorDisk::Outdated,
            Some(_) => MirrorDisk::Consistent,
        }
    }

    /// Returns whether `extra_bytes` can be allocated without using the disk's reserve.
    pub(super) fn has_space(&self, extra_bytes: u64) -> Result<bool, Error> {
        Ok(extra_bytes <= shoal_files::free_space::spare_bytes(&self.dir).map_err(at(&self.dir))?)
    }

    fn check_space(&self, size_bytes: u64) -> Result<(), Error> {
        let present = fs::metadata(&self.data).map_or(0, |file| file.len());
        if !self.has_space(size_bytes.saturating_sub(present))? {
            return Err(Error::NoSpace(size_bytes));
        }
        Ok(())
    }

    /// Extends the files for a device of `size_bytes`.
    fn allocate(&self, size_bytes: u64) -> Result<(), Error> {
        self.check_space(size_bytes)?;
        // The superblock and the activity log take one MiB. The bitmap has one bit for each block.
        let metadata_bytes = MIB + size_bytes.div_ceil(8 * BLOCK_BYTES).next_multiple_of(MIB);
        extend(&self.metadata, metadata_bytes).map_err(at(&self.metadata))?;
        extend(&self.data, size_bytes.next_multiple_of(BLOCK_BYTES)).map_err(at(&self.data))
    }

    fn write_superblock(&self, offset: u64, bytes: &[u8]) -> Result<(), Error> {
        let file = open(&self.metadata).map_err(at(&self.metadata))?;
        file.write_all_at(bytes, offset).and_then(|()| file.sync_data()).map_err(at(&self.metadata))
    }

    fn drbdmeta(&self, command: &[&str]) -> Result<(), Error> {
        let before_path = ["--force", "-", "v08"];
        let after_path = [&["flex-external"][..], command].concat();
        self.runner
            .run_with_path("drbdmeta", &before_path, Some(&self.metadata), &after_path)
            .map(drop)
    }
}

fn open(path: &Path) -> io::Result<File> {
    File::options().write(true).create(true).truncate(false).mode(0o600).open(path)
}

/// Durably allocates zeros at the end of a file until it has `size_bytes`. Never shrinks it.
fn extend(path: &Path, size_bytes: u64) -> io::Result<()> {
    let file = open(path)?;
    let present = file.metadata()?.len();
    if present < size_bytes
        && let Err(error) =
            rustix::fs::fallocate(&file, FallocateFlags::empty(), present, size_bytes - present)
    {
        // A failed call keeps what it has allocated, which is all the free space.
        file.set_len(present)?;
        return Err(error.into());
    }
    file.sync_all()
}

fn sync(path: &Path) -> io::Result<()> {
    File::open(path)?.sync_all()
}

fn read_at<const N: usize>(path: &Path, offset: u64) -> Option<[u8; N]> {
    let mut bytes = [0; N];
    File::open(path).ok()?.read_exact_at(&mut bytes, offset).ok()?;
    Some(bytes)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn extending_keeps_the_data_and_never_shrinks() {
        let file = tempfile::NamedTempFile::new().unwrap();
        fs::write(&file, "data").unwrap();
        extend(file.path(), 6).unwrap();
        extend(file.path(), 2).unwrap();
        assert_eq!(fs::read(&file).unwrap(), b"data\0\0");
    }

    #[test]
    fn copy_that_does_not_fit_allocates_nothing() {
        let dir = tempfile::tempdir().unwrap();
        assert!(matches!(Storage::new(dir.path()).allocate(u64::MAX), Err(Error::NoSpace(_))));
        assert_eq!(fs::read_dir(&dir).unwrap().count(), 0);
    }

    #[test]
    fn consistent_copy_needs_both_the_flag_and_a_filesystem() {
        let dir = tempfile::tempdir().unwrap();
        let storage = Storage::new(dir.path());
        for (flags, magic, expected) in
            [(0x91_u32, EXT4_MAGIC, true), (0x80, EXT4_MAGIC, false), (0x91, [0; 2], false)]
        {
            open(&storage.metadata).unwrap().write_all_at(&flags.to_be_bytes(), 0x38).unwrap();
            open(&storage.data).unwrap().write_all_at(&magic, 0x438).unwrap();
            assert_eq!(storage.is_consistent(), expected);
        }
    }
}
