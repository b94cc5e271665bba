//! Compares a commit's files with a checkout on this node, and never writes there
//! (docs/internals/project-files.md#delivery-to-volumes).
//!
//! A record outside the checkout lists the files of the last deployed commit. Only that list tells a
//! file that a commit has deleted from one that a task has created.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::path::{Path, PathBuf};

use rustix::fs::FileType;
use shoal_files::{SafeDir, atomic, kind, split};
use shoal_proto::v1::{CompareVolumeFilesRequest, FileAction};
use shoal_proto::volume::file_image::group_of;
use shoal_proto::volume::file_name;

use super::disk::{self, Found};
use super::{Examiner, MAX_RECORD_BYTES, requested_files};

/// Directory among the volumes that has the records.
const RECORDS_DIR: &str = ".committed-files";

/// Returns the path of the record for the request's host path and stack. Stacks that share a checkout
/// may deploy different commits, and keep different files.
pub(super) fn record_path(volumes_dir: &Path, request: &CompareVolumeFilesRequest) -> PathBuf {
    let key = format!("{}:{}", request.name, request.stack);
    volumes_dir.join(RECORDS_DIR).join(file_name(&key))
}

/// Returns the files of the request that differ in the host path that it names, and the recorded files
/// that only the host path still has. Nothing records which side has changed a file, so each
/// difference is a conflict.
pub(super) fn compare(
    record_file: &Path,
    request: &CompareVolumeFilesRequest,
) -> io::Result<BTreeMap<String, FileAction>> {
    let root = SafeDir::from_path(Path::new("/"))?;
    let mut examiner = Examiner::new(&root, request);
    let mut deleted = read_record(record_file)?;
    let groups = BTreeSet::from_iter(request.groups.iter().copied());
    deleted.retain(|name| is_selected(&groups, name));

    let mut actions = BTreeMap::new();
    for file in requested_files(request) {
        deleted.remove(&file.path);
        let found = examiner.examine(&locate(request, &file.path)?)?;
        if !matches!(found, Found::File { digest, .. } if digest == file.digest) {
            actions.insert(file.path.clone(), FileAction::Conflict);
        }
    }

    for name in deleted {
        if has_file(&root, &locate(request, &name)?) {
            actions.insert(name, FileAction::Delete);
        }
    }
    Ok(actions)
}

/// Replaces the recorded files of the request's groups with those of its files that the host path has.
pub(super) fn record(record_file: &Path, request: &CompareVolumeFilesRequest) -> io::Result<()> {
    let root = SafeDir::from_path(Path::new("/"))?;
    let saved = read_record(record_file)?;
    let groups = BTreeSet::from_iter(request.groups.iter().copied());

    let mut names = saved.clone();
    names.retain(|name| !is_selected(&groups, name));
    for file in requested_files(request) {
        if has_file(&root, &locate(request, &file.path)?) {
            names.insert(file.path.clone());
        }
    }
    if names == saved {
        return Ok(());
    }

    let text = serde_json::to_vec(&names)?;
    if text.len() > MAX_RECORD_BYTES {
        return Err(io::Error::other("the path has too many project files"));
    }
    atomic::write(record_file, text).map_err(io::Error::other)
}

fn read_record(record_file: &Path) -> io::Result<BTreeSet<String>> {
    let text = atomic::read(record_file).map_err(io::Error::other)?;
    Ok(serde_json::from_str(text.as_deref().unwrap_or("[]"))?)
}

/// Returns whether a request for `groups` covers the file `name`.
fn is_selected(groups: &BTreeSet<u32>, name: &str) -> bool {
    groups.is_empty() || groups.contains(&group_of(name))
}

/// Returns the path of the file `name` relative to the host's root directory.
fn locate(request: &CompareVolumeFilesRequest, name: &str) -> io::Result<PathBuf> {
    disk::join(request.name.trim_start_matches('/'), name)
}

/// Returns whether anything but a directory is at `path`.
fn has_file(root: &SafeDir, path: &Path) -> bool {
    let (parent, name) = split(path);
    let found = root.open_dir_nofollow(parent).and_then(|dir| dir.lstat(name));
    found.is_ok_and(|stat| kind(&stat) != FileType::Directory)
}
