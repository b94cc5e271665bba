//! Lets the deploy of a commit ask the engine for more of its files, submodules and LFS files.

use std::path::{Path, PathBuf};

use shoal_deploy::checkout::Fetcher;
use shoal_engine::{CommitArchive, FetchError, SubmoduleError};
use shoal_manager::git::{GitError, GitRemote};
use shoal_proto::StatusExt as _;
use shoal_proto::git_lfs::LfsFile;
use shoal_proto::v1::ErrorReason;
use tonic::Status;

pub(super) struct ArchiveFetcher {
    pub(super) archive: CommitArchive,
    /// Has the token that no error may show.
    pub(super) remote: GitRemote,
    /// The source's grants, which name the submodules that its credentials may read.
    pub(super) grants: Vec<String>,
}

impl ArchiveFetcher {
    fn status(&self, error: &FetchError) -> Status {
        let status = match super::convert(&self.remote, error) {
            GitError::Permanent(message) => Status::failed_precondition(message),
            GitError::Transient(message) => Status::unavailable(message),
        };
        match error {
            FetchError::Submodule(SubmoduleError::NotGranted { grant, .. }) => {
                status.with_object(ErrorReason::PermissionRequired, "grant", grant)
            }
            _ => status,
        }
    }
}

#[tonic::async_trait(?Send)]
impl Fetcher for ArchiveFetcher {
    async fn export(&mut self, paths: Vec<PathBuf>) -> Result<(), Status> {
        let exported = self.archive.export(&paths).await;
        exported.map_err(|error| self.status(&error))
    }

    async fn add_submodule(&mut self, path: &Path) -> Result<(), Status> {
        let added = self.archive.add_submodule(path, &self.grants).await;
        added.map_err(|error| self.status(&error))
    }

    async fn add_lfs_files(&mut self, files: Vec<LfsFile>) -> Result<(), Status> {
        let added = self.archive.add_lfs_files(files).await;
        added.map_err(|error| self.status(&error))
    }
}
