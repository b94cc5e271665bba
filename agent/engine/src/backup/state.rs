//! The repository with the cluster state and the images (docs/internals/backups.md#backup-runs).
//!
//! A snapshot has the backup file `state`, one directory per image in `images`, and the blobs of the
//! built-in registry in `registry`. Its tags describe the backup, so a listing reads no files.

mod images;
mod labels;

use std::collections::BTreeSet;
use std::io;

use futures_util::future::BoxFuture;
use shoal_image::ImageError;
use shoal_proto::v1::{
    BackupJob, BackupPolicy, BackupRepository, BackupSecrets, BackupSummary,
    ProbeRepositoryResponse, ReadBackupsResponse, SaveStateJob, SavedState,
};

use super::restic::Restic;
use super::{Backup, BackupError, Source};
use crate::helper::MountAccess;
use crate::helper::scratch::Scratch;
use crate::node::Node;

const STATE_FILE: &str = "state";

/// Why the repository of the cluster state cannot be read or written.
#[derive(Debug, thiserror::Error)]
pub enum StateError {
    /// The repository does not exist.
    #[error("there are no cluster backups in {0}")]
    Missing(String),
    /// The repository has another password.
    #[error("the recovery key does not open {0}")]
    WrongKey(String),
    /// The repository can be read, but not written.
    #[error("cannot write to the repository; check the permissions of its credentials: {0}")]
    ReadOnly(Box<dyn std::error::Error + Send + Sync>),
    /// restic failed.
    #[error(transparent)]
    Restic(Box<dyn std::error::Error + Send + Sync>),
    /// An image cannot be read or stored.
    #[error(transparent)]
    Image(#[from] ImageError),
    /// A temporary file cannot be read or written.
    #[error("cannot access the backup's temporary files in the data directory: {0}")]
    Io(#[from] io::Error),
}

impl From<BackupError> for StateError {
    fn from(error: BackupError) -> Self {
        match error {
            BackupError::NoRepository { location, .. } => Self::Missing(location),
            BackupError::WrongPassword { location, .. } => Self::WrongKey(location),
            other => Self::Restic(Box::new(other)),
        }
    }
}

/// The restic repository with the cluster state and the images, as seen from one node.
pub struct StateRepository {
    node: Node,
    location: String,
    secrets: BackupSecrets,
}

impl StateRepository {
    /// Refers to the repository at `location` without accessing it.
    #[must_use]
    pub fn new(node: &Node, location: &str, secrets: &BackupSecrets) -> Self {
        Self { node: node.clone(), location: location.to_owned(), secrets: secrets.clone() }
    }

    /// Lists the backups, oldest first. Several snapshots may claim to be the same backup.
    ///
    /// # Errors
    ///
    /// Fails if the repository is missing or unreachable, or has another password.
    pub fn list(&self) -> BoxFuture<'_, Result<Vec<BackupSummary>, StateError>> {
        Box::pin(async { Ok(self.list_with_warnings().await?.backups) })
    }

    /// Works like [`Self::list`], and also warns about snapshots that cannot be read.
    ///
    /// # Errors
    ///
    /// Fails like [`Self::list`].
    pub fn list_with_warnings(&self) -> BoxFuture<'_, Result<ReadBackupsResponse, StateError>> {
        Box::pin(async {
            let listed = super::list(&self.node, &self.location, &self.secrets).await?;
            let warnings = listed.warnings();
            Ok(ReadBackupsResponse { backups: labels::backups(listed.snapshots), warnings })
        })
    }

    /// Returns the backup file in a snapshot, which the manager has encrypted.
    ///
    /// # Errors
    ///
    /// Fails if the snapshot cannot be read.
    pub fn read_state<'a>(
        &'a self,
        snapshot: &'a str,
    ) -> BoxFuture<'a, Result<Vec<u8>, StateError>> {
        Box::pin(async move {
            let Self { node, location, secrets } = self;
            let scratch = Scratch::new(&node.data_dir);
            let dir = scratch.subdir("state").map_err(BackupError::from)?;
            super::extract(node, location, secrets, snapshot, &[STATE_FILE], &dir).await?;
            Ok(tokio::fs::read(dir.join(STATE_FILE)).await?)
        })
    }

    /// Stores those of the named images that a snapshot has and this node lacks. Without names,
    /// stores all images and the built-in registry's blobs. Returns the stored images.
    ///
    /// # Errors
    ///
    /// Fails if the snapshot cannot be read, or the disk is full.
    pub fn restore_images<'a>(
        &'a self,
        snapshot: &'a str,
        names: &'a [String],
    ) -> BoxFuture<'a, Result<Vec<String>, StateError>> {
        Box::pin(async move {
            let Self { node, location, secrets } = self;
            let paths = images::needed_paths(node, names);
            if paths.is_empty() {
                return Ok(Vec::new());
            }
            let paths: Vec<&str> = paths.iter().map(String::as_str).collect();
            let scratch = Scratch::new(&node.data_dir);
            let dir = scratch.subdir("state").map_err(BackupError::from)?;
            super::extract(node, location, secrets, snapshot, &paths, &dir).await?;
            images::restore(node, &dir).await
        })
    }

    /// Opens the repository. Only a write shows what S3 credentials permit, so a remote repository is
    /// also created or locked.
    pub(crate) async fn probe(&self) -> Result<ProbeRepositoryResponse, StateError> {
        let (missing, wrong_password) = match self.list().await {
            Ok(_) => (false, false),
            Err(StateError::Missing(_)) => (true, false),
            Err(StateError::WrongKey(_)) => (false, true),
            Err(error) => return Err(error),
        };

        let is_host_dir = self.location.starts_with('/');
        if !wrong_password && !is_host_dir {
            let restic =
                Restic::new(&self.node, &self.location, &self.secrets, MountAccess::Write)?;
            let written = match missing {
                true => restic.init().await,
                // This command is cheap, and writes a lock.
                false => restic.run(&["key", "list"]).await.map(drop),
            };
            match written {
                Ok(()) | Err(BackupError::Locked(_)) => {}
                Err(error) => return Err(StateError::ReadOnly(Box::new(error))),
            }
        }

        Ok(ProbeRepositoryResponse { missing, wrong_password })
    }

    /// Writes one snapshot with the backup file `state` and all images of `job` that are available.
    pub(crate) async fn save(
        &self,
        job: SaveStateJob,
        state: Vec<u8>,
    ) -> Result<SavedState, StateError> {
        let mut summary = job.backup.clone().unwrap_or_default();
        let parameters = self.parameters(&job, &summary);
        let backup = Backup::open(&self.node, &parameters, &self.secrets, &summary.id)?;
        backup.prepare().await?;

        let scratch = Scratch::new(&self.node.data_dir);
        let dir = scratch.subdir("state").map_err(BackupError::from)?;
        let saved = images::write(&self.node, &job, &dir).await?;
        tokio::fs::write(dir.join(STATE_FILE), state).await?;
        let missing =
            job.images.iter().filter(|image| saved.missing_images.contains_key(&image.name));
        for image in missing {
            let stacks: BTreeSet<&str> = image.stacks.iter().map(String::as_str).collect();
            for stack in if stacks.is_empty() { BTreeSet::from([""]) } else { stacks } {
                summary.add_failure(stack, &format!("cannot save image {}", image.name));
            }
        }
        let mut source = Source::new(&dir);
        source.labels = labels::of(&summary);
        // Linking a blob changes its ctime, but never its contents.
        source.flags = &["--ignore-ctime"];
        if summary.incomplete || !saved.missing_images.is_empty() {
            // Such a snapshot never expires the last complete backup.
            source.inconsistency = "a volume or an image is missing".to_owned();
        }
        let result = backup.save(source).await?;
        Ok(SavedState { result: Some(result), ..saved })
    }

    fn parameters(&self, job: &SaveStateJob, backup: &BackupSummary) -> BackupJob {
        let repository = BackupRepository { location: self.location.clone(), ..Default::default() };
        let policy = job.policy.clone().unwrap_or_default();
        BackupJob {
            policy: Some(BackupPolicy { repository: Some(repository), ..policy }),
            instance: backup.instance.clone(),
            history: backup.instance.clone(),
            run_id: backup.id.clone(),
            retention_group: BackupSummary::retention_group(&backup.stack),
            ..BackupJob::default()
        }
    }
}
