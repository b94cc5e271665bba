//! Backs up and restores volumes with restic (docs/internals/decisions/0044).
//!
//! Every function may be cancelled by dropping its future, and may be repeated. A snapshot holds
//! either the volume's files in `/data`, or the file `/dump/dump`.

mod dump;
mod error;
mod locks;
mod restic;
mod scratch;
mod secrets;
mod snapshots;

use std::path::Path;
use std::time::Duration;

use shoal_files::free_space::has_free_space;
use shoal_proto::api::time::std_duration;
use shoal_proto::v1::{BackupJob, BackupPolicy, BackupSecrets, VolumeSnapshot};

use super::helper::MountAccess;
use super::node::Node;
pub(crate) use error::BackupError;
use restic::Restic;
pub(crate) use scratch::remove_leftovers;

const FILES_DIR: &str = "/data";
const DUMP_DIR: &str = "/dump";
/// The host name in all snapshots, so that retention and incremental backups survive a move.
const HOST: &str = "--host=shoal";
/// restic's exit code after it has created a snapshot that lacks unreadable files.
const EXIT_INCOMPLETE: i32 = 3;
const DEFAULT_TIMEOUT: Duration = Duration::from_secs(12 * 3600);
const DISK_CHECK_INTERVAL: Duration = Duration::from_millis(100);

/// A volume's repository, opened for a backup.
pub(crate) struct Backup<'a> {
    node: &'a Node,
    restic: Restic<'a>,
    policy: BackupPolicy,
}

impl<'a> Backup<'a> {
    pub(crate) fn open(
        node: &'a Node,
        job: &BackupJob,
        secrets: &BackupSecrets,
    ) -> Result<Self, BackupError> {
        let restic = Restic::new(node, location(job), secrets, MountAccess::Write)?;
        Ok(Self { node, restic, policy: job.policy.clone().unwrap_or_default() })
    }

    /// Does the work that needs no stopped service: checks or creates the repository, removes stale
    /// locks and frees the space of deleted snapshots. Returns a warning, if any.
    pub(crate) async fn prepare(&self) -> Result<Option<String>, BackupError> {
        let is_new = self.restic.unlock_or_init().await?;
        if is_new || self.policy.keep.is_empty() {
            return Ok(None);
        }
        let pruned = self.limited(self.restic.run(&["prune", "--quiet"])).await;
        Ok(pruned.err().map(|error| error.to_string()))
    }

    /// Creates a snapshot of `volume`, whose files are in `dir`, and applies the retention rules.
    /// Returns the snapshot's ID, followed by one warning per line.
    pub(crate) async fn save(
        &self,
        volume: &str,
        dir: &Path,
        warning: Option<String>,
    ) -> Result<String, BackupError> {
        let (id, incomplete) = self.limited(self.snapshot(volume, dir)).await?;
        let retention = self.limited(self.forget_old()).await.err().map(|error| error.to_string());
        let lines = [Some(id), incomplete, retention.or(warning)];
        Ok(lines.into_iter().flatten().collect::<Vec<_>>().join("\n"))
    }

    async fn snapshot(
        &self,
        volume: &str,
        dir: &Path,
    ) -> Result<(String, Option<String>), BackupError> {
        let (source, path) = match &self.policy.dump {
            None => (dir.to_owned(), FILES_DIR),
            // Use a file, because restic would save a truncated dump from a pipe as a snapshot.
            Some(dump) => {
                let spool = self.restic.scratch.subdir("dump")?;
                dump::write(self.node, volume, dump, &spool.join("dump")).await?;
                (spool, DUMP_DIR)
            }
        };
        let tag = format!("--tag={}{}", snapshots::NODE_TAG, self.node.name);
        let args = ["backup", "--json", "--quiet", HOST, &tag, path];
        let done =
            self.restic.output(&args, Some((&source, path, MountAccess::Read)), None).await?;
        let is_live = !self.policy.stop && self.policy.dump.is_none();
        match (done.code, snapshots::created_id(&done.stdout)) {
            (0, Some(id)) => Ok((id, None)),
            // A running service may delete files while they are being read.
            (EXIT_INCOMPLETE, Some(id)) if is_live => Ok((id, Some(done.message))),
            (_, Some(id)) => {
                self.restic.run(&["forget", "--quiet", &id]).await?;
                Err(done.into_error())
            }
            (_, None) => Err(done.into_error()),
        }
    }

    async fn forget_old(&self) -> Result<(), BackupError> {
        if self.policy.keep.is_empty() {
            return Ok(());
        }
        let rules: Vec<String> =
            self.policy.keep.iter().map(|(rule, count)| format!("--keep-{rule}={count}")).collect();
        let mut args = vec!["forget", "--quiet", HOST, "--group-by=host"];
        args.extend(rules.iter().map(String::as_str));
        self.restic.run(&args).await.map(drop)
    }

    async fn limited<T>(
        &self,
        work: impl Future<Output = Result<T, BackupError>>,
    ) -> Result<T, BackupError> {
        let limit = self.policy.timeout.as_ref().map_or(DEFAULT_TIMEOUT, std_duration);
        tokio::time::timeout(limit, work).await.map_err(|_| BackupError::Timeout(limit))?
    }
}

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
    snapshots::list(&Restic::new(node, location, secrets, MountAccess::Read)?).await
}

/// Restores a snapshot into the empty directory `dir` and verifies the files. Returns its ID.
pub(crate) async fn restore(
    node: &Node,
    job: &BackupJob,
    secrets: &BackupSecrets,
    dir: &Path,
) -> Result<String, BackupError> {
    let restic = Restic::new(node, location(job), secrets, MountAccess::Read)?;
    let snapshot = snapshots::select(snapshots::list(&restic).await?, &job.snapshot)?;
    if snapshot.dump && !job.accept_dump {
        return Err(BackupError::IsDump(snapshot.id));
    }
    let path = if snapshot.dump { DUMP_DIR } else { FILES_DIR };
    // A forged snapshot can contain other paths than it declares, such as files in /proc.
    let include = format!("--include={path}");
    let mut args =
        vec!["restore", "--no-lock", "--quiet", "--verify", "--target=/", &include, &snapshot.id];
    // Available since restic 0.15.
    if restic.run(&["restore", "--help"]).await?.contains("--sparse") {
        args.push("--sparse");
    }
    let files = Some((dir, path, MountAccess::Write));
    tokio::select! {
        done = restic.output(&args, files, None) => done?.success()?,
        () = until_disk_full(dir) => return Err(BackupError::DiskFull),
    };
    Ok(snapshot.id)
}

/// Waits until only the space that is reserved for running containers is left.
async fn until_disk_full(dir: &Path) {
    while rustix::fs::statvfs(dir).ok().is_none_or(|disk| has_free_space(&disk)) {
        tokio::time::sleep(DISK_CHECK_INTERVAL).await;
    }
}
