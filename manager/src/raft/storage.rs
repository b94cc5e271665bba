//! Persistent storage for the Raft log and state, backed by `raft-engine`.

use std::cell::Cell;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use prost::Message;
use protobuf::well_known_types::BytesValue;
use raft::eraftpb::{ConfState, Entry, HardState, Snapshot};
use raft::{GetEntriesContext, RaftState, StorageError};
use raft_engine::internals::LogQueue;
use raft_engine::{Engine, LogBatch, MessageExt, ReadableSize, RecoveryMode};

use super::disk::is_full;
use super::live_files::LiveFiles;
use super::log_files::LogFiles;
use super::reserve::Reserve;
use super::term_cache::TermIndex;
use super::{DataKey, Members, RaftError, log_integrity, snapshot};

/// Bytes of entries that are read and applied at a time when the log is replayed.
pub(super) const REPLAY_BATCH_BYTES: u64 = 4 << 20;

/// `raft-engine` keeps many groups in one log; Shoal has one.
const GROUP: u64 = 1;
const HARD_STATE: &[u8] = b"hard_state";
const CONF_STATE: &[u8] = b"conf_state";
/// Key for the index and term of the last compacted entry.
const SNAPSHOT_MARK: &[u8] = b"snapshot_mark";

/// The stored form of a log entry. `raft-engine` requires `protobuf` messages while Raft entries
/// use `prost`, so each entry is encrypted, prefixed with its index and wrapped in a `BytesValue`.
struct Record;

impl MessageExt for Record {
    type Entry = BytesValue;

    fn index(record: &BytesValue) -> u64 {
        let index = record.value.first_chunk::<8>();
        index.map_or(0, |index| u64::from_le_bytes(*index))
    }
}

fn encode_record(key: &DataKey, entry: &Entry) -> BytesValue {
    let aad = entry.index.to_le_bytes();
    let mut value = aad.to_vec();
    value.extend(key.seal(&aad, &entry.encode_to_vec()));
    BytesValue { value, ..BytesValue::default() }
}

fn decode_record(key: &DataKey, record: &BytesValue) -> Result<Entry, raft_engine::Error> {
    let corrupt = |what: String| raft_engine::Error::Corruption(what);
    let (aad, sealed) = record.value.split_at_checked(8).unwrap_or_default();
    let body = key.open(aad, sealed).map_err(|error| corrupt(error.to_string()))?;
    Entry::decode(&*body).map_err(|error| corrupt(error.to_string()))
}

/// Key for the index and term of a snapshot from the leader that is being installed.
const INSTALLING: &[u8] = b"installing";

/// The on-disk Raft log.
pub(super) struct LogStorage {
    engine: Engine<LogFiles>,
    dir: PathBuf,
    /// Position and membership of the newest snapshot, offered to members that need compacted
    /// entries. The transport loads the data when sending it.
    snapshot: Option<(LogPosition, Members)>,
    key: DataKey,
    /// Whether a member needs a snapshot that does not exist yet.
    snapshot_requested: Cell<bool>,
    hard_state: HardState,
    conf_state: ConfState,
    last_compacted: LogPosition,
    /// Terms of the entries that have not been compacted.
    terms: TermIndex,
    live_files: LiveFiles,
}

/// The index and term of a log entry.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(super) struct LogPosition {
    pub(super) index: u64,
    pub(super) term: u64,
}

impl Members {
    /// Returns whether `member` is a voter or a learner.
    pub(crate) fn contains(&self, member: u64) -> bool {
        self.voters.contains(&member) || self.learners.contains(&member)
    }

    pub(super) fn conf_state(&self) -> ConfState {
        ConfState {
            voters: self.voters.iter().copied().collect(),
            learners: self.learners.iter().copied().collect(),
            ..ConfState::default()
        }
    }
}

impl LogPosition {
    pub(super) fn encode(self) -> Vec<u8> {
        [self.index.to_le_bytes(), self.term.to_le_bytes()].concat()
    }

    fn decode(bytes: &[u8]) -> Option<Self> {
        let (index, term) = bytes.split_at_checked(8)?;
        Some(Self {
            index: u64::from_le_bytes(index.try_into().ok()?),
            term: u64::from_le_bytes(term.try_into().ok()?),
        })
    }
}

impl LogStorage {
    /// Opens the log. `snapshot` is the position and membership of the snapshot that the store was
    /// loaded from.
    ///
    /// An empty directory is initialized as follows:
    ///
    /// - With only `voter`: a new group with that single voter.
    /// - With `voter` and `snapshot`: a group restored from the snapshot.
    /// - With neither: a joining member that does not know its group yet.
    pub(super) fn open(
        dir: &Path,
        key: &DataKey,
        reserve: &Arc<Reserve>,
        voter: Option<u64>,
        snapshot: Option<(LogPosition, Members)>,
    ) -> Result<Self, RaftError> {
        let engine = Self::open_engine(dir, reserve)?;
        let hard_state = read::<HardState>(&engine, dir, HARD_STATE)?;
        let conf_state = read::<ConfState>(&engine, dir, CONF_STATE)?;
        let stored_mark = engine.get(GROUP, SNAPSHOT_MARK);
        let is_empty = conf_state.is_none() && engine.is_empty();
        let is_new = snapshot.is_none() && is_empty;

        // Committed entries may be in any file. The others come from the last writes.
        let mut live_files = LiveFiles::default();
        let (first_file, active_file) = engine.file_span(LogQueue::Append);
        live_files.note_entries(first_file, hard_state.as_ref().map_or(0, |state| state.commit));
        live_files.note_entries(active_file, engine.last_index(GROUP).unwrap_or(0));

        let mut storage = Self {
            engine,
            dir: dir.to_owned(),
            snapshot: snapshot.clone().filter(|(mark, _)| mark.index > 0),
            key: key.clone(),
            snapshot_requested: Cell::new(false),
            hard_state: hard_state.unwrap_or_default(),
            conf_state: conf_state.unwrap_or_default(),
            last_compacted: LogPosition::default(),
            terms: TermIndex::default(),
            live_files,
        };
        if is_new {
            if let Some(voter) = voter {
                storage.conf_state.voters = vec![voter];
                storage.bootstrap()?;
            }
            return Ok(storage);
        }

        let corrupt = |what: String| RaftError::Corrupt { path: dir.to_owned(), what };
        if let Some(bytes) = stored_mark {
            storage.last_compacted = LogPosition::decode(&bytes)
                .ok_or_else(|| corrupt("cannot decode the snapshot position".to_owned()))?;
        }

        let (snapshot, members) = snapshot.unwrap_or_default();
        let installing =
            storage.engine.get(GROUP, INSTALLING).and_then(|mark| LogPosition::decode(&mark));
        let is_restore = is_empty && voter.is_some();
        if is_restore {
            storage.reset_to_snapshot(snapshot, &members)?;
        }
        if let Some(installing) = installing {
            storage.resolve_interrupted_install(installing, snapshot, &members)?;
        }

        if !members.voters.is_empty() {
            // Replay starts after the snapshot, so use the snapshot's membership.
            storage.conf_state = members.conf_state();
        }
        if let Some(what) = storage.find_inconsistency(snapshot) {
            return Err(corrupt(what));
        }

        // The commit index is only persisted with the next append, so it can lag behind the
        // snapshot.
        storage.advance_commit(snapshot.index);
        storage.terms = storage.find_terms()?;
        Ok(storage)
    }

    /// Checks the integrity of the log files in `dir`, and opens them.
    fn open_engine(dir: &Path, reserve: &Arc<Reserve>) -> Result<Engine<LogFiles>, RaftError> {
        let lengths = log_integrity::prepare(dir, reserve)?;
        let config = raft_engine::Config {
            dir: dir.to_string_lossy().into_owned(),
            // Safe after the check above.
            recovery_mode: RecoveryMode::TolerateTailCorruption,
            // Use small files so that a new cluster's log takes a few kilobytes instead of 128 MiB.
            target_file_size: ReadableSize::mb(4),
            // `LiveFiles` decides when to purge.
            purge_threshold: ReadableSize::mb(4),
            enable_log_recycle: false,
            ..raft_engine::Config::default()
        };
        Engine::open_with_file_system(config, Arc::new(LogFiles::new(Arc::clone(reserve), lengths)))
            .map_err(|source| log_error(dir, source))
    }

    /// Completes or abandons the installation of the snapshot at `installing`. The newest snapshot
    /// on disk is at `snapshot`.
    fn resolve_interrupted_install(
        &mut self,
        installing: LogPosition,
        snapshot: LogPosition,
        members: &Members,
    ) -> Result<(), RaftError> {
        if installing == snapshot && installing.index > self.last_compacted.index {
            // The member stopped after writing the snapshot but before resetting the log.
            self.reset_to_snapshot(snapshot, members)?;
        } else {
            // The snapshot was never fully written, so keep the existing log.
            self.abort_snapshot_install()?;
        }
        Ok(())
    }

    /// Reads the terms of the stored entries into an index.
    fn find_terms(&self) -> Result<TermIndex, RaftError> {
        let ends = self.engine.first_index(GROUP).zip(self.engine.last_index(GROUP));
        let Some((first, last)) = ends else { return Ok(TermIndex::default()) };
        let term = |index: u64| -> Result<u64, raft_engine::Error> {
            match self.engine.get_entry::<Record>(GROUP, index)? {
                Some(record) => Ok(decode_record(&self.key, &record)?.term),
                None => Err(raft_engine::Error::EntryNotFound),
            }
        };
        TermIndex::build(first, last, term).map_err(|source| log_error(&self.dir, source))
    }

    /// Writes `batch` and syncs it to disk.
    fn write_synced(&self, batch: &mut LogBatch) -> Result<(), raft_engine::Error> {
        self.engine.write(batch, true).map(drop)
    }

    /// Writes the initial membership and hard state of a new group.
    fn bootstrap(&self) -> Result<(), RaftError> {
        let mut batch = LogBatch::default();
        batch
            .put(GROUP, CONF_STATE.to_vec(), self.conf_state.encode_to_vec())
            .and_then(|()| batch.put(GROUP, HARD_STATE.to_vec(), self.hard_state.encode_to_vec()))
            .and_then(|()| self.write_synced(&mut batch))
            .map_err(|source| log_error(&self.dir, source))
    }

    /// Checks the log against the snapshot that the store was loaded from, and describes the first
    /// inconsistency found.
    fn find_inconsistency(&self, snapshot: LogPosition) -> Option<String> {
        let compacted = self.last_compacted.index;
        let first = self.engine.first_index(GROUP).unwrap_or(compacted + 1);
        let last = self.engine.last_index(GROUP).unwrap_or(compacted);
        let committed = snapshot.index.max(self.hard_state.commit);
        if self.conf_state.voters.is_empty() && committed > 0 {
            Some("log has no membership information".to_owned())
        } else if first > compacted + 1 {
            Some(format!("entries {} to {} are missing", compacted + 1, first - 1))
        } else if snapshot.index < compacted {
            let newest = snapshot.index;
            Some(format!(
                "log starts after entry {compacted}, but the newest valid snapshot ends at entry \
                 {newest}"
            ))
        } else if last < committed {
            Some(format!("log ends at entry {last}, but entry {committed} was committed"))
        } else {
            None
        }
    }

    /// Records that a snapshot from the leader is about to be installed, for crash recovery.
    pub(super) fn begin_snapshot_install(&mut self, mark: LogPosition) -> Result<(), RaftError> {
        let mut batch = LogBatch::default();
        batch
            .put(GROUP, INSTALLING.to_vec(), mark.encode())
            .and_then(|()| self.write_synced(&mut batch))
            .map_err(|source| log_error(&self.dir, source))
    }

    fn abort_snapshot_install(&self) -> Result<(), RaftError> {
        let mut batch = LogBatch::default();
        batch.delete(GROUP, INSTALLING.to_vec());
        let written = self.write_synced(&mut batch);
        written.map_err(|source| log_error(&self.dir, source))
    }

    /// Discards all entries and restarts the log after the given snapshot.
    pub(super) fn reset_to_snapshot(
        &mut self,
        mark: LogPosition,
        members: &Members,
    ) -> Result<(), RaftError> {
        let mut hard_state = self.hard_state.clone();
        hard_state.commit = hard_state.commit.max(mark.index);
        hard_state.term = hard_state.term.max(mark.term);
        let conf_state = members.conf_state();

        let mut batch = LogBatch::default();
        batch.add_command(GROUP, raft_engine::Command::Clean);
        batch
            .put(GROUP, CONF_STATE.to_vec(), conf_state.encode_to_vec())
            .and_then(|()| batch.put(GROUP, HARD_STATE.to_vec(), hard_state.encode_to_vec()))
            .and_then(|()| batch.put(GROUP, SNAPSHOT_MARK.to_vec(), mark.encode()))
            .and_then(|()| self.write_synced(&mut batch))
            .map_err(|source| log_error(&self.dir, source))?;

        self.hard_state = hard_state;
        self.conf_state = conf_state;
        self.last_compacted = mark;
        self.terms = TermIndex::default();
        self.live_files = LiveFiles::default();
        self.set_snapshot(mark, members.clone());
        Ok(())
    }

    /// Sets the snapshot to offer to lagging members.
    pub(super) fn set_snapshot(&mut self, mark: LogPosition, members: Members) {
        self.snapshot = Some((mark, members));
    }

    /// Updates the membership in memory only. Any group that has added a member has a snapshot that
    /// records the membership, and later changes are replayed from the log.
    pub(super) fn set_members(&mut self, conf_state: ConfState) {
        self.conf_state = conf_state;
    }

    /// Returns whether an unavailable snapshot was requested since the last call.
    pub(super) fn take_snapshot_request(&self) -> bool {
        self.snapshot_requested.take()
    }

    /// Returns the membership as of the last applied entry.
    pub(super) fn members(&self) -> Members {
        Members {
            voters: self.conf_state.voters.iter().copied().collect(),
            learners: self.conf_state.learners.iter().copied().collect(),
        }
    }

    /// Returns the voters as of the last applied entry.
    pub(super) fn voters(&self) -> &[u64] {
        &self.conf_state.voters
    }

    /// Returns the position of the last compacted entry.
    pub(super) fn last_compacted(&self) -> LogPosition {
        self.last_compacted
    }

    /// Writes the entries and hard state as one record and syncs it to disk. Every write must be
    /// synced: [`log_integrity`] assumes that only the last record can be torn.
    pub(super) fn append(
        &mut self,
        entries: &[Entry],
        hard_state: Option<&HardState>,
    ) -> Result<(), RaftError> {
        let hard_state = hard_state.unwrap_or(&self.hard_state).clone();
        let mut batch = LogBatch::with_capacity(entries.len() + 1);
        let records: Vec<BytesValue> =
            entries.iter().map(|entry| encode_record(&self.key, entry)).collect();
        batch
            .add_entries::<Record>(GROUP, &records)
            .and_then(|()| batch.put(GROUP, HARD_STATE.to_vec(), hard_state.encode_to_vec()))
            .and_then(|()| self.write_synced(&mut batch))
            .map_err(|source| log_error(&self.dir, source))?;
        self.hard_state = hard_state;
        for entry in entries {
            self.terms.append(LogPosition { index: entry.index, term: entry.term });
        }
        if let Some(last) = entries.last() {
            let (_, active_file) = self.engine.file_span(LogQueue::Append);
            self.live_files.note_entries(active_file, last.index);
        }
        Ok(())
    }

    /// Advances the commit index in memory. It is persisted with the next append; Raft rediscovers
    /// it after a crash.
    pub(super) fn advance_commit(&mut self, commit: u64) {
        self.hard_state.commit = self.hard_state.commit.max(commit);
    }

    /// Discards entries up to and including the given snapshot position.
    pub(super) fn compact(&mut self, mark: LogPosition) -> Result<(), RaftError> {
        let mut batch = LogBatch::default();
        batch.add_command(GROUP, raft_engine::Command::Compact { index: mark.index + 1 });
        // Values stay in the file that they were last written to, and keep it from being purged.
        for key in [CONF_STATE, HARD_STATE] {
            let Some(value) = self.engine.get(GROUP, key) else { continue };
            batch.put(GROUP, key.to_vec(), value).map_err(|source| log_error(&self.dir, source))?;
        }
        batch
            .put(GROUP, SNAPSHOT_MARK.to_vec(), mark.encode())
            .and_then(|()| self.write_synced(&mut batch))
            .map_err(|source| log_error(&self.dir, source))?;
        self.last_compacted = mark;
        self.terms.compact(mark.index);
        self.live_files.compact(mark.index);

        if self.live_files.can_purge(self.engine.file_span(LogQueue::Append)) {
            self.engine.purge_expired_files().map_err(|source| log_error(&self.dir, source))?;
        }
        Ok(())
    }
}

/// Converts an engine error, reporting a full disk separately because the operator can fix it.
fn log_error(dir: &Path, source: raft_engine::Error) -> RaftError {
    let path = dir.to_owned();
    let is_disk_full = match &source {
        raft_engine::Error::Io(error) => is_full(error),
        // `raft-engine` returns `TryAgain` only when the disk is full.
        raft_engine::Error::TryAgain(_) => true,
        _ => false,
    };
    if is_disk_full { RaftError::Full { path, source } } else { RaftError::Log { path, source } }
}

/// Reads and decodes the Raft state stored under `key`. Returns `None` for a new log.
fn read<M: Message + Default>(
    engine: &Engine<LogFiles>,
    dir: &Path,
    key: &[u8],
) -> Result<Option<M>, RaftError> {
    let Some(bytes) = engine.get(GROUP, key) else { return Ok(None) };
    M::decode(&*bytes).map(Some).map_err(|error| RaftError::Corrupt {
        path: dir.to_owned(),
        what: format!("cannot decode {}: {error}", String::from_utf8_lossy(key)),
    })
}

fn storage_error(source: raft_engine::Error) -> raft::Error {
    raft::Error::Store(StorageError::Other(Box::new(source)))
}

impl raft::Storage for LogStorage {
    fn initial_state(&self) -> raft::Result<RaftState> {
        Ok(RaftState::new(self.hard_state.clone(), self.conf_state.clone()))
    }

    fn entries(
        &self,
        low: u64,
        high: u64,
        max_size: impl Into<Option<u64>>,
        _context: GetEntriesContext,
    ) -> raft::Result<Vec<Entry>> {
        if low <= self.last_compacted.index {
            return Err(raft::Error::Store(StorageError::Compacted));
        }
        let max_size = max_size.into().map(|size| usize::try_from(size).unwrap_or(usize::MAX));
        let mut records = Vec::new();
        self.engine
            .fetch_entries_to::<Record>(GROUP, low, high, max_size, &mut records)
            .map_err(storage_error)?;
        records
            .iter()
            .map(|record| decode_record(&self.key, record))
            .collect::<Result<_, _>>()
            .map_err(storage_error)
    }

    fn term(&self, index: u64) -> raft::Result<u64> {
        if index == self.last_compacted.index {
            return Ok(self.last_compacted.term);
        }
        if index < self.last_compacted.index {
            return Err(raft::Error::Store(StorageError::Compacted));
        }
        let known = self.terms.get(index).filter(|_| self.engine.last_index(GROUP) >= Some(index));
        known.ok_or(raft::Error::Store(StorageError::Unavailable))
    }

    fn first_index(&self) -> raft::Result<u64> {
        Ok(self.last_compacted.index + 1)
    }

    fn last_index(&self) -> raft::Result<u64> {
        Ok(self.engine.last_index(GROUP).unwrap_or(0).max(self.last_compacted.index))
    }

    fn snapshot(&self, request_index: u64, to: u64) -> raft::Result<Snapshot> {
        // Raft retries on the member's next response.
        let unavailable = || {
            self.snapshot_requested.set(true);
            raft::Error::Store(StorageError::SnapshotTemporarilyUnavailable)
        };
        // A member rejects a snapshot whose membership does not include it.
        let is_usable = |(mark, members): &&(LogPosition, Members)| {
            mark.index >= request_index && members.contains(to)
        };
        let (mark, members) = self.snapshot.as_ref().filter(is_usable).ok_or_else(unavailable)?;
        Ok(snapshot::metadata_only(*mark, members))
    }
}
