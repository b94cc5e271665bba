//! Bootstraps a Raft group from existing state: a backup, or the data of one surviving member.

use std::collections::BTreeSet;

use raft::eraftpb::EntryType;
use raft::{GetEntriesContext, Storage as _};
use shoal_core::store::Store;

use super::member::{apply, decode_changes};
use super::snapshot::{self, SnapshotFiles};
use super::storage::{LogPosition, LogStorage, REPLAY_BATCH_BYTES};
use super::{Members, RaftConfig, RaftError};

fn single_member(raft_id: u64) -> Members {
    Members { voters: BTreeSet::from([raft_id]), learners: BTreeSet::new() }
}

/// Writes `store` as the initial snapshot of a single-member group.
pub(super) fn restore(
    files: &SnapshotFiles,
    raft_id: u64,
    store: &Store,
) -> Result<(LogPosition, Store, Members), RaftError> {
    // Raft indexes start at 1, and all later terms are greater than the snapshot's.
    let mark = LogPosition { index: store.version().max(1), term: 1 };
    let members = single_member(raft_id);
    files.write(mark, &snapshot::encode(store, &members))?;
    Ok((mark, store.clone(), members))
}

/// Applies the whole log, including uncommitted entries, and starts a single-member group from the
/// result.
pub(super) fn force_new_cluster(
    config: &RaftConfig,
    files: &SnapshotFiles,
    storage: &mut LogStorage,
    from: LogPosition,
    mut store: Store,
) -> Result<(LogPosition, Store), RaftError> {
    let last = storage.last_index()?;
    let mut mark = from;
    while mark.index < last {
        let context = GetEntriesContext::empty(false);
        for entry in storage.entries(mark.index + 1, last + 1, REPLAY_BATCH_BYTES, context)? {
            mark = LogPosition { index: entry.index, term: entry.term };
            if entry.data.is_empty() || entry.entry_type() == EntryType::EntryConfChange {
                continue;
            }
            let (set, changes) = decode_changes(&config.dir, &entry)?;
            // Changes that were rejected originally are rejected again.
            let _ = apply(&mut store, entry.index, &set, changes);
        }
    }
    let members = single_member(config.raft_id);
    storage.begin_snapshot_install(mark)?;
    files.write(mark, &snapshot::encode(&store, &members))?;
    storage.reset_to_snapshot(mark, &members)?;
    files.keep_only([mark, mark])?;
    Ok((mark, store))
}
