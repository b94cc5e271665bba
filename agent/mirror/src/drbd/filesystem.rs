//! The ext4 filesystem on a primary's device.

use std::fs::{self, Permissions};
use std::os::unix::fs::{MetadataExt as _, PermissionsExt as _};
use std::path::{Path, PathBuf};

use super::command::Runner;
use super::error::{Error, at};

/// The major number of DRBD's block devices.
pub const DRBD_MAJOR: u32 = 147;
/// The volume is a subdirectory, because `initdb` and others refuse a directory with `lost+found`.
const DATA_DIR: &str = "_data";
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

    /// Creates a filesystem with an empty data directory.
    pub(super) fn format(&self) -> Result<(), Error> {
        let template = self.dir.join("template");
        let data = template.join(DATA_DIR);
        fs::create_dir_all(&data)
            .and_then(|()| fs::set_permissions(&data, Permissions::from_mode(0o755)))
            .map_err(at(&data))?;
        let (options, device) = ([&FORMAT_OPTIONS[..], &["-d"]].concat(), self.device());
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

    fn create_mount_point(&self) -> Result<(), Error> {
        let path = mount_point(&self.dir);
        fs::create_dir_all(&path).map_err(at(&path))
    }

    fn run_on_mount_point(&self, program: &'static str, args: &[&str]) -> Result<(), Error> {
        self.runner.run_with_path(program, args, Some(&mount_point(&self.dir)), &[]).map(drop)
    }
}
