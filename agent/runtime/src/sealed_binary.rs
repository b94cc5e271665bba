//! An in-memory copy of the agent's executable from which shims are started. Neither an upgrade nor
//! a malicious container can change what runs (CVE-2019-5736).
//!
//! A container can reach the executable through its init's /proc/1/exe, or through /proc/self/exe
//! when an image's loader is run. It can reach the libraries through /proc/1/map_files, so they are
//! copied too. The copies are on a dedicated read-only filesystem. memfd seals are not enough,
//! because they do not protect a file's ACL and thus its execute permission.

use std::ffi::{OsStr, OsString};
use std::fs::File;
use std::io;
use std::os::fd::{AsRawFd, OwnedFd};
use std::path::{Path, PathBuf};
use std::process::Command;

use rustix::fs::{Mode, OFlags, openat};
use rustix::mount::{
    FsMountFlags, FsOpenFlags, MountAttrFlags, fsconfig_create, fsconfig_reconfigure,
    fsconfig_set_flag, fsconfig_set_string, fsmount, fsopen,
};

use crate::error::RuntimeError;
use crate::shim::NAME;
use crate::sys;

/// Owner-only permissions. Even root needs at least one execute bit.
const FILE_MODE: Mode = Mode::RUSR.union(Mode::XUSR);
/// Size in bytes above which the executable, such as a debug build, is copied to huge pages. This
/// is three times faster.
const HUGE_PAGE_THRESHOLD: u64 = 64 << 20;

pub(crate) struct Binary {
    program: OwnedFd,
    /// The detached mount, which exists as long as this descriptor is open.
    mount: OwnedFd,
    /// The file name of the copied dynamic loader, or `None` for a static executable.
    loader: Option<OsString>,
}

impl Binary {
    pub(crate) fn copy_self() -> Result<Self, RuntimeError> {
        let path = Path::new("/proc/self/exe");
        let copy = || {
            let system = fsopen("tmpfs", FsOpenFlags::FSOPEN_CLOEXEC)?;
            let mut executable = File::open(path)?;
            if executable.metadata()?.len() > HUGE_PAGE_THRESHOLD {
                // The kernel may not support huge pages.
                let _ = fsconfig_set_string(&system, "huge", "within_size");
            }
            fsconfig_create(&system)?;
            let attributes = MountAttrFlags::MOUNT_ATTR_NOSUID | MountAttrFlags::MOUNT_ATTR_NODEV;
            let mount = fsmount(&system, FsMountFlags::FSMOUNT_CLOEXEC, attributes)?;

            let flags = OFlags::CREATE | OFlags::EXCL | OFlags::WRONLY | OFlags::CLOEXEC;
            let put = |name: &OsStr, from: &mut File| {
                io::copy(from, &mut File::from(openat(&mount, name, flags, FILE_MODE)?))
            };
            put(NAME.as_ref(), &mut executable)?;
            let mut loader = None;
            for library in sys::libraries() {
                let name = library.path.file_name().unwrap_or_default();
                put(name, &mut File::open(&library.path)?)?;
                if library.is_loader && loader.is_none() {
                    loader = Some(name.to_owned());
                }
            }

            // Make the superblock read-only, because a mount could be cloned with different flags.
            fsconfig_set_flag(&system, "ro")?;
            fsconfig_reconfigure(&system)?;
            let program = openat(&mount, NAME, OFlags::PATH | OFlags::CLOEXEC, Mode::empty())?;
            Ok(Self { program, mount, loader })
        };
        copy().map_err(RuntimeError::io("copy", path))
    }

    /// Returns a command that runs the copy with the copied libraries. Its `argv[0]` is a path that
    /// ends in the shim's name. Its standard output is the directory of the copies, which the child
    /// must replace.
    pub(crate) fn command(&self) -> io::Result<Command> {
        // Use the child's own descriptor: the agent could exit while the loader is reading, and its
        // PID could be reused.
        const DIR: &str = "/proc/self/fd/1";
        let flags = OFlags::RDONLY | OFlags::DIRECTORY | OFlags::CLOEXEC;
        let first = self.loader.as_deref().unwrap_or(NAME.as_ref());
        let mut command = Command::new(Path::new(DIR).join(first));
        command.stdout(openat(&self.mount, ".", flags, Mode::empty())?);
        if self.loader.is_some() {
            command.args(["--library-path", DIR, &format!("{DIR}/{NAME}")]);
        }
        Ok(command)
    }

    /// Returns a path that runs the copy with the host's libraries. Only for processes that
    /// containers cannot see.
    pub(crate) fn path(&self) -> PathBuf {
        PathBuf::from(format!("/proc/self/fd/{}", self.program.as_raw_fd()))
    }
}
