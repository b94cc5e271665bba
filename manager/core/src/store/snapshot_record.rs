//! The records of backup repositories as store objects. They reference nothing, because backups
//! outlive their volumes. See [`crate::backup::record`].

use std::sync::Arc;

use ring::digest::{SHA256, digest};
use shoal_proto::volume::recovery_key::without_key_directory;
use shoal_proto::{BackupId, v1};

use super::{ConvertError, Meta, Store};

/// The cluster's record of the snapshots in one backup repository.
#[derive(Debug, Clone, PartialEq)]
pub struct SnapshotRecord {
    /// Derived from the location.
    pub id: BackupId,
    /// Version and timestamps.
    pub meta: Meta,
    /// The repository's location. It stays the same when the recovery key is replaced.
    pub location: String,
    /// The snapshots and the findings.
    pub state: v1::SnapshotRecordState,
}

impl SnapshotRecord {
    /// Creates an empty record for the restic repository at `location`.
    pub(crate) fn new(location: &str) -> Self {
        let location = without_key_directory(location);
        let state = v1::SnapshotRecordState::default();
        Self { id: id_of(&location), meta: Meta::default(), location, state }
    }
}

fn id_of(location: &str) -> BackupId {
    let hash = digest(&SHA256, location.as_bytes());
    let bytes = hash.as_ref().first_chunk::<16>().copied().unwrap_or_default();
    BackupId::from_random(u128::from_be_bytes(bytes))
}

impl Store {
    /// Returns the records of all backup repositories in ID order.
    pub fn snapshot_records(&self) -> impl Iterator<Item = &Arc<SnapshotRecord>> {
        self.tables.snapshot_records.values()
    }

    /// Returns the record of the restic repository at `location`.
    #[must_use]
    pub fn snapshot_record(&self, location: &str) -> Option<&Arc<SnapshotRecord>> {
        self.tables.snapshot_records.get(&id_of(&without_key_directory(location)))
    }
}

impl From<&SnapshotRecord> for v1::SnapshotRecord {
    fn from(record: &SnapshotRecord) -> Self {
        Self {
            meta: Some((&record.meta).into()),
            location: record.location.clone(),
            state: Some(record.state.clone()),
        }
    }
}

impl TryFrom<v1::SnapshotRecord> for SnapshotRecord {
    type Error = ConvertError;

    fn try_from(record: v1::SnapshotRecord) -> Result<Self, ConvertError> {
        Ok(Self {
            id: id_of(&record.location),
            meta: record.meta.into(),
            location: record.location,
            state: record.state.unwrap_or_default(),
        })
    }
}
