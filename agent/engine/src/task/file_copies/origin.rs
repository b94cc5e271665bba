//! Reads a project path on the node from which it was copied.

use std::io;
use std::os::fd::AsRawFd;
use std::path::{Path, PathBuf};
use std::time::Duration;

use prost::Message;
use sha2::{Digest, Sha256};
use shoal_files::small_tree::{self, Limit};
use shoal_files::symlink_safe_path::open_no_symlinks;
use shoal_proto::Timestamp;
use shoal_proto::api::time::system_time;
use shoal_proto::v1::file_entry::Content;
use shoal_proto::v1::{FileEntry, FileTree, ReadProjectPathRequest, ReadProjectPathResponse};
use shoal_proto::volume::file_copy::{MAX_TREE_SIZE, TREE_ENTRY_OVERHEAD};

/// How long the files must have been unchanged, so that a certificate does not arrive without its key.
const QUIET_PERIOD: Duration = Duration::from_secs(3);

/// Returns the files of a path, unless the caller knows them. Blocks on file system access.
///
/// # Errors
///
/// Fails if the path cannot be read or is too large. Also fails if a part of it has become a symlink,
/// which a container could have planted.
pub(crate) fn read(request: &ReadProjectPathRequest) -> io::Result<ReadProjectPathResponse> {
    let path = Path::new(&request.path);
    let opened = open_no_symlinks(path)?;
    let fd_path = PathBuf::from(format!("/proc/self/fd/{}", opened.as_raw_fd()));
    let limit = Limit { bytes: MAX_TREE_SIZE, entry_overhead: TREE_ENTRY_OVERHEAD };
    let entries = small_tree::read(&fd_path, path, limit).map_err(io::Error::other)?;
    let tree = FileTree { entries: entries.into_iter().map(file_entry).collect() };

    let digest = hex::encode(Sha256::digest(tree.encode_without_times()));
    let mut times = tree.entries.iter().filter_map(|entry| entry.modified_at.as_ref());
    let is_changing =
        times.any(|time| system_time(time).elapsed().is_ok_and(|age| age < QUIET_PERIOD));
    if is_changing || digest == request.known_digest {
        return Ok(ReadProjectPathResponse::default());
    }
    Ok(ReadProjectPathResponse { digest, data: tree.encode_to_vec() })
}

fn file_entry(entry: small_tree::Entry) -> FileEntry {
    let small_tree::Entry { path, mode, uid, gid, modified_at: (seconds, nanos), content } = entry;
    let content = match content {
        small_tree::Content::Dir => None,
        small_tree::Content::Data(data) => Some(Content::Data(data)),
        small_tree::Content::Link(target) => Some(Content::Link(target)),
    };
    FileEntry { path, mode, uid, gid, modified_at: Some(Timestamp { seconds, nanos }), content }
}
