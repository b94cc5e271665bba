//! Maps a container's mounts to host directories, parts of which other containers may have written
//! to.

use std::io;
use std::path::PathBuf;

use serde::{Deserialize, Serialize};
use shoal_files::writable_dirs::Written;

/// The data needed to restrict symlinks during a copy. A symlink in a mount may point only to paths
/// that its possible creator could access.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub struct Origins {
    /// The path of the node's record of container-writable directories ([`Written`]).
    pub list: PathBuf,
    /// The mounts as `(container path, host directory)` pairs.
    pub mounts: Vec<(PathBuf, PathBuf)>,
}

impl Origins {
    /// Returns each mount target with the record's entries relative to its source. Must be called
    /// before the chroot.
    pub(super) fn written(&self) -> io::Result<Vec<(PathBuf, Written)>> {
        let all = Written::read(&self.list)?;
        let of_mount = |(target, source): &(PathBuf, PathBuf)| {
            let source = source.canonicalize().ok()?;
            let mut parts = all.within(&source);
            parts.folders.extend(all.folders.contains(&source).then(PathBuf::new));
            Some((target.clone(), parts))
        };
        Ok(self.mounts.iter().filter_map(of_mount).collect())
    }
}
