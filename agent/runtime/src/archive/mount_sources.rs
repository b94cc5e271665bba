//! Maps a container's mounts to host directories, parts of which other containers may have written
//! to.

use std::io;
use std::path::PathBuf;

use serde::{Deserialize, Serialize};
use shoal_files::writable_dirs::WritableDirs;

/// The data needed to restrict symlinks during a copy. A symlink in a mount may point only to paths
/// that its possible creator could access.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub struct MountSources {
    /// The path of the node's record of container-writable directories ([`WritableDirs`]).
    #[serde(rename = "list")]
    pub writable_dirs_file: PathBuf,
    /// The mounts as `(container path, host directory)` pairs.
    pub mounts: Vec<(PathBuf, PathBuf)>,
    /// The container paths of the mounts whose symlinks may point anywhere in the container.
    pub unconfined: Vec<PathBuf>,
}

impl MountSources {
    /// Returns each mount target with the record's entries relative to its source. Must be called
    /// before the chroot.
    pub(super) fn writable_dirs(&self) -> io::Result<Vec<(PathBuf, WritableDirs)>> {
        let all = WritableDirs::read(&self.writable_dirs_file)?;
        let of_mount = |(target, source): &(PathBuf, PathBuf)| {
            // A source that no longer resolves cannot be looked up in the record, so its mount is
            // left out. `PathResolver` then checks its symlinks without knowing its writable
            // directories.
            let source = source.canonicalize().ok()?;
            let mut parts = all.within(&source);
            // `within` omits the source itself. The empty path marks the whole mount as writable.
            if all.dirs.contains(&source) {
                parts.dirs.insert(PathBuf::new());
            }
            Some((target.clone(), parts))
        };
        Ok(self.mounts.iter().filter_map(of_mount).collect())
    }
}
