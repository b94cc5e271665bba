//! What a container's mounts are on the host, where other containers may have had only parts of them.

use std::io;
use std::path::PathBuf;

use serde::{Deserialize, Serialize};
use shoal_files::writable_dirs::Written;

/// What tells a copy how far a link in a mount may lead: no further than whoever may have made it could go.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub struct Origins {
    /// The node's list of the folders that containers have been able to write to ([`Written`]).
    pub list: PathBuf,
    /// Each target, and the host's folder that is mounted there.
    pub mounts: Vec<(PathBuf, PathBuf)>,
}

impl Origins {
    /// Each target, and what the list has of its folder, by paths from there. While the host's files are in view.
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
