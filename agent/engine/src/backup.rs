//! Backs up and restores volumes with restic (docs/internals/backups.md).
//!
//! Every function may be cancelled by dropping its future, and may be repeated. A snapshot holds
//! either the volume's files in `/data`, or the file `/dump/dump`.

mod dump;
mod earlier_keys;
mod error;
mod listing;
mod load;
mod locks;
mod refused_labels;
mod replay;
mod restic;
mod save;
mod secrets;
mod snapshots;
pub(crate) mod state;
mod watchdog;
mod xattrs;

use std::io::Read;
use std::path::Path;
use std::time::Duration;

use shoal_files::SafeDir;
use shoal_files::free_space::has_free_space;
use shoal_findings::program::Version;
use shoal_proto::v1::{BackupJob, BackupSecrets, VolumeSnapshot};
use shoal_proto::volume::snapshot::{SelectError, select};
use shoal_proto::volume::wal;

use super::helper::MountAccess;
use super::node::Node;
use super::volume::MAX_RECORD_BYTES;
pub(crate) use error::BackupError;
use listing::Listing;
pub(crate) use load::{Staged, load};
pub(crate) use replay::{SavedLog, download_log, replay};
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
/// The fatal errors with which `restic check` reports damage. Its exit code is the same if it could
/// not check at all.
const DAMAGE_VERDICTS: [&str; 3] =
    ["repository contains errors", "LoadIndex returned errors", "repository having size 0"];
/// The first releases of restic with `--sparse` and with `--exclude-xattr`.
const SPARSE_SINCE: Version = Version([0, 15, 0]);
const XATTR_FILTER_SINCE: Version = Version([0, 18, 0]);
const DISK_CHECK_INTERVAL: Duration = Duration::from_millis(100);

/// Returns the location of the job's repository.
pub(crate) fn location(job: &BackupJob) -> &str {
    let repository = job.policy.as_ref().and_then(|policy| policy.repository.as_ref());
    repository.map_or("", |repository| &repository.location)
}

/// Lists the snapshots in the repository at `location`, oldest first.
pub(crate) async fn list(
    node: &Node,
    location: &str,
    secrets: &BackupSecrets,
) -> Result<Listing, BackupError> {
    earlier_keys::list_all(&Restic::new(node, location, secrets, MountAccess::Read)?).await
}

/// The outcome of [`restore`].
pub(crate) struct Restored {
    pub(crate) snapshot: VolumeSnapshot,
    /// The snapshot's record of delivered project files, which may be empty.
    pub(crate) delivered_files: Vec<u8>,
    pub(crate) warnings: Vec<String>,
}

/// Restores a snapshot into the empty directory `dir` and verifies the files. A dump becomes the
/// file `dump`.
pub(crate) async fn restore(
    node: &Node,
    job: &BackupJob,
    secrets: &BackupSecrets,
    dir: &Path,
) -> Result<Restored, BackupError> {
    let restic = Restic::new(node, location(job), secrets, MountAccess::Read)?;
    let listed = earlier_keys::list_all(&restic).await?;
    let selected = select(&listed.snapshots, &job.snapshot, &job.instance);
    let snapshot = selected.cloned().map_err(|error| unless_unreadable(&listed, error.into()))?;
    if snapshot.dump && !job.accept_dump {
        return Err(BackupError::IsDump(snapshot.id));
    }
    let root = if snapshot.dump { DUMP_DIR } else { FILES_DIR };
    let restic = earlier_keys::holder(&restic, &snapshot.id).await?;
    download(restic, &snapshot.id, root, &[], dir).await?;
    let metadata = restic.metadata_dir()?;
    let delivered = tokio::task::block_in_place(|| read_delivered_files(&metadata));

    let mut warnings = listed.warnings();
    let unsupported = tokio::task::block_in_place(|| xattrs::restore(&metadata, dir))
        .map_err(|source| BackupError::Attributes { action: "restore", source })?;
    if unsupported > 0 {
        warnings.push(format!(
            "the filesystem does not support {unsupported} extended attributes of the files, such \
             as ACLs"
        ));
    }
    Ok(Restored { snapshot, delivered_files: delivered.unwrap_or_default(), warnings })
}

/// Returns the unreadable snapshots of `listed` as the likely cause of `error`, if there are any.
fn unless_unreadable(listed: &Listing, error: BackupError) -> BackupError {
    listed.unreadable.clone().map_or(error, BackupError::Unreadable)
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
        [] => vec![
            format!("--include={root}"),
            format!("--include={METADATA_DIR}/{DELIVERED_FILES}"),
            format!("--include={METADATA_DIR}/{}", xattrs::LIST_FILE),
        ],
        _ => paths.iter().map(|path| format!("--include={root}/{path}")).collect(),
    };

    let mut args = vec!["restore", "--no-lock", "--quiet", "--verify", "--target=/"];
    args.extend(includes.iter().map(String::as_str));
    if restic.program.is_at_least(SPARSE_SINCE) {
        args.push("--sparse");
    }
    // restic may neither set these attributes, nor remove the labels that the host gives new files.
    if restic.program.is_at_least(XATTR_FILTER_SINCE) {
        args.extend(["--exclude-xattr=security.*", "--exclude-xattr=!security.capability"]);
    }
    args.extend(["--", id]);

    let done = tokio::select! {
        done = restic.output(&args, Some((dir, root, MountAccess::Write))) => done?,
        () = until_disk_full(dir) => return Err(BackupError::DiskFull),
    };
    if done.failed_only_on_labels { Ok(()) } else { done.success().map(drop) }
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
    let is_listed = |id: &&String| listed.snapshots.iter().any(|snapshot| snapshot.id == **id);
    if let Some(id) = ids.iter().find(|id| !is_listed(id)) {
        return Err(match listed.unreadable {
            Some(unreadable) if unreadable.ids.contains(id) => unreadable.into(),
            _ => BackupError::NoSnapshot(id.clone()),
        });
    }

    // restic forgets the snapshots, but frees nothing that an unreadable snapshot may need.
    earlier_keys::delete(&restic, ids).await.map_err(|error| match error {
        BackupError::Restic { .. } => unless_unreadable(&listed, error),
        other => other,
    })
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

/// Works like [`check`] for the log of the volume whose repository is at `location`, if it has one.
pub(crate) async fn check_wal(
    node: &Node,
    location: &str,
    secrets: &BackupSecrets,
    read_all: bool,
) -> Result<Option<String>, BackupError> {
    let log = wal::repository(location, secrets);
    let outcome = check(node, &log.location, &log.secrets.unwrap_or_default(), read_all).await;
    if has_no_snapshots(&outcome) {
        return Ok(None);
    }
    Ok(outcome?.map(|damage| format!("{}: {damage}", log.location)))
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
    let Listing { snapshots: before, unreadable } = listing::list(restic).await?;
    if let Some(unreadable) = unreadable {
        return Ok(Some(unreadable.to_string()));
    }
    if before.is_empty() {
        return Err(SelectError::Empty.into());
    }

    let args =
        ["check", "--no-lock", "--quiet", if read_all { "--read-data" } else { READ_SAMPLE }];
    let done = restic.output(&args, None).await?;
    let has_verdict = DAMAGE_VERDICTS.iter().any(|verdict| done.message.contains(verdict));
    if done.code != restic::EXIT_FAILURE || !has_verdict {
        return done.success().map(|_| None);
    }

    // The check also fails if the server has gone away, or if another node has deleted data.
    let after = listing::list(restic).await?.snapshots;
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
