//! The steps of backups and restores.

use std::io::{self, Write};

use rustix::fs::syncfs;
use shoal_files::{SafeDir, atomic, mirror};
use shoal_proto::v1::{BackupJob, BackupSecrets, VolumeOperationKind, VolumePhase};

use super::{Job, StepError};
use crate::engine::backup::{self, Backup};

fn parameters(job: &Job) -> Result<(&BackupJob, &BackupSecrets), StepError> {
    job.operation
        .backup
        .as_ref()
        .zip(job.step.backup_secrets.as_ref())
        .ok_or(StepError::NotAssigned)
}

/// Runs a step of a backup. An offline backup prepares the repository before the users stop, and
/// passes on any warning as the outcome of that step.
pub(super) async fn back_up(job: &Job) -> Result<String, StepError> {
    let (parameters, secrets) = parameters(job)?;
    let dir = job.current_dir(job.volume())?;
    let backup = Backup::open(job.node(), parameters, secrets)?;
    let warning = match (job.operation.kind(), job.operation.phase()) {
        (VolumeOperationKind::Backup, _) => backup.prepare().await?,
        (_, VolumePhase::Online) => return Ok(backup.prepare().await?.unwrap_or_default()),
        _ => Some(job.operation.outcome.clone()).filter(|warning| !warning.is_empty()),
    };
    Ok(backup.save(job.volume(), &dir, warning).await?)
}

/// Fills the staging directory from a snapshot and syncs it.
pub(super) async fn restore(job: &Job) -> Result<String, StepError> {
    let (parameters, secrets) = parameters(job)?;
    // After an agent restart, the leader may still commit the report of the previous run. Starting
    // over would then make an incomplete copy current.
    let marker = job.node().volumes.restored_marker(&job.operation.id);
    match tokio::fs::read_to_string(&marker).await {
        Err(error) if error.kind() == io::ErrorKind::NotFound => {}
        snapshot => return Ok(snapshot?),
    }
    let dir = job.empty_staging_dir(job.volume()).await?;
    let snapshot = backup::restore(job.node(), parameters, secrets, &dir).await?;
    job.blocking(move |_| {
        let root = SafeDir::from_path(&dir)?;
        mirror::neutralize_devices(&root)?;
        syncfs(&root).map_err(io::Error::from)?;
        atomic::replace(&marker, |file| file.write_all(snapshot.as_bytes()))?;
        Ok(snapshot)
    })
    .await
}
