//! Backs up and restores volumes with restic (docs/internals/backups.md).
//!
//! Every function may be cancelled by dropping its future, and may be repeated. A snapshot holds
//! either the volume's files in `/data`, or the file `/dump/dump`.

mod dump;
mod earlier_keys;
mod error;
mod load;
mod locks;
mod restic;
mod save;
mod secrets;
mod snapshots;
pub(crate) mod state;
mod watchdog;

use std::io::Read;
use std::path::Path;
use std::time::Duration;

use shoal_files::SafeDir;
use shoal_files::free_space::has_free_space;
use shoal_proto::v1::{BackupJob, BackupSecrets, VolumeSnapshot};
use shoal_proto::volume::snapshot::{SelectError, select};

use super::helper::MountAccess;
use super::node::Node;
use super::volume::MAX_RECORD_BYTES;
pub(crate) use error::BackupError;
pub(crate) use load::{Staged, load};
use restic::Restic;
pub(crate) use save::{Backup, Source};

const FILES_DIR: &str = "/data";
const DUMP_DIR: &str = "/dump";
/// The directory in a snapshot for what the node stores next to a volume's files.
const METADATA_DIR: &str = "/shoal";
/// The record of the delivered project files, in [`METADATA_DIR`].
const DELIVERED_FILES: &str = "project-files.json";
/// Makes a check read this much randomly chosen data.
const READ_SAMPLE: &str = "--read-data-subset=256M";
const DISK_CHECK_INTERVAL: Duration = Duration::from_millis(100);

fn location(job: &BackupJob) -> &str {
    let repository = job.policy.as_ref().and_then(|policy| policy.repository.as_ref());
    repository.map_or("", |repository| &repository.location)
}

/// Lists the snapshots in the repository at `location`, oldest first.
pub(crate) async fn list(
    node: &Node,
    location: &str,
    secrets: &BackupSecrets,
) -> Result<Vec<VolumeSnapshot>, BackupError> {
    earlier_keys::list_all(&Restic::new(node, location, secrets, MountAccess::Read)?).await
}

/// Restores a snapshot into the empty directory `dir` and verifies the files. A dump becomes the
/// file `dump`.
/// Also returns the snapshot's record of delivered project files, which may be empty.
pub(crate) async fn restore(
    node: &Node,
    job: &BackupJob,
    secrets: &BackupSecrets,
    dir: &Path,
) -> Result<(VolumeSnapshot, Vec<u8>), BackupError> {
    let restic = Restic::new(node, location(job), secrets, MountAccess::Read)?;
    let listed = earlier_keys::list_all(&restic).await?;
    let snapshot = select(&listed, &job.snapshot, &job.instance)?.clone();
    if snapshot.dump && !job.accept_dump {
        return Err(BackupError::IsDump(snapshot.id));
    }
    let root = if snapshot.dump { DUMP_DIR } else { FILES_DIR };
    let restic = earlier_keys::holder(&restic, &snapshot.id).await?;
    download(restic, &snapshot.id, root, &[], dir).await?;
    let metadata = restic.metadata_dir()?;
    let delivered = tokio::task::block_in_place(|| read_delivered_files(&metadata));
    Ok((snapshot, delivered.unwrap_or_default()))
}

/// Reads a downloaded record, which in a forged snapshot may be a symlink or have any size.
fn read_delivered_files(dir: &Path) -> Option<Vec<u8>> {
    let file = SafeDir::from_path(dir).ok()?.open_file_checked(DELIVERED_FILES.as_ref()).ok()??;
    let mut record = Vec::new();
    file.take(MAX_RECORD_BYTES as u64).read_to_end(&mut record).ok().map(|_| record)
}

/// Restores some files of a snapshot into `dir`. `paths` are relative to the saved directory. If
/// there are none, restores all files.
pub(crate) async fn extract(
    node: &Node,
    location: &str,
    secrets: &BackupSecrets,
    snapshot_id: &str,
    paths: &[&str],
    dir: &Path,
) -> Result<(), BackupError> {
    let restic = Restic::new(node, location, secrets, MountAccess::Read)?;
    let restic = earlier_keys::holder(&restic, snapshot_id).await?;
    download(restic, snapshot_id, FILES_DIR, paths, dir).await
}

/// Restores `paths` below `root` in the snapshot `id`, or all of `root`, into `dir`.
async fn download(
    restic: &Restic<'_>,
    id: &str,
    root: &str,
    paths: &[&str],
    dir: &Path,
) -> Result<(), BackupError> {
    let _reading = restic.local.data.read().await;

    // Name what to restore, because a forged snapshot can contain other paths than it declares,
    // such as files in /proc.
    let includes: Vec<String> = match paths {
        [] => {
            vec![format!("--include={root}"), format!("--include={METADATA_DIR}/{DELIVERED_FILES}")]
        }
        _ => paths.iter().map(|path| format!("--include={root}/{path}")).collect(),
    };

    let mut args = vec!["restore", "--no-lock", "--quiet", "--verify", "--target=/"];
    args.extend(includes.iter().map(String::as_str));
    // Available since restic 0.15.
    if restic.run(&["restore", "--help"]).await?.contains("--sparse") {
        args.push("--sparse");
    }
    args.extend(["--", id]);

    tokio::select! {
        done = restic.output(&args, Some((dir, root, MountAccess::Write))) => done?.success().map(drop),
        () = until_disk_full(dir) => Err(BackupError::DiskFull),
    }
}

/// Deletes snapshots of any owner. Deletes none unless all exist.
pub(crate) async fn delete(
    node: &Node,
    location: &str,
    secrets: &BackupSecrets,
    ids: &[String],
) -> Result<(), BackupError> {
    let restic = Restic::new(node, location, secrets, MountAccess::Write)?;
    let listed = earlier_keys::list_all(&restic).await?;
    if let Some(id) = ids.iter().find(|id| listed.iter().all(|snapshot| snapshot.id != **id)) {
        return Err(BackupError::NoSnapshot(id.clone()));
    }
    earlier_keys::delete(&restic, ids).await
}

/// Verifies a repository's structure and a sample or all of its data. Returns the damage, if any.
///
/// Takes no restic lock, which would make backups fail during the check and after a crash.
pub(crate) async fn check(
    node: &Node,
    location: &str,
    secrets: &BackupSecrets,
    read_all: bool,
) -> Result<Option<String>, BackupError> {
    let restic = Restic::new(node, location, secrets, MountAccess::Read)?;
    let mut outcome = check_one(&restic, read_all).await;
    for earlier in &restic.earlier {
        let is_intact = matches!(outcome, Ok(None));
        if is_intact || has_no_snapshots(&outcome) {
            let next = check_one(earlier, read_all).await;
            if !has_no_snapshots(&next) {
                outcome = next;
            }
        }
    }
    outcome
}

fn has_no_snapshots(outcome: &Result<Option<String>, BackupError>) -> bool {
    matches!(
        outcome,
        Err(BackupError::NoRepository { .. } | BackupError::Select(SelectError::Empty))
    )
}

/// Checks the repository of one recovery key.
async fn check_one(restic: &Restic<'_>, read_all: bool) -> Result<Option<String>, BackupError> {
    let _reading = restic.local.data.read().await;
    let before = snapshots::list(restic).await?;
    if before.is_empty() {
        return Err(SelectError::Empty.into());
    }

    let args =
        ["check", "--no-lock", "--quiet", if read_all { "--read-data" } else { READ_SAMPLE }];
    let done = restic.output(&args, None).await?;
    if done.code != restic::EXIT_FAILURE {
        return done.success().map(|_| None);
    }

    // The check also fails if the server has gone away, or if another node has deleted data.
    let after = snapshots::list(restic).await?;
    match before.iter().all(|snapshot| after.contains(snapshot)) {
        true => Ok(Some(done.message)),
        false => Err(BackupError::Busy),
    }
}

/// Waits until only the space that is reserved for running containers is left.
async fn until_disk_full(dir: &Path) {
    while rustix::fs::statvfs(dir).ok().is_none_or(|disk| has_free_space(&disk)) {
        tokio::time::sleep(DISK_CHECK_INTERVAL).await;
    }
}
