//! Writes to the repository of one volume's log.

use std::path::PathBuf;
use std::time::SystemTime;

use shoal_proto::v1::{BackupJob, BackupSecrets, WalAssignment};
use shoal_proto::volume::wal::{self, Part};

use super::expiry;
use super::spool::Upload;
use crate::backup::{self, Backup, BackupError, Source};
use crate::node::Node;

/// The last snapshot that was uploaded. restic skips the files that it has.
pub(super) struct Parent {
    location: String,
    dir: PathBuf,
    snapshot: String,
}

pub(super) struct Repository<'a> {
    node: &'a Node,
    assignment: &'a WalAssignment,
    job: BackupJob,
    secrets: BackupSecrets,
}

impl<'a> Repository<'a> {
    pub(super) fn new(node: &'a Node, assignment: &'a WalAssignment) -> Self {
        let mut job = assignment.job.clone().unwrap_or_default();
        let secrets = assignment.secrets.clone().unwrap_or_default();
        let log = wal::repository(backup::location(&job), &secrets);
        job.policy.get_or_insert_default().repository.get_or_insert_default().location =
            log.location;
        Self { node, assignment, job, secrets: log.secrets.unwrap_or_default() }
    }

    fn location(&self) -> &str {
        backup::location(&self.job)
    }

    /// Saves a part, and returns the parent for the next upload.
    pub(super) async fn upload(
        &self,
        upload: &Upload,
        service: &str,
        parent: Option<Parent>,
    ) -> Result<Parent, BackupError> {
        let part = Part {
            id: String::new(),
            chain: upload.progress.chain.clone(),
            start: upload.start,
            end: upload.progress.cursor.end,
            until: upload.progress.until,
            service: service.to_owned(),
            revisions: self.job.revisions.clone(),
        };
        // Without either option, restic would load every snapshot to find the parent.
        let parent =
            parent.filter(|parent| parent.location == self.location() && parent.dir == upload.dir);
        let option =
            parent.map_or("--force".to_owned(), |parent| format!("--parent={}", parent.snapshot));
        let flags = &[option.as_str()];
        let source = Source { labels: part.labels(), flags, ..Source::new(&upload.dir) };

        let no_attempt = "";
        let backup = Backup::open(self.node, &self.job, &self.secrets, no_attempt)?;
        let snapshot = backup.save(source).await?.snapshot_id;
        Ok(Parent { location: self.location().to_owned(), dir: upload.dir.clone(), snapshot })
    }

    /// Returns the chains that have lost a part, and deletes the expired parts.
    pub(super) async fn audit(&self) -> Result<Vec<String>, BackupError> {
        let snapshots = match backup::list(self.node, self.location(), &self.secrets).await {
            Err(BackupError::NoRepository { .. }) => Vec::new(),
            listed => listed?.snapshots,
        };
        let parts: Vec<Part> = snapshots.iter().filter_map(Part::from_snapshot).collect();

        let expired = expiry::expired(&parts, self.assignment, SystemTime::now());
        if !expired.is_empty()
            && let Err(error) =
                backup::delete(self.node, self.location(), &self.secrets, &expired).await
        {
            let volume = &self.assignment.name;
            tracing::warn!(volume, %error, "cannot delete the expired log of a database");
        }
        Ok(expiry::lost_chains(&parts, self.assignment))
    }
}
