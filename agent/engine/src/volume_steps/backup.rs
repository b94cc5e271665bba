//! The steps of backups and restores.

use std::io::{self, Write};
use std::path::Path;

use rustix::fs::syncfs;
use shoal_files::{SafeDir, atomic, mirror};
use shoal_proto::v1::{BackupJob, BackupSecrets, VolumeOperationKind, VolumePhase};

use super::{Job, StepError};
use crate::backup::{self, Backup};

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
    let marker = job.node().volumes.restored_marker(&job.operation.id);
    unless_restored(&marker, async {
        let dir = job.empty_staging_dir(job.volume()).await?;
        let snapshot = backup::restore(job.node(), parameters, secrets, &dir).await?;
        let marker = marker.clone();
        job.blocking(move |_| finish_restore(&dir, &marker, snapshot)).await
    })
    .await
}

/// Runs `stage` unless an earlier run has finished, and returns the snapshot's ID.
///
/// After an agent restart, the leader may still commit the report of the previous run. Starting
/// over would then make an incomplete copy current.
async fn unless_restored(
    marker: &Path,
    stage: impl Future<Output = Result<String, StepError>>,
) -> Result<String, StepError> {
    match tokio::fs::read_to_string(marker).await {
        Err(error) if error.kind() == io::ErrorKind::NotFound => stage.await,
        snapshot => Ok(snapshot?),
    }
}

/// Makes the restored data in `dir` safe and durable, and then writes the marker.
fn finish_restore(dir: &Path, marker: &Path, snapshot: String) -> Result<String, StepError> {
    let root = SafeDir::from_path(dir)?;
    mirror::neutralize_devices(&root)?;
    syncfs(&root).map_err(io::Error::from)?;
    atomic::replace(marker, |file| file.write_all(snapshot.as_bytes()))?;
    Ok(snapshot)
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    #[tokio::test]
    async fn only_an_unfinished_restore_starts_over() {
        // Syncing tmpfs does not wait for the writes of other tests.
        let dir = tempfile::tempdir_in("/dev/shm").unwrap();
        let (marker, file) = (dir.path().join("marker"), dir.path().join("file"));
        let interrupted = || async {
            fs::write(&file, "partial").unwrap();
            Err::<String, _>(StepError::DiskFull)
        };
        let complete = async {
            fs::write(&file, "complete").unwrap();
            finish_restore(dir.path(), &marker, "snapshot".to_owned())
        };
        unless_restored(&marker, interrupted()).await.unwrap_err();
        assert_eq!(unless_restored(&marker, complete).await.unwrap(), "snapshot");
        assert_eq!(unless_restored(&marker, interrupted()).await.unwrap(), "snapshot");
        assert_eq!(fs::read_to_string(&file).unwrap(), "complete");
    }
}
