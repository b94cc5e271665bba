//! Reads the metadata of a path in a container.

use std::fs::File;
use std::io::{self, Write};
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::MetadataExt;
use std::path::Path;

use rustix::fs::OFlags;
use serde::{Deserialize, Serialize};

use super::{ArchiveError, PathResolver};

/// The result of [`Archive::Stat`](super::Archive::Stat).
#[derive(Debug, Serialize, Deserialize)]
pub struct PathStat {
    /// The file type and permissions (`st_mode`).
    pub mode: u32,
    /// The size in bytes.
    pub size: u64,
    /// The modification time in seconds and nanoseconds since the Unix epoch.
    pub modified: (i64, i32),
    /// The absolute path that a symlink resolves to. Empty if a copy would refuse to follow it.
    pub link_target: String,
}

pub(super) fn stat(
    root: &PathResolver,
    path: &Path,
    mut output: impl Write,
) -> Result<(), ArchiveError> {
    let follows = path.as_os_str().as_bytes().ends_with(b"/.");
    let flags = if follows { OFlags::PATH } else { OFlags::PATH | OFlags::NOFOLLOW };
    let metadata = root.open(path, flags).and_then(|file| File::from(file).metadata());
    let metadata = metadata.map_err(|error| match error.kind() {
        io::ErrorKind::NotFound => ArchiveError::Missing(path.display().to_string()),
        io::ErrorKind::NotADirectory => ArchiveError::NotADir(path.display().to_string()),
        _ => ArchiveError::file(path)(error),
    })?;
    let target = if metadata.is_symlink() { root.canonicalize(path).ok() } else { None };
    let stat = PathStat {
        mode: metadata.mode(),
        size: metadata.size(),
        modified: (metadata.mtime(), metadata.mtime_nsec() as i32),
        link_target: target.unwrap_or_default().display().to_string(),
    };
    let written = serde_json::to_writer(&mut output, &stat).map_err(io::Error::from);
    written.and_then(|()| output.flush()).map_err(ArchiveError::archive)
}
