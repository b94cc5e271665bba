//! Asks a node what a task would do to each file of a volume.
//!
//! The list of a large path would cost far more than a change to it. The node therefore first compares
//! checksums of groups of files, and receives only the groups that differ.

use std::collections::BTreeMap;
use std::time::Duration;

use shoal_proto::v1::{
    CompareVolumeFilesRequest, CompareVolumeFilesResponse, FileAction, VolumeFile, VolumeFiles,
};
use shoal_proto::volume::file_image::{self, GROUPS, group_of};
use shoal_rpc::client::Client;
use tonic::{Code, Status};

/// How long a node may take for one request.
const COMPARE_TIMEOUT: Duration = Duration::from_secs(60);
/// Number of files beyond which a request takes no further group.
const MAX_BATCH_FILES: usize = 4000;

/// The action that a task would take on each file of a mount, by the file's path.
pub(super) type FileActions = Vec<(String, FileAction)>;

/// Sends `request` to `node`, in several parts if its files are in an image.
pub(super) async fn compare(
    mut node: Client,
    mut request: CompareVolumeFilesRequest,
) -> Result<FileActions, Status> {
    let mut requests = Vec::new();
    if request.has_image {
        let files = request.files.take().unwrap_or_default().files;
        let groups = groups_to_compare(&mut node, &request, &files).await?;
        for (groups, files) in batches(files, &groups) {
            let files = Some(VolumeFiles { files });
            requests.push(CompareVolumeFilesRequest { groups, files, ..request.clone() });
        }
    } else {
        requests.push(request);
    }

    let mut actions = Vec::new();
    for request in requests {
        for (path, action) in call(&mut node, request).await?.actions {
            // An action that this version does not know counts as a conflict, which stops the deploy.
            actions.push((path, FileAction::try_from(action).unwrap_or(FileAction::Conflict)));
        }
    }
    actions.sort();
    Ok(actions)
}

async fn groups_to_compare(
    node: &mut Client,
    request: &CompareVolumeFilesRequest,
    files: &[VolumeFile],
) -> Result<Vec<u32>, Status> {
    // A host path has no records, and an overwrite also applies to files that match theirs.
    let overwrites = request.choices.as_ref().is_some_and(|choices| !choices.overwrite.is_empty());
    if overwrites || request.name.starts_with('/') {
        return Ok(Vec::from_iter(0..GROUPS));
    }

    let request =
        CompareVolumeFilesRequest { group_checksums: checksums(files), ..request.clone() };
    Ok(call(node, request).await?.changed_groups)
}

fn checksums(files: &[VolumeFile]) -> Vec<u64> {
    let versions = files.iter().map(|file| (&*file.path, &*file.digest, file.is_executable()));
    file_image::group_checksums(versions)
}

/// Divides `groups` among requests, and returns the groups and the files of each.
fn batches(files: Vec<VolumeFile>, groups: &[u32]) -> Vec<(Vec<u32>, Vec<VolumeFile>)> {
    let valid = groups.iter().filter(|group| **group < GROUPS);
    let mut by_group: BTreeMap<u32, Vec<VolumeFile>> =
        valid.map(|group| (*group, Vec::new())).collect();
    for file in files {
        if let Some(members) = by_group.get_mut(&group_of(&file.path)) {
            members.push(file);
        }
    }

    let mut batches: Vec<(Vec<u32>, Vec<VolumeFile>)> = Vec::new();
    for (group, members) in by_group {
        match batches.last_mut() {
            Some((groups, files)) if files.len() < MAX_BATCH_FILES => {
                groups.push(group);
                files.extend(members);
            }
            _ => batches.push((vec![group], members)),
        }
    }
    batches
}

async fn call(
    node: &mut Client,
    request: CompareVolumeFilesRequest,
) -> Result<CompareVolumeFilesResponse, Status> {
    let compared =
        tokio::time::timeout(COMPARE_TIMEOUT, node.volumes.compare_volume_files(request));
    match compared.await.map_err(|_| Status::unavailable("its node does not respond"))? {
        // No task has created the volume yet.
        Err(status) if status.code() == Code::NotFound => Ok(CompareVolumeFilesResponse::default()),
        response => Ok(response?.into_inner()),
    }
}
