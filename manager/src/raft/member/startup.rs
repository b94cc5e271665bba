//! Opens a member's files and replays its log. That needs no write, so a manager also starts on a
//! full disk.

use std::collections::BTreeMap;
use std::sync::Arc;

use raft::prelude::{Config, RawNode};
use shoal_core::store::Store;

use super::{Member, MemberError, Random};
use crate::raft::admission::Admission;
use crate::raft::applied_mark::{AppliedMark, MarkFile};
use crate::raft::bootstrap::{force_new_cluster, restore};
use crate::raft::compaction::Snapshots;
use crate::raft::pending_requests::PendingRequests;
use crate::raft::reserve::Reserve;
use crate::raft::shared_state::{self, PublishedState};
use crate::raft::snapshot::SnapshotFiles;
use crate::raft::storage::{LogPosition, LogStorage, REPLAY_BATCH_BYTES};
use crate::raft::{BootstrapMode, Outbox, RaftConfig, RaftError, Status, log_integrity};

impl Member {
    /// Loads the snapshot and log from the Raft directory and starts the member.
    ///
    /// # Errors
    ///
    /// See [`crate::raft::start`].
    pub fn open(
        config: RaftConfig,
        outbox: Outbox,
        mut random: Random,
    ) -> Result<(Self, PublishedState), RaftError> {
        let before = AppliedMark::read(&config.dir);
        check_log_exists(&config, before)?;

        let reserve = Reserve::open(config.dir.join("reserve"), config.disk(), config.spare_bytes);
        let reserve = Arc::new(reserve);
        let files = SnapshotFiles::open(config.dir.join("snapshots"), &config.key, &reserve)?;
        let (storage, mark, store) = load(&config, &files, &reserve)?;
        reserve.refill();

        let logger = slog::Logger::root(slog::Discard, slog::o!());
        let node = RawNode::new(&node_config(&config, mark.index), storage, &logger)?;
        // Other members resend what the log of one of several voters has lost.
        let missing = before.index.saturating_sub(node.raft.raft_log.last_index());
        let lost_entries = if before.is_sole_voter { missing } else { 0 };

        let status = Status { id: config.raft_id, lost_entries, ..Status::default() };
        let (publisher, published) = shared_state::channel(store.clone(), status);
        let mut member = Self {
            node,
            publisher,
            store,
            applied: mark,
            applied_mark: MarkFile::open(&config.dir),
            lost_entries,
            snapshots: Snapshots::new(files, &config, Arc::clone(&reserve), mark),
            admission: Admission::new(&reserve),
            reserve,
            pending: PendingRequests::new(random()),
            log_writes: 0,
            outbox,
            was_leader: false,
            unpersisted: None,
            random,
            election_timeout: 0,
            ticks_since_start: 0,
            deferred_votes: BTreeMap::new(),
            config,
        };

        match member.start() {
            // The next call of `process_ready` retries the write.
            Ok(()) | Err(MemberError::Disk(_)) => Ok((member, published)),
            Err(MemberError::Fatal(error)) => Err(error),
        }
    }

    /// Applies the committed entries. A sole voter then campaigns, instead of waiting for the
    /// election timeout.
    fn start(&mut self) -> Result<(), MemberError> {
        self.process_ready()?;

        // The stored commit index lags by one write, but whatever a sole voter has stored is
        // committed. Each entry may add a voter.
        while self.is_sole_voter() {
            let log = &mut self.node.raft.raft_log;
            if log.committed == log.last_index() {
                self.node.campaign().map_err(RaftError::from)?;
                return self.process_ready();
            }
            log.commit_to(log.committed + 1);
            self.process_ready()?;
        }
        Ok(())
    }
}

/// Rejects a directory from which the only voter's log has disappeared. Its member would wait
/// forever for a leader.
fn check_log_exists(config: &RaftConfig, before: AppliedMark) -> Result<(), RaftError> {
    let path = config.dir.join("log");
    let needs_log =
        matches!(config.bootstrap_mode, BootstrapMode::Join | BootstrapMode::ForceNewCluster);
    if needs_log && before.is_sole_voter && !log_integrity::has_files(&path) {
        let what = "the log of the only manager is missing".to_owned();
        return Err(RaftError::Corrupt { path, what });
    }
    Ok(())
}

/// Opens the log. Returns it with the position and the store from which its replay starts.
fn load(
    config: &RaftConfig,
    files: &SnapshotFiles,
    reserve: &Arc<Reserve>,
) -> Result<(LogStorage, LogPosition, Store), RaftError> {
    let snapshot = match (files.newest()?, &config.bootstrap_mode) {
        (None, BootstrapMode::Restore(store)) => Some(restore(files, config.raft_id, store)?),
        (existing, _) => existing,
    };

    let log_start = snapshot.as_ref().map(|(mark, _, members)| (*mark, members.clone()));
    // The only voter of the group that an empty log directory is initialized with.
    let initial_voter = match &config.bootstrap_mode {
        BootstrapMode::New if snapshot.is_none() => Some(config.raft_id),
        BootstrapMode::Restore(_) => Some(config.raft_id),
        BootstrapMode::New | BootstrapMode::Join | BootstrapMode::ForceNewCluster => None,
    };
    let log = config.dir.join("log");
    let mut storage = LogStorage::open(&log, &config.key, reserve, initial_voter, log_start)?;

    let (mut mark, mut store, _) = snapshot.unwrap_or_default();
    if matches!(config.bootstrap_mode, BootstrapMode::ForceNewCluster) {
        (mark, store) = force_new_cluster(config, files, &mut storage, mark, store)?;
    }
    Ok((storage, mark, store))
}

/// Returns the `raft` crate's settings for a member that has applied the log up to `applied`.
fn node_config(config: &RaftConfig, applied: u64) -> Config {
    Config {
        id: config.raft_id,
        election_tick: config.election_ticks,
        // A wide range makes it unlikely that the `raft` crate picks the same timeout as this
        // member, so a reset can be detected and overridden.
        max_election_tick: config.election_ticks * 1000,
        heartbeat_tick: config.heartbeat_ticks,
        applied,
        max_size_per_msg: 1 << 20,
        max_committed_size_per_ready: REPLAY_BATCH_BYTES,
        max_inflight_msgs: 256,
        pre_vote: true,
        check_quorum: true,
        ..Config::default()
    }
}
