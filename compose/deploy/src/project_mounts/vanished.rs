//! Finds the mounted paths that a project has lost, usually by a rename that forgot the compose file.
//! Their services would start on an empty directory, and look healthy.

use std::io::ErrorKind;

use shoal_compose::{Errors, ProjectPath, Stack};
use shoal_proto::v1::{SourceMount, VolumeFiles};

use super::contents::Packed;
use super::plan::empty_directory;
use super::{Cluster, new_source_mount, tree_digest};
use crate::{DeployError, ProjectSource};

/// Fails if a path is missing whose files the previous deploy has delivered.
pub(super) fn check(
    source: &impl ProjectSource,
    stack: &Stack,
    cluster: &Cluster<'_>,
) -> Result<(), DeployError> {
    let mut errors = Errors::default();
    for path in stack.paths.iter().filter(|path| has_vanished(source, stack, cluster, path)) {
        let remedy = match source.git_sync() {
            Some(_) => {
                "commit a file such as .gitkeep in it, or store its files with the source \
                        (--secret-file PATH=FILE)"
            }
            None => "create the directory to deploy it empty",
        };
        errors.push(path.diagnostic(format!(
            "{} no longer exists, but services use its files; change or remove the mount, or {remedy}",
            path.path
        )));
    }
    errors.into_result(()).map_err(|errors| DeployError::InvalidProject { errors })
}

fn has_vanished(
    source: &impl ProjectSource,
    stack: &Stack,
    cluster: &Cluster<'_>,
    path: &ProjectPath,
) -> bool {
    let is_missing =
        source.is_dir(&path.path).is_err_and(|error| error.kind() == ErrorKind::NotFound);
    // Uploads and exports omit the paths that keep their deployed files.
    let is_omitted = source.inherited(&path.path).is_some() || source.is_omitted(&path.path);
    if !is_missing || is_omitted {
        return false;
    }

    let name = new_source_mount(source, stack, path).path;
    let is_from_git = source.git_sync().is_some();
    cluster.previous.iter().any(|old| old.path == name && loses_files(old, is_from_git))
}

/// Returns whether the tasks of `old` would lose the project's files if its path were missing.
fn loses_files(old: &SourceMount, is_from_git: bool) -> bool {
    if !old.volume.is_empty() {
        // Only a commit deletes what an earlier commit has delivered.
        let nothing = Packed::in_payload(VolumeFiles::default()).digest;
        is_from_git && old.is_committed && old.digest != nothing
    } else if !old.host_path.is_empty() {
        // A written path stays on its node. A commit replaces a read-only path with a copy.
        is_from_git && old.read_only && !old.stored_digest.is_empty()
    } else {
        old.digest != tree_digest(&empty_directory())
    }
}
