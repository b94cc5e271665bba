//! Backup runs as store objects. They reference nothing, so they outlive their stacks and volumes.

use std::sync::Arc;

use shoal_proto::v1::BackupRunPhase;
use shoal_proto::{BackupId, v1};

use super::{ConvertError, Meta, Store};

/// A running or recent backup of the cluster or a stack.
#[derive(Debug, Clone, PartialEq)]
pub struct BackupRun {
    /// The backup's ID.
    pub id: BackupId,
    /// Version and timestamps of this record.
    pub meta: Meta,
    /// The run's progress or result.
    pub run: v1::BackupRun,
}

impl BackupRun {
    /// Returns whether the run has succeeded or failed.
    #[must_use]
    pub fn has_ended(&self) -> bool {
        self.run.phase() >= BackupRunPhase::Succeeded
    }
}

impl Store {
    /// Returns the backup runs, oldest first.
    pub fn backup_runs(&self) -> impl DoubleEndedIterator<Item = &Arc<BackupRun>> {
        let mut runs: Vec<_> = self.tables.backup_runs.values().collect();
        runs.sort_by_key(|run| run.meta.created_version);
        runs.into_iter()
    }

    /// Returns the backup run with this full ID.
    #[must_use]
    pub fn backup_run(&self, id: &str) -> Option<&Arc<BackupRun>> {
        self.tables.backup_runs.get(&id.parse::<BackupId>().ok()?)
    }
}

impl From<&BackupRun> for v1::BackupRunRecord {
    fn from(record: &BackupRun) -> Self {
        Self { meta: Some((&record.meta).into()), run: Some(record.run.clone()) }
    }
}

impl TryFrom<v1::BackupRunRecord> for BackupRun {
    type Error = ConvertError;

    fn try_from(record: v1::BackupRunRecord) -> Result<Self, ConvertError> {
        let mut run = record.run.unwrap_or_default();
        super::old_formats::complete_backup_run(&mut run);
        Ok(Self { id: run.id.parse()?, meta: record.meta.into(), run })
    }
}
