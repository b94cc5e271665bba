//! The ext4 filesystem on a primary's device.

use std::ffi::OsString;
use std::fs::{self, File, Permissions};
use std::os::unix::fs::{MetadataExt as _, PermissionsExt as _};
use std::path::{Path, PathBuf};
use std::process::Child;

use super::command::Runner;
use super::direct_io::{field, read_blocks};
use super::error::{Error, at};

/// The major number of DRBD's block devices.
pub const DRBD_MAJOR: u32 = 147;
/// The volume is a subdirectory, because `initdb` and others refuse a directory with `lost+found`.
const DATA_DIR: &str = "_data";
/// Where e2fsck puts the files whose directory was lost.
const LOST_AND_FOUND: &str = "lost+found";
/// Offsets of `s_state` and `s_error_count`, which are in ext4's little-endian superblock.
const STATE_OFFSET: usize = 1024 + 0x3A;
const ERROR_COUNT_OFFSET: usize = 1024 + 0x194;
const ERROR_STATE: u16 = 2;
/// A file beside the data directory, where the volume's users cannot reach it.
const RESYNC_MARKER: &str = "resync-marker";
/// Operands of dd(1) that overwrite one block in place. The other node may have left a symlink.
const OVERWRITE_OPERANDS: [&str; 6] =
    ["if=/dev/zero", "bs=4096", "count=1", "conv=notrunc,fsync", "oflag=nofollow", "status=none"];
const FORMAT_OPTIONS: [&str; 8] = [
    "-qF",
    // The defaults for a small filesystem would not suit it once it has grown.
    "-b4096",
    "-I256",
    "-i8192",
    "-m0",
    // This host's default features may be too new for the standby's kernel.
    "-Onone,has_journal,ext_attr,resize_inode,dir_index,filetype,extent,64bit,flex_bg,\
     sparse_super,large_file,huge_file,dir_nlink,extra_isize,metadata_csum",
    // The device is all zeros. Zeroing it again would lengthen the first resync.
    "-Enodiscard,lazy_itable_init=1,lazy_journal_init=1",
    "-eremount-ro",
];

/// Returns where the copy in `dir` is mounted.
#[must_use]
pub fn mount_point(dir: &Path) -> PathBuf {
    dir.join("mnt")
}

/// Returns the directory with the volume's files. It exists only while the copy in `dir` is mounted.
#[must_use]
pub fn data_dir(dir: &Path) -> PathBuf {
    mount_point(dir).join(DATA_DIR)
}

/// Returns whether the copy in `dir` is mounted. Does not block on a suspended device.
#[must_use]
pub fn is_mounted(dir: &Path) -> bool {
    fs::metadata(mount_point(dir)).is_ok_and(|root| rustix::fs::major(root.dev()) == DRBD_MAJOR)
}

/// Returns whether the superblock in the file `image` records errors. Unlike the device, the file
/// can be read during a suspension.
pub(super) fn records_errors(image: &Path) -> bool {
    read_blocks(image, 0, 1).is_ok_and(|block| {
        u16::from_le_bytes(field(&block, STATE_OFFSET)) & ERROR_STATE != 0
            || u32::from_le_bytes(field(&block, ERROR_COUNT_OFFSET)) != 0
    })
}

/// Each operation fails if the device becomes suspended, and may then still complete later.
pub(super) struct Filesystem {
    runner: Runner,
    dir: PathBuf,
    minor: u32,
}

impl Filesystem {
    pub(super) fn new(dir: &Path, minor: u32) -> Self {
        Self { runner: Runner::for_filesystem(dir, minor), dir: dir.to_owned(), minor }
    }

    pub(super) fn device(&self) -> String {
        format!("/dev/drbd{}", self.minor)
    }

    /// Returns whether the filesystem is mounted in any mount namespace.
    pub(super) fn is_in_use(&self) -> bool {
        self.sysfs_dir().exists()
    }

    pub(super) fn ensure_unused(&self) -> Result<(), Error> {
        if self.is_in_use() {
            let message = "the filesystem is still mounted elsewhere".to_owned();
            return Err(Error::Command { program: "umount", message });
        }
        Ok(())
    }

    /// Returns whether the mounted filesystem has had errors since its last check.
    pub(super) fn has_errors(&self) -> bool {
        let count = fs::read_to_string(self.sysfs_dir().join("errors_count"));
        count.is_ok_and(|count| count.trim() != "0")
    }

    /// Starts `program` on the device. See [`Runner::spawn`].
    pub(super) fn spawn(
        &self,
        program: &'static str,
        options: &str,
        open_log: impl Fn() -> Option<File>,
    ) -> Result<Option<Child>, Error> {
        self.runner.spawn(program, &[options, &self.device()], open_log)
    }

    /// Creates the data directory if a repair has removed it. If the repair has rescued any files,
    /// that is left to an operator, because an empty volume would hide them.
    pub(super) fn restore_data_dir(&self) -> Result<(), Error> {
        let root = mount_point(&self.dir);
        let list = |dir: &Path| self.runner.run_with_path("ls", &["-A"], Some(dir), &[]);
        let rescued = root.join(LOST_AND_FOUND);
        if !list(&rescued)?.is_empty() {
            tracing::warn!(dir = %rescued.display(), "a repair has rescued files of a mirror");
        } else if !list(&root)?.lines().any(|name| name == DATA_DIR) {
            self.runner.run_with_path("mkdir", &["-m755"], Some(&data_dir(&self.dir)), &[])?;
        }
        Ok(())
    }

    /// Creates a filesystem with an empty data directory.
    pub(super) fn format(&self) -> Result<(), Error> {
        let template = self.dir.join("template");
        let data = template.join(DATA_DIR);
        fs::create_dir_all(&data)
            .and_then(|()| fs::set_permissions(&data, Permissions::from_mode(0o755)))
            .map_err(at(&data))?;

        // With -d, the new filesystem starts with the contents of the template directory.
        let options = [&FORMAT_OPTIONS[..], &["-d"]].concat();
        let device = self.device();
        self.runner.run_with_path("mkfs.ext4", &options, Some(&template), &[&device])?;
        fs::remove_dir_all(&template).map_err(at(&template))
    }

    pub(super) fn mount(&self) -> Result<(), Error> {
        self.create_mount_point()?;
        // Without -w, mount(8) would fall back to a read-only mount.
        match self
            .run_on_mount_point("mount", &["-w", "-text4", "-onodev,noinit_itable", &self.device()])
        {
            // An earlier attempt was suspended, and has completed first.
            Err(Error::Command { .. }) if is_mounted(&self.dir) => Ok(()),
            result => result,
        }
    }

    /// Grows the mounted filesystem to the size of the device.
    pub(super) fn grow(&self) -> Result<(), Error> {
        self.runner.run("resize2fs", &[&self.device()])?;
        // The new size is not durable until the journal has been committed.
        self.run_on_mount_point("sync", &["-f"])
    }

    /// Durably writes a block that nothing else writes. Only the first call needs free space.
    pub(super) fn write_resync_marker(&self) -> Result<(), Error> {
        let mut output = OsString::from("of=");
        output.push(mount_point(&self.dir).join(RESYNC_MARKER));
        self.runner
            .run_with_path("dd", &OVERWRITE_OPERANDS, Some(Path::new(&output)), &[])
            .map(drop)
    }

    pub(super) fn unmount(&self) -> Result<(), Error> {
        if is_mounted(&self.dir) { self.run_on_mount_point("umount", &[]) } else { Ok(()) }
    }

    /// Detaches the copies of the mount that other mount namespaces have inherited, such as that of
    /// a container that binds `/`. Removing the mount point does that (`mount_namespaces(7)`).
    pub(super) fn unmount_in_other_namespaces(&self) -> Result<(), Error> {
        self.create_mount_point()?;
        self.run_on_mount_point("rmdir", &[])?;
        self.create_mount_point()
    }

    fn sysfs_dir(&self) -> PathBuf {
        format!("/sys/fs/ext4/drbd{}", self.minor).into()
    }

    fn create_mount_point(&self) -> Result<(), Error> {
        let path = mount_point(&self.dir);
        fs::create_dir_all(&path).map_err(at(&path))
    }

    fn run_on_mount_point(&self, program: &'static str, args: &[&str]) -> Result<(), Error> {
        self.runner.run_with_path(program, args, Some(&mount_point(&self.dir)), &[]).map(drop)
    }
}
