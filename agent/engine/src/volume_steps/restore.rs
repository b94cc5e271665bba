//! The step that fills the staging directories of a restore.

use std::collections::BTreeMap;
use std::io::{self, Write};
use std::path::{Path, PathBuf};

use futures_util::future::try_join_all;
use prost::Message;
use rustix::fs::syncfs;
use shoal_files::{SafeDir, atomic, tree_sync};
use shoal_proto::v1::{BackupResult, DumpLoader};
use tokio::sync::Semaphore;

use super::{Job, StepError};
use crate::backup::{self, BackupError, Restored, SavedLog, Staged};
use crate::postgres;

/// The only file in the snapshot of a dump.
const DUMP_FILE: &str = "dump";
/// Maximum number of snapshots that one operation downloads at once.
const MAX_DOWNLOADS: usize = 3;

/// Downloads the snapshots, loads the dumps, replays the logs and syncs the result. Returns the first
/// snapshot's ID.
pub(super) async fn stage(job: &Job) -> Result<String, StepError> {
    let marker = job.node().volumes.restored_marker(&job.operation.id);
    unless_restored(&marker, async {
        let (mut dirs, mut snapshots) = (BTreeMap::new(), Vec::new());
        let permits = Semaphore::new(MAX_DOWNLOADS);
        let names = job.step.volumes.keys();
        let downloads: Vec<_> = names.clone().map(|name| download(job, name, &permits)).collect();
        for (name, (dir, restored, log)) in names.zip(try_join_all(downloads).await?) {
            dirs.insert(name.clone(), dir);
            snapshots.push((name, restored, log));
        }
        // A database may need the files of the other volumes.
        for (name, Restored { snapshot, warnings, .. }, log) in &snapshots {
            let mut result = BackupResult {
                snapshot_id: snapshot.id.clone(),
                warnings: warnings.clone(),
                ..BackupResult::default()
            };
            if snapshot.dump {
                result.warnings.extend(load(job, name, &mut dirs).await?);
            }
            if let Some((plan, log)) = job.parameters(name)?.0.replay.as_ref().zip(log.as_ref()) {
                result.warnings.extend(replay(job, name, log, &dirs).await?);
                result.replayed_until = plan.time;
            }
            if snapshot.inconsistent {
                result
                    .warnings
                    .push("the files were read while in use, and may be inconsistent".to_owned());
            }
            job.set_result(name, result);
        }
        let first =
            snapshots.first().map(|(_, first, _)| first.snapshot.id.clone()).unwrap_or_default();
        let marker = marker.clone();
        job.blocking(move |_| finish_restore(dirs.into_values(), &marker, first)).await
    })
    .await
}

/// Fills a volume's staging directory. Returns the directory, the snapshot and any log to replay.
async fn download(
    job: &Job,
    name: &str,
    permits: &Semaphore,
) -> Result<(PathBuf, Restored, Option<SavedLog>), StepError> {
    let _permit = permits.acquire().await;
    let (parameters, secrets) = job.parameters(name)?;
    let dir = job.empty_staging_dir(name).await?;
    let (restored, log) = tokio::try_join!(
        backup::restore(job.node(), parameters, secrets, &dir),
        backup::download_log(job.node(), name, (parameters, secrets))
    )?;
    let delivered = &restored.delivered_files;
    job.node().volumes.set_staged_delivered_files(&job.operation.id, name, delivered)?;
    Ok((dir, restored, log))
}

/// Replaces a staged dump with the files of the database that has loaded it. Returns any warning.
async fn load(
    job: &Job,
    name: &str,
    dirs: &mut BTreeMap<String, PathBuf>,
) -> Result<Option<String>, StepError> {
    let policy = job.parameters(name)?.0.policy.clone().unwrap_or_default();
    let Some(command) = &policy.load else {
        return Ok(Some(format!(
            "the snapshot is a dump that was not loaded, so no database can start on {name}; the \
             volume holds only the file \"{DUMP_FILE}\""
        )));
    };
    let failed = |reason| BackupError::Load { volume: name.to_owned(), reason };
    let loader = loader(job, name)
        .ok_or_else(|| failed(format!("service {} does not mount it", command.service)))?;
    let dir = SafeDir::from_path(dirs.get(name).ok_or(StepError::NotAssigned)?)?;
    let dump = dir.open_file_checked(DUMP_FILE.as_ref())?;
    let dump = dump.ok_or_else(|| failed("it is not a regular file".to_owned()))?;
    // The open file outlives its name.
    dirs.insert(name.to_owned(), job.empty_staging_dir(name).await?);
    let staged = Staged { target: name.to_owned(), dirs: dirs.clone() };
    Ok(backup::load(job.node(), (&policy, loader), staged, dump).await?)
}

/// Brings a staged snapshot to the time that the job asks for. Returns warnings.
async fn replay(
    job: &Job,
    name: &str,
    log: &SavedLog,
    dirs: &BTreeMap<String, PathBuf>,
) -> Result<Vec<String>, StepError> {
    let loader = loader(job, name).ok_or_else(|| BackupError::Replay {
        volume: name.to_owned(),
        reason: "it needs the image of the database's service; deploy the stack first".to_owned(),
    })?;
    let staged = Staged { target: name.to_owned(), dirs: dirs.clone() };
    Ok(backup::replay(job.node(), (job.parameters(name)?.0, log), loader, staged).await?)
}

fn loader(job: &Job, name: &str) -> Option<DumpLoader> {
    DumpLoader::decode(&job.step.loaders.get(name)?[..]).ok()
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

/// Makes the restored data in `dirs` safe and durable, and then writes the marker.
fn finish_restore(
    dirs: impl IntoIterator<Item = PathBuf>,
    marker: &Path,
    snapshot: String,
) -> Result<String, StepError> {
    for dir in dirs {
        let root = SafeDir::from_path(&dir)?;
        tree_sync::neutralize_devices(&root)?;
        postgres::reset_copy(&dir)?;
        syncfs(&root).map_err(io::Error::from)?;
    }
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
            finish_restore([dir.path().to_owned()], &marker, "snapshot".to_owned())
        };
        unless_restored(&marker, interrupted()).await.unwrap_err();
        assert_eq!(unless_restored(&marker, complete).await.unwrap(), "snapshot");
        assert_eq!(unless_restored(&marker, interrupted()).await.unwrap(), "snapshot");
        assert_eq!(fs::read_to_string(&file).unwrap(), "complete");
    }
}
