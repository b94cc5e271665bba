//! Differences between Linux and macOS, for the parts of this crate that `ctl` uses.

#![allow(clippy::unnecessary_cast)] // The integer types of `Stat` vary by platform.

use std::io;
use std::os::fd::AsFd;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};

use rustix::fs::{Mode, OFlags, RawMode, Stat};

/// Flags that open a file only to refer to it, with as few side effects as possible.
#[cfg(target_os = "linux")]
pub(crate) const REFERENCE_ONLY: OFlags = OFlags::PATH;
#[cfg(not(target_os = "linux"))]
pub(crate) const REFERENCE_ONLY: OFlags = OFlags::NONBLOCK.union(OFlags::NOCTTY);

static WITHOUT_PROC: AtomicBool = AtomicBool::new(false);

/// Lets this process refer to open files by name if /proc is not mounted, as in a bare chroot. As on
/// macOS, a concurrent rename can then redirect an access, so the agent must not call this.
pub fn tolerate_missing_proc() {
    let is_missing = cfg!(target_os = "linux") && !Path::new("/proc/self/fd").exists();
    WITHOUT_PROC.store(is_missing, Ordering::Relaxed);
}

/// Returns whether [`tolerate_missing_proc`] has found no /proc.
#[must_use]
pub fn is_without_proc() -> bool {
    WITHOUT_PROC.load(Ordering::Relaxed)
}

/// Finds the absolute path of an open directory by looking it up in each of its ancestors.
#[cfg(target_os = "linux")]
fn directory_path(dir: std::os::fd::BorrowedFd<'_>) -> io::Result<PathBuf> {
    use rustix::fs::{fstat, lstat, openat};
    let id = file_id(&fstat(dir)?);
    let parent = openat(dir, "..", OFlags::PATH | OFlags::CLOEXEC, Mode::empty())?;
    if file_id(&fstat(&parent)?) == id {
        return Ok("/".into());
    }
    let entries = std::fs::read_dir(directory_path(parent.as_fd())?)?;
    let mut paths = entries.flatten().map(|entry| entry.path());
    let found = paths.find(|path| lstat(path.as_path()).is_ok_and(|stat| file_id(&stat) == id));
    found.ok_or_else(|| io::ErrorKind::NotFound.into())
}

/// Returns a path to an open file. On Linux it survives renames, and is valid while `file` is open.
///
/// # Errors
///
/// Fails on macOS if the file has no name, and without /proc unless it is a directory.
pub fn fd_path(file: impl AsFd) -> io::Result<PathBuf> {
    #[cfg(target_os = "linux")]
    {
        use std::os::fd::AsRawFd as _;
        if is_without_proc() {
            return directory_path(file.as_fd());
        }
        Ok(format!("/proc/self/fd/{}", file.as_fd().as_raw_fd()).into())
    }
    #[cfg(not(target_os = "linux"))]
    {
        use std::os::unix::ffi::OsStringExt as _;
        Ok(std::ffi::OsString::from_vec(rustix::fs::getpath(file)?.into_bytes()).into())
    }
}

/// Returns a file's device and inode numbers.
#[must_use]
pub fn file_id(stat: &Stat) -> (u64, u64) {
    (stat.st_dev as u64, stat.st_ino)
}

/// Returns a file's permission bits, including the setuid, setgid and sticky bits.
#[must_use]
pub fn mode_bits(stat: &Stat) -> u32 {
    stat.st_mode as u32 & 0o7777
}

/// Converts permission bits to the platform's type.
#[must_use]
pub fn mode_from_bits(bits: u32) -> Mode {
    Mode::from_raw_mode(bits as RawMode)
}
