//! Writes to the repository of one volume's log.

use std::path::PathBuf;
use std::time::SystemTime;

use shoal_proto::v1::{BackupJob, BackupSecrets, WalAssignment};
use shoal_proto::volume::wal::{self, Part, SigningKey};
use tokio::task::block_in_place;

use super::expiry;
use super::spool::Upload;
use crate::backup::{self, Backup, BackupError, Source};
use crate::node::Node;
use crate::postgres::ChunkDigest;

/// The last snapshot that was uploaded. restic skips the files that it has.
pub(super) struct Parent {
    location: String,
    dir: PathBuf,
    snapshot: String,
    chunks: ChunkDigest,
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

    /// Signs and saves a part, and returns the parent for the next upload.
    pub(super) async fn upload(
        &self,
        upload: &Upload,
        service: &str,
        key: &SigningKey,
        parent: Option<Parent>,
    ) -> Result<Parent, BackupError> {
        // Without either option, restic would load every snapshot to find the parent.
        let parent =
            parent.filter(|parent| parent.location == self.location() && parent.dir == upload.dir);
        let (option, mut chunks) = match parent {
            Some(parent) => (format!("--parent={}", parent.snapshot), parent.chunks),
            None => ("--force".to_owned(), ChunkDigest::default()),
        };

        let digest = block_in_place(|| chunks.extend(&upload.dir, &upload.next_chunk))
            .map_err(BackupError::Signing)?;
        let part = key.sign(Part {
            chain: upload.progress.chain.clone(),
            start: upload.start,
            end: upload.progress.cursor.end,
            until: upload.progress.until,
            service: service.to_owned(),
            revisions: self.job.revisions.clone(),
            digest,
            ..Part::default()
        });
        let flags = &[option.as_str()];
        let source = Source { labels: part.labels(), flags, ..Source::new(&upload.dir) };

        let no_attempt = "";
        let backup = Backup::open(self.node, &self.job, &self.secrets, no_attempt)?;
        let snapshot = backup.save(source).await?.snapshot_id;
        Ok(Parent {
            location: self.location().to_owned(),
            dir: upload.dir.clone(),
            snapshot,
            chunks,
        })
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
