//! The steps of backups and restores.

use std::fs::File;
use std::io;

use rustix::fs::syncfs;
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
    let dir = job.empty_staging_dir(job.volume()).await?;
    let snapshot = backup::restore(job.node(), parameters, secrets, &dir).await?;
    job.blocking(move |_| Ok(syncfs(File::open(dir)?).map_err(io::Error::from)?)).await?;
    Ok(snapshot)
}
