//! The agent's own program as a copy in memory, which shims are started from: neither an upgrade of the file
//! nor a container that reaches for it changes what runs (CVE-2019-5736).
//!
//! A container finds it at /proc/1/exe of its init, and as /proc/self/exe when an image's loader is run by it.
//! Its libraries are copies too, which that init has mapped (/proc/1/map_files).
//! They are alone on a file system that is read-only, for whoever gets there. Seals would not do: they leave a
//! file's access list alone, and by that the right to execute it.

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

/// For the host's root alone, who may execute only what anybody may.
const RIGHTS: Mode = Mode::RUSR.union(Mode::XUSR);
/// Bytes above which a program, such as an unoptimised one, is copied to huge pages: that takes a third of the time.
const LARGE: u64 = 64 << 20;

pub(crate) struct Binary {
    program: OwnedFd,
    /// Attached nowhere, and there as long as this is open.
    mount: OwnedFd,
    /// The name of the dynamic loader in it; none for a program that needs none.
    loader: Option<OsString>,
}

impl Binary {
    pub(crate) fn copy_own() -> Result<Self, RuntimeError> {
        let path = Path::new("/proc/self/exe");
        let copy = || {
            let system = fsopen("tmpfs", FsOpenFlags::FSOPEN_CLOEXEC)?;
            let mut own = File::open(path)?;
            if own.metadata()?.len() > LARGE {
                // The kernel may have none.
                let _ = fsconfig_set_string(&system, "huge", "within_size");
            }
            fsconfig_create(&system)?;
            let attributes = MountAttrFlags::MOUNT_ATTR_NOSUID | MountAttrFlags::MOUNT_ATTR_NODEV;
            let mount = fsmount(&system, FsMountFlags::FSMOUNT_CLOEXEC, attributes)?;
            let flags = OFlags::CREATE | OFlags::EXCL | OFlags::WRONLY | OFlags::CLOEXEC;
            let put = |name: &OsStr, from: &mut File| {
                io::copy(from, &mut File::from(openat(&mount, name, flags, RIGHTS)?))
            };
            put(NAME.as_ref(), &mut own)?;
            let mut loader = None;
            for library in sys::libraries() {
                let name = library.path.file_name().unwrap_or_default();
                put(name, &mut File::open(&library.path)?)?;
                loader = loader.or(library.is_loader.then(|| name.to_owned()));
            }
            // The file system and not the mount: copies of that can be made with other rights.
            fsconfig_set_flag(&system, "ro")?;
            fsconfig_reconfigure(&system)?;
            let program = openat(&mount, NAME, OFlags::PATH | OFlags::CLOEXEC, Mode::empty())?;
            Ok(Self { program, mount, loader })
        };
        copy().map_err(RuntimeError::io("copy", path))
    }

    /// Runs it with the copies of its libraries. Its own first argument is its path then, whose last name is a shim's.
    /// Its standard output is their folder, and its to replace.
    pub(crate) fn command(&self) -> io::Result<Command> {
        // Not a descriptor of this process, which may end while the loader reads, and whose pid is anybody's then.
        const FOLDER: &str = "/proc/self/fd/1";
        let flags = OFlags::RDONLY | OFlags::DIRECTORY | OFlags::CLOEXEC;
        let first = self.loader.as_deref().unwrap_or(NAME.as_ref());
        let mut command = Command::new(Path::new(FOLDER).join(first));
        command.stdout(openat(&self.mount, ".", flags, Mode::empty())?);
        if self.loader.is_some() {
            command.args(["--library-path", FOLDER, &format!("{FOLDER}/{NAME}")]);
        }
        Ok(command)
    }

    /// What to execute, with the host's libraries: for what no container sees.
    pub(crate) fn path(&self) -> PathBuf {
        PathBuf::from(format!("/proc/self/fd/{}", self.program.as_raw_fd()))
    }
}
