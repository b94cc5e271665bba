//! Maps a container's mounts to host directories, parts of which other containers may have written
//! to.

use std::io;
use std::path::{Path, PathBuf};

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
    /// Returns each mount target with the record's entries relative to its source. They are `None`
    /// if the source no longer resolves, such as after a rename. Must be called before the chroot.
    pub(super) fn writable_dirs(&self) -> io::Result<Vec<(PathBuf, Option<WritableDirs>)>> {
        let all = WritableDirs::read(&self.writable_dirs_file)?;
        let of_source = |source: &Path| {
            let source = source.canonicalize().ok()?;
            let mut parts = all.within(&source);
            // `within` omits the source itself. The empty path marks the whole mount as writable.
            if all.dirs.contains(&source) {
                parts.dirs.insert(PathBuf::new());
            }
            Some(parts)
        };
        Ok(self.mounts.iter().map(|(target, source)| (target.clone(), of_source(source))).collect())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn mount_with_renamed_source_is_listed_as_unknown() {
        let dir = tempfile::tempdir().unwrap();
        let source = dir.path().join("source");
        std::fs::create_dir(&source).unwrap();
        let sources = MountSources {
            writable_dirs_file: dir.path().join("written"),
            mounts: vec![("/data".into(), source.clone())],
            unconfined: Vec::new(),
        };
        let known = Some(WritableDirs::default());
        assert_eq!(sources.writable_dirs().unwrap(), [(PathBuf::from("/data"), known)]);

        std::fs::rename(&source, dir.path().join("renamed")).unwrap();
        assert_eq!(sources.writable_dirs().unwrap(), [(PathBuf::from("/data"), None)]);
    }
}
