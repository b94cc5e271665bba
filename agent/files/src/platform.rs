//! Differences between Linux and macOS, for the parts of this crate that `ctl` uses.

#![allow(clippy::unnecessary_cast)] // The integer types of `Stat` vary by platform.

use std::io;
use std::os::fd::AsFd;
use std::path::PathBuf;

use rustix::fs::{Mode, OFlags, RawMode, Stat};

/// Flags that open a file only to refer to it, with as few side effects as possible.
#[cfg(target_os = "linux")]
pub(crate) const REFERENCE_ONLY: OFlags = OFlags::PATH;
#[cfg(not(target_os = "linux"))]
pub(crate) const REFERENCE_ONLY: OFlags = OFlags::NONBLOCK.union(OFlags::NOCTTY);

/// Returns a path to an open file. On Linux it survives renames, and is valid while `file` is open.
///
/// # Errors
///
/// Fails on macOS if the file has no name.
pub fn fd_path(file: impl AsFd) -> io::Result<PathBuf> {
    #[cfg(target_os = "linux")]
    {
        use std::os::fd::AsRawFd as _;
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
