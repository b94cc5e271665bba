//! Reports which paths of the host have data.

use std::fs;
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;

use shoal_proto::v1::{FindHostPathsRequest, FindHostPathsResponse};
use tokio::sync::Semaphore;

use super::VolumeOps;
use crate::ops::OpError;

/// Limits the threads that an unresponsive file server can block.
static SEARCHES: Semaphore = Semaphore::const_new(4);

impl VolumeOps {
    pub(crate) async fn find_host_paths(
        &self,
        request: FindHostPathsRequest,
    ) -> Result<FindHostPathsResponse, OpError> {
        let permit = SEARCHES.acquire().await;
        self.blocking(move |standalone| {
            let _permit = permit;
            // Device and inode numbers identify a file only on one running kernel.
            let host = fs::read_to_string("/proc/sys/kernel/random/boot_id");
            let host = host.unwrap_or_else(|_| standalone.node().id.to_string());

            let found = request.paths.into_iter().filter_map(|path| {
                let (device, inode) = find_data(Path::new(&path))?;
                Some((path, format!("{}/{device}/{inode}", host.trim())))
            });
            Ok(FindHostPathsResponse { found: found.collect() })
        })
        .await
    }
}

/// Returns the device and inode numbers of `path` if it is a file or directory with contents.
fn find_data(path: &Path) -> Option<(u64, u64)> {
    let metadata = fs::metadata(path).ok().filter(|_| path.is_absolute())?;
    let has_data = if metadata.is_dir() {
        // A new ext4 filesystem has this directory.
        fs::read_dir(path).ok()?.flatten().any(|entry| entry.file_name() != "lost+found")
    } else {
        metadata.is_file() && metadata.len() > 0
    };
    has_data.then(|| (metadata.dev(), metadata.ino()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn empty_files_and_new_filesystems_have_no_data() {
        let root = tempfile::tempdir().unwrap();
        for dir in ["empty", "disk/lost+found", "db"] {
            fs::create_dir_all(root.path().join(dir)).unwrap();
        }
        fs::write(root.path().join("db/rows"), "1").unwrap();
        fs::write(root.path().join("touched"), "").unwrap();

        let mut names = vec!["missing", "empty", "disk", "touched", "db", "db/rows"];
        names.retain(|name| find_data(&root.path().join(name)).is_some());
        assert_eq!(names, ["db", "db/rows"]);
    }
}
