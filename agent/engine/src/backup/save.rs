//! Creates snapshots, and deletes those that the managers have found to be expired.
//!
//! Each run of restic spends up to half a second on its key, so a backup creates the repository or
//! removes locks only after a failure.

use std::collections::BTreeMap;
use std::path::Path;
use std::time::{Duration, SystemTime};

use shoal_proto::api::time::{std_duration, system_time};
use shoal_proto::v1::{BackupJob, BackupPolicy, BackupResult, BackupSecrets, VolumeSnapshot};
use shoal_proto::volume::RESTORE_DIR_PREFIX;
use tokio::sync::Notify;

use super::restic::{EXIT_FAILURE, Output, Restic};
use super::{
    BackupError, DELIVERED_FILES, DUMP_DIR, FILES_DIR, METADATA_DIR, dump, listing, location,
    locks, snapshots, xattrs,
};
use crate::directory_size::dir_size;
use crate::helper::MountAccess;
use crate::node::Node;
use crate::postgres::DataDir;

/// restic's exit code after it has created a snapshot that lacks unreadable files.
const EXIT_INCOMPLETE: i32 = 3;
pub(super) const DEFAULT_TIMEOUT: Duration = Duration::from_secs(12 * 3600);

/// The files of a snapshot.
pub(crate) struct Source<'a> {
    pub(crate) dir: &'a Path,
    /// Whether files may be deleted while they are read.
    pub(crate) is_live: bool,
    /// Why the files are in use although the policy asks for a pause or stop. Otherwise empty.
    pub(crate) inconsistency: String,
    /// The record of the project files that were delivered to the volume, if it has one.
    pub(crate) delivered_files: Vec<u8>,
    /// Further tags. They must not contain commas.
    pub(crate) labels: BTreeMap<String, String>,
    /// Further options of `restic backup`.
    pub(crate) flags: &'a [&'a str],
}

impl<'a> Source<'a> {
    /// Describes a directory that nothing writes to.
    pub(crate) fn new(dir: &'a Path) -> Self {
        Self {
            dir,
            is_live: false,
            inconsistency: String::new(),
            delivered_files: Vec::new(),
            labels: BTreeMap::new(),
            flags: &[],
        }
    }
}

/// A repository, opened for one backup.
pub(crate) struct Backup<'a> {
    restic: Restic<'a>,
    job: BackupJob,
    policy: BackupPolicy,
    secrets: BackupSecrets,
    /// The ID of the operation or run, by which the managers recognize an interrupted backup.
    attempt: String,
}

impl<'a> Backup<'a> {
    pub(crate) fn open(
        node: &'a Node,
        job: &BackupJob,
        secrets: &BackupSecrets,
        attempt: &str,
    ) -> Result<Self, BackupError> {
        let restic = Restic::new(node, location(job), secrets, MountAccess::Write)?;
        let policy = job.policy.clone().unwrap_or_default();
        Ok(Self {
            restic,
            job: job.clone(),
            policy,
            secrets: secrets.clone(),
            attempt: attempt.to_owned(),
        })
    }

    /// Checks that the repository opens, or creates it. Only needed to fail before expensive work.
    pub(crate) async fn prepare(&self) -> Result<(), BackupError> {
        match listing::list(&self.restic).await {
            Err(BackupError::NoRepository { .. }) => self.restic.init().await,
            listed => listed.map(drop),
        }
    }

    /// Lists the snapshots in the repository, oldest first.
    pub(crate) async fn snapshots(&self) -> Result<Vec<VolumeSnapshot>, BackupError> {
        Ok(super::list(self.restic.node, location(&self.job), &self.secrets).await?.snapshots)
    }

    /// Creates a snapshot of files.
    pub(crate) async fn save(&self, source: Source<'_>) -> Result<BackupResult, BackupError> {
        self.with_timeout(self.snapshot(source, FILES_DIR)).await
    }

    /// Creates a snapshot of the output of the policy's dump command.
    /// Signals `dumped` when the command has ended.
    pub(crate) async fn save_dump(
        &self,
        volume: &str,
        dumped: &Notify,
    ) -> Result<BackupResult, BackupError> {
        let save = async {
            self.prepare().await?;
            // Use a file, because restic would save a truncated dump from a pipe as a snapshot.
            let spool = self.restic.scratch.subdir("dump")?;
            let command = self.policy.dump.clone().unwrap_or_default();
            dump::write(self.restic.node, volume, &command, &spool.join("dump")).await?;
            dumped.notify_one();
            self.snapshot(Source::new(&spool), DUMP_DIR).await
        };
        self.with_timeout(save).await
    }

    /// Uploads `source` as `path`, creating the repository if it is missing.
    async fn snapshot(&self, source: Source<'_>, path: &str) -> Result<BackupResult, BackupError> {
        // Before restic 0.17, a snapshot does not record its size.
        let dir = source.dir.to_owned();
        let examine = move || (dir_size(&dir, || true), DataDir::find(&dir).is_ok());
        let (size_bytes, has_postgres) = shoal_spawn::blocking(examine).await.ok().unzip();
        // The log can only be replayed on files that are from one instant.
        let is_base = path == FILES_DIR && !source.is_live && source.inconsistency.is_empty();
        let snapshot = VolumeSnapshot {
            node: self.restic.node.name.clone(),
            instance: self.job.instance.clone(),
            history: self.job.history.clone(),
            restored: self.job.restored,
            revisions: self.job.revisions.clone(),
            run_id: self.job.run_id.clone(),
            attempt: self.attempt.clone(),
            retention_group: self.job.retention_group.clone(),
            size_bytes,
            inconsistent: !source.inconsistency.is_empty(),
            labels: source.labels.clone(),
            wal_base: self.job.wal_base.clone().filter(|_| is_base),
            ..VolumeSnapshot::default()
        };
        let has_metadata = path == FILES_DIR && self.write_metadata(&source).await?;
        let paths = if has_metadata { &[path, METADATA_DIR][..] } else { &[path] };
        let upload = || self.upload(&source, paths, &snapshot);
        let (snapshot_id, warnings) = match upload().await {
            Err(BackupError::NoRepository { .. }) => {
                self.restic.init().await?;
                upload().await?
            }
            done => done?,
        };

        Ok(BackupResult {
            snapshot_id,
            warnings,
            inconsistency: source.inconsistency,
            size_bytes: size_bytes.unwrap_or_default(),
            has_postgres: has_postgres.unwrap_or_default(),
            ..BackupResult::default()
        })
    }

    /// Fills the snapshot's metadata directory. Returns whether it has any file.
    async fn write_metadata(&self, source: &Source<'_>) -> Result<bool, BackupError> {
        let metadata = self.restic.metadata_dir()?;
        let has_delivered_files = !source.delivered_files.is_empty();
        if has_delivered_files {
            let path = metadata.join(DELIVERED_FILES);
            let written = tokio::fs::write(&path, &source.delivered_files).await;
            written.map_err(|source| BackupError::Write { path, source })?;
        }

        let dir = source.dir.to_owned();
        let save = move || xattrs::save(&dir, &metadata.join(xattrs::LIST_FILE));
        let saved = shoal_spawn::blocking(save).await.unwrap_or_else(|error| Err(error.into()));
        let has_xattrs =
            saved.map_err(|source| BackupError::Attributes { action: "save", source })?;
        Ok(has_delivered_files || has_xattrs)
    }

    /// Saves `paths`, of which the first is that of `source`. Returns the ID of the new snapshot,
    /// which restic may abbreviate, and warnings.
    async fn upload(
        &self,
        source: &Source<'_>,
        paths: &[&str],
        snapshot: &VolumeSnapshot,
    ) -> Result<(String, Vec<String>), BackupError> {
        let options = snapshots::options(snapshot);
        let exclude = format!("--exclude={RESTORE_DIR_PREFIX}*");
        let mut args = vec!["backup", "--json", "--quiet", &exclude];
        args.extend(paths);
        args.extend(options.iter().map(String::as_str));
        args.extend(source.flags);
        let files = Some((source.dir, paths[0], MountAccess::Read));
        let mut done = locks::run_locking(&self.restic, &args, files).await?;

        let mut warnings = Vec::new();
        if let Some((parent, warning)) = self.parent_despite_damage(&done, paths[0]).await {
            let args = [&args[..], &[parent.as_str()]].concat();
            done = locks::run_locking(&self.restic, &args, files).await?;
            warnings.push(warning);
        }

        match (done.code, snapshots::created_id(&done.stdout)) {
            (0, Some(id)) => Ok((id, warnings)),
            // Files in use may vanish while they are read, which is only a warning.
            (EXIT_INCOMPLETE, Some(id)) if source.is_live => {
                warnings.push(done.message);
                Ok((id, warnings))
            }
            // Do not keep the snapshot of a failed backup.
            (_, Some(id)) => {
                snapshots::delete(&self.restic, &[id]).await?;
                Err(done.into_error())
            }
            (_, None) => Err(done.into_error()),
        }
    }

    /// Returns the option that replaces restic's search for the previous snapshot, and a warning, if
    /// the backup `done` of `path` has failed beside an unreadable snapshot. One stops that search.
    async fn parent_despite_damage(&self, done: &Output, path: &str) -> Option<(String, String)> {
        if done.code != EXIT_FAILURE || snapshots::created_id(&done.stdout).is_some() {
            return None;
        }
        let listed = listing::list(&self.restic).await.ok()?;
        let warning = listed.unreadable?.to_string();

        let now = SystemTime::now();
        let parent = listed.snapshots.iter().rfind(|snapshot| {
            snapshot.instance == self.job.instance
                && snapshot.dump == (path == DUMP_DIR)
                && snapshot.created_at.is_some_and(|time| system_time(&time) <= now)
        });
        let option =
            parent.map_or("--force".to_owned(), |parent| format!("--parent={}", parent.id));
        Some((option, warning))
    }

    /// Deletes the snapshots with the full IDs `expired`, and adds the outcome to `result`.
    pub(crate) async fn expire(
        &self,
        expired: Vec<String>,
        mut result: BackupResult,
    ) -> BackupResult {
        if expired.is_empty() {
            return result;
        }

        let delete = super::delete(self.restic.node, location(&self.job), &self.secrets, &expired);
        let deleted = self.with_timeout(delete).await;
        match deleted {
            Ok(()) => result.deleted = expired,
            Err(error) => {
                result.warnings.push(format!("cannot finish deleting expired snapshots: {error}"))
            }
        }
        result
    }

    async fn with_timeout<T>(
        &self,
        work: impl Future<Output = Result<T, BackupError>>,
    ) -> Result<T, BackupError> {
        let limit = self.policy.timeout.as_ref().map_or(DEFAULT_TIMEOUT, std_duration);
        tokio::time::timeout(limit, Box::pin(work))
            .await
            .map_err(|_| BackupError::Timeout(limit))?
    }
}
