//! A single Raft member: handles proposals and messages, writes the log and applies committed
//! entries.
//!
//! It has no thread, clock or network of its own. [`super::driver`] supplies ticks and commands,
//! and an [`Outbox`] receives outgoing messages.

mod startup;

use std::collections::{BTreeMap, BTreeSet};
use std::mem;
use std::path::Path;
use std::sync::Arc;

use prost::Message as _;
use raft::eraftpb::{Entry, EntryType, Message, MessageType, Snapshot};
use raft::prelude::RawNode;
use raft::{CAMPAIGN_TRANSFER, Ready, SnapshotStatus, StateRole, Storage as _};
use shoal_core::rules::space_claim::SpaceClaim;
use shoal_core::store::{Change, Conflict, ConvertError, Event, Origin, Store};
use shoal_proto::v1::ChangeSet;

use super::admission::Admission;
use super::applied_mark::{AppliedMark, MarkFile};
use super::compaction::{Finished, Snapshots};
use super::pending_requests::{PendingRequests, Reply, respond};
use super::reserve::Reserve;
use super::shared_state::Publisher;
use super::snapshot::DecodeError;
use super::storage::{LogPosition, LogStorage};
use super::{
    Commit, Leadership, MemberChange, Members, Outbox, Outgoing, ProposeError, RaftConfig,
    RaftError, Status, snapshot,
};

/// Maximum size of a log entry, in bytes.
pub(crate) const MAX_ENTRY_SIZE: usize = 16 << 20;

/// A request to a Raft member.
#[allow(missing_docs)] // Each variant corresponds to a method of `Raft`.
pub enum Command {
    Propose { changes: Vec<Change>, origin: Origin, reply: Reply<Commit> },
    CheckProposal { changes: Vec<Change>, origin: Origin, reply: Reply<()> },
    Read { reply: Reply<Store> },
    Step { bytes: Vec<u8> },
    SentSnapshot { to: u64, arrived: bool },
    Unreachable { member: u64 },
    ChangeMembers { change: MemberChange, reply: Reply<Members> },
    CaughtUp { reply: Reply<BTreeSet<u64>> },
    Transfer { to: u64 },
}

/// Source of random bits for election timeouts and unique request IDs.
pub type Random = Box<dyn FnMut() -> u128 + Send>;

/// An error that prevents a member from making progress.
#[derive(Debug, thiserror::Error)]
pub enum MemberError {
    /// The log cannot be written. The next call to [`Member::process_ready`] retries the write.
    #[error(transparent)]
    Disk(RaftError),
    /// An unrecoverable mismatch between the in-memory and on-disk state.
    #[error(transparent)]
    Fatal(#[from] RaftError),
}

/// A member of a raft group.
pub struct Member {
    pub(super) config: RaftConfig,
    pub(super) node: RawNode<LogStorage>,
    publisher: Publisher,
    pub(super) store: Store,
    pub(super) applied: LogPosition,
    applied_mark: MarkFile,
    /// See [`Status::lost_entries`].
    lost_entries: u64,
    pub(super) snapshots: Snapshots,
    pub(super) reserve: Arc<Reserve>,
    pub(super) admission: Admission,
    pub(super) pending: PendingRequests,
    log_writes: u64,
    outbox: Outbox,
    /// Whether this member was the leader at the last check. Pending requests fail when leadership
    /// is lost.
    was_leader: bool,
    /// A `Ready` batch that could not be persisted, and the reason. Raft's state must not change
    /// until a retry has succeeded.
    unpersisted: Option<(Ready, ProposeError)>,
    random: Random,
    /// The randomized election timeout that this member last set, in ticks.
    election_timeout: usize,
    /// Number of ticks since startup.
    pub(super) ticks_since_start: usize,
    /// Vote requests deferred until one election timeout after startup, by sender.
    deferred_votes: BTreeMap<u64, Message>,
}

impl Member {
    /// Returns the name of this manager's node.
    pub(super) fn name(&self) -> String {
        let id = self.node.raft.id;
        let node =
            self.store.nodes().find(|node| node.raft_id.is_some_and(|raft_id| raft_id.get() == id));
        node.map_or_else(|| id.to_string(), |node| node.spec.name.clone())
    }

    /// Converts a failed log write into an error for clients that names this manager.
    pub(super) fn storage_error(&self, error: &RaftError) -> ProposeError {
        ProposeError::storage(&self.name(), error)
    }

    fn is_sole_voter(&self) -> bool {
        self.node.store().voters() == [self.config.raft_id]
    }

    /// Returns the store if it is current without any write or message: nothing commits without the
    /// only voter, which applies an entry before a client learns of it.
    fn current_store(&self) -> Option<&Store> {
        self.is_sole_voter().then_some(&self.store)
    }

    /// Advances Raft's logical clock by one tick.
    pub fn tick(&mut self) {
        if self.unpersisted.is_some() {
            return;
        }

        self.node.tick();
        self.pending.drop_cancelled_reads();
        self.ticks_since_start = self.ticks_since_start.saturating_add(1);
        if self.ticks_since_start.is_multiple_of(self.config.election_ticks) {
            self.check_disks();
        }
        if self.ticks_since_start == self.config.election_ticks {
            for message in mem::take(&mut self.deferred_votes).into_values() {
                // Raft ignores the vote request if it has heard from a leader in the meantime.
                self.step_raft(message);
            }
        }
    }

    /// Returns how many of the next ticks would only advance the clock: they send no heartbeat,
    /// check no quorum and start no election. A follower counts only those until a heartbeat is due.
    pub(super) fn quiet_ticks(&self) -> usize {
        let raft = &self.node.raft;
        let RaftConfig { heartbeat_ticks, election_ticks, .. } = self.config;
        match raft.state {
            StateRole::Leader => {
                let until_heartbeat = heartbeat_ticks.saturating_sub(raft.heartbeat_elapsed());
                let until_quorum_check = election_ticks.saturating_sub(raft.election_elapsed);
                until_heartbeat.min(until_quorum_check).saturating_sub(1)
            }
            StateRole::Follower if raft.leader_id != 0 => {
                heartbeat_ticks.saturating_sub(raft.election_elapsed)
            }
            StateRole::Follower | StateRole::PreCandidate | StateRole::Candidate => 0,
        }
    }

    /// Processes the effects of all commands and ticks since the last call: persists entries, sends
    /// messages, applies commits and replies to callers.
    ///
    /// # Errors
    ///
    /// Returns [`MemberError`] if entries cannot be persisted or applied. All pending requests have
    /// then been failed.
    pub fn process_ready(&mut self) -> Result<(), MemberError> {
        self.randomize_election_timeout();
        loop {
            let ready = match self.unpersisted.take() {
                Some((ready, _)) => ready,
                None if self.node.has_ready() => self.begin_ready(),
                None => break,
            };

            if let Err(error) = self.persist(&ready) {
                if let Some(store) = self.current_store().cloned() {
                    self.pending.complete_all_reads(&store);
                }
                let refusal = self.storage_error(&error);
                self.pending.fail_all(&refusal);
                // A retry cannot help with a snapshot of a newer protocol version.
                if matches!(error, RaftError::Newer(_)) {
                    return Err(error.into());
                }
                self.unpersisted = Some((ready, refusal));
                self.publish_stuck();
                return Err(MemberError::Disk(error));
            }
            if let Err(error) = self.finish_ready(ready) {
                self.pending.fail_all(&self.storage_error(&error));
                return Err(error.into());
            }
            self.step_down_when_removed();
            self.begin_reads();
        }

        self.admission.note_written();
        let is_sole_voter = self.is_sole_voter();
        self.applied_mark.update(AppliedMark { index: self.applied.index, is_sole_voter });

        self.begin_reads();
        self.publish();

        let is_leader = self.node.raft.state == StateRole::Leader;
        // Fail requests after publishing, so that callers observe the new leadership state.
        if self.was_leader && !is_leader {
            self.pending.fail_all(&ProposeError::LeaderChanged);
        }
        self.was_leader = is_leader;

        self.compact();
        // Process any reads started above.
        if self.node.has_ready() { self.process_ready() } else { Ok(()) }
    }

    /// Steps down if this leader is no longer a voter. The `raft` crate would keep it as leader,
    /// unable to commit anything.
    fn step_down_when_removed(&mut self) {
        let id = self.config.raft_id;
        if self.node.raft.state == StateRole::Leader
            && !self.node.store().members().voters.contains(&id)
        {
            tracing::info!("manager was removed from the Raft group; stepping down");
            let term = self.node.raft.term;
            self.node.raft.become_follower(term, 0);
        }
    }

    /// Publishes that this member cannot write its log. If there are other voters, it also reports
    /// itself as a follower, because it cannot learn of a new leader until the disk is writable
    /// again. A sole voter leads even before it has written an entry of its term, because it has
    /// applied all others.
    fn publish_stuck(&mut self) {
        let status = Status { is_stuck: true, ..self.status() };
        if self.node.store().members().voters.len() > 1 {
            let status = Status { leader: 0, ..status };
            self.publisher.status(Leadership::Follower { leader: None }, status);
        } else if self.node.raft.state == StateRole::Leader {
            self.publisher.status(Leadership::Leader { term: status.term }, status);
        } else {
            self.publisher.status(self.leadership(), status);
        }
    }

    /// Overrides the election timeout with one drawn from this member's random source whenever the
    /// `raft` crate has reset it.
    fn randomize_election_timeout(&mut self) {
        if self.node.raft.randomized_election_timeout() != self.election_timeout {
            let min_ticks = self.config.election_ticks;
            let spread = (min_ticks / 2).max(1) as u128;
            // Members' timers can differ by a tick. A candidate using the minimum timeout would be
            // ignored by peers whose leader lease has not expired, and would have to wait another
            // round.
            let timeout = min_ticks + 2 + ((self.random)() % spread) as usize;
            self.node.raft.set_randomized_election_timeout(timeout);
            self.election_timeout = timeout;
        }
    }

    /// Waits for any snapshot write in progress, leaving the result for [`Self::process_ready`] to
    /// process.
    pub fn finish_snapshot(&mut self) {
        self.snapshots.join_writer();
    }

    /// Waits for any snapshot write in progress and discards the result.
    pub fn wait_for_snapshot(&mut self) {
        self.snapshots.wait();
    }

    /// Fails all pending requests with `error`.
    pub(super) fn fail_pending(&mut self, error: &ProposeError) {
        self.pending.fail_all(error);
    }

    /// Handles a command. Call [`Self::process_ready`] afterwards to process its effects.
    pub fn handle_command(&mut self, command: Command) {
        if let Some((_, refusal)) = &self.unpersisted {
            return refuse(command, refusal, self.current_store());
        }

        match command {
            Command::Propose { changes, origin, reply } => self.propose(&changes, origin, reply),
            Command::CheckProposal { changes, origin, reply } => {
                let checked = self.check_proposal(&changes, origin);
                respond(reply, checked);
            }
            Command::Read { reply } => self.pending.queue_read(reply),
            Command::Step { bytes } => self.step(&bytes),
            Command::SentSnapshot { to, arrived } => {
                let status = if arrived { SnapshotStatus::Finish } else { SnapshotStatus::Failure };
                self.node.report_snapshot(to, status);
            }
            Command::Unreachable { member } => self.node.report_unreachable(member),
            Command::ChangeMembers { change, reply } => self.change_members(change, reply),
            Command::CaughtUp { reply } => {
                let caught_up = self.caught_up();
                respond(reply, caught_up);
            }
            Command::Transfer { to } => self.node.transfer_leader(to),
        }
        self.randomize_election_timeout();
    }

    /// Starts queued reads once Raft can serve them. Raft drops reads while there is no leader or
    /// before the first entry of the leader's term is committed.
    fn begin_reads(&mut self) {
        let raft = &self.node.raft;
        let leader = raft.leader_id;
        if self.pending.leader_for_reads != leader {
            // The previous leader may never respond.
            self.pending.leader_for_reads = leader;
            self.pending.requeue_reads();
        }
        let committed_term = self.node.store().term(raft.raft_log.committed);
        if leader == 0 || committed_term.ok() != Some(raft.term) {
            return;
        }
        while let Some(context) = self.pending.begin_read() {
            self.node.read_index(context);
        }
    }

    /// Decodes a message from another member, and passes it to Raft, defers it or drops it.
    fn step(&mut self, bytes: &[u8]) {
        match Message::decode(bytes) {
            // This address may have belonged to another member.
            Ok(message) if message.to != self.config.raft_id => {
                tracing::debug!(
                    raft.peer = message.to,
                    "dropping Raft message addressed to another manager"
                );
            }
            Ok(message) if self.is_early_vote_request(&message) => {
                self.deferred_votes.insert(message.from, message);
            }
            Ok(mut message) => {
                self.handle_log_rollback(&mut message);
                self.step_raft(message);
            }
            Err(error) => tracing::debug!(%error, "dropping malformed Raft message"),
        }
    }

    /// Passes a message to Raft. Invalid messages are logged and leave the state unchanged.
    fn step_raft(&mut self, message: Message) {
        if let Err(error) = self.node.step(message) {
            tracing::debug!(%error, "dropping message rejected by Raft");
        }
    }

    /// Returns whether `message` is a vote request that arrived within one election timeout of
    /// startup.
    ///
    /// Raft rejects vote requests while it hears from a leader, but a restarted member has not
    /// heard from one yet. It could grant a pre-vote to a peer that briefly lost contact and then
    /// deny the actual vote. That election would only raise the term and force a healthy leader to
    /// step down.
    fn is_early_vote_request(&self, message: &Message) -> bool {
        let is_vote_request = matches!(
            message.msg_type(),
            MessageType::MsgRequestPreVote | MessageType::MsgRequestVote
        );
        // Never defer the votes of a leadership transfer.
        is_vote_request
            && self.ticks_since_start < self.config.election_ticks
            && message.context != CAMPAIGN_TRANSFER
    }

    /// Handles a member whose disk was restored from an older copy and lacks entries that it
    /// acknowledged.
    ///
    /// Raft assumes this cannot happen: the follower would panic on every heartbeat, and the leader
    /// would never resend the entries.
    fn handle_log_rollback(&mut self, message: &mut Message) {
        let raft = &mut self.node.raft;
        match message.msg_type() {
            // Do not advance the commit index: the last local entries may have been superseded.
            MessageType::MsgHeartbeat if message.commit > raft.raft_log.last_index() => {
                message.commit = raft.raft_log.committed;
            }
            // The follower lost entries. Probe it to find where its log ends.
            MessageType::MsgHeartbeatResponse => {
                let progress = raft.mut_prs().get_mut(message.from);
                if let Some(member) = progress.filter(|peer| message.commit < peer.committed_index)
                {
                    tracing::warn!(
                        raft.peer = message.from,
                        "manager has lost committed log entries; resending them"
                    );
                    member.matched = 0;
                    member.become_probe();
                    member.next_idx = message.commit + 1;
                    member.committed_index = message.commit;
                }
            }
            _ => {}
        }
    }

    fn send(&mut self, messages: Vec<Message>) {
        for message in messages {
            let is_snapshot = message.msg_type() == MessageType::MsgSnapshot;
            let snapshot = is_snapshot.then(|| self.snapshots.files());
            let outgoing = Outgoing { to: message.to, bytes: message.encode_to_vec(), snapshot };
            (self.outbox)(outgoing);
        }
    }

    fn propose(&mut self, changes: &[Change], origin: Origin, reply: Reply<Commit>) {
        let (proposal, data) = match self.admit_entry(changes, origin) {
            Ok(entry) => entry,
            Err(error) => return respond(reply, Err(error)),
        };
        match self.node.propose(Vec::new(), data) {
            Ok(()) => self.pending.add_proposal(proposal, reply),
            Err(_) => respond(reply, Err(self.not_leader())),
        }
    }

    /// Fails if a proposal of `changes` would be refused now.
    fn check_proposal(&mut self, changes: &[Change], origin: Origin) -> Result<(), ProposeError> {
        // Nothing is written, so the entry must not count against the reserve.
        let uncounted = self.admission.clone();
        self.admit_entry(changes, origin)?;
        self.admission = uncounted;
        Ok(())
    }

    /// Encodes `changes`, and claims room for them in the log. Returns the proposal's ID and the entry.
    fn admit_entry(
        &mut self,
        changes: &[Change],
        origin: Origin,
    ) -> Result<(u64, Vec<u8>), ProposeError> {
        if self.node.raft.state != StateRole::Leader {
            return Err(self.not_leader());
        }

        let claim = SpaceClaim::of(&self.store, changes, origin.author.is_some());
        let proposal = self.pending.next_id();
        let set = ChangeSet {
            proposal,
            proposer: self.config.raft_id,
            changes: changes.iter().map(Into::into).collect(),
            time: Some(origin.time),
            author: origin.author,
        };
        let data = set.encode_to_vec();
        if data.len() > MAX_ENTRY_SIZE {
            return Err(ProposeError::TooLarge { size: data.len(), limit: MAX_ENTRY_SIZE });
        }

        self.admit(claim, data.len())?;
        Ok((proposal, data))
    }

    pub(super) fn not_leader(&self) -> ProposeError {
        let leader = self.node.raft.leader_id;
        ProposeError::NotLeader { leader: (leader != 0).then_some(leader) }
    }

    /// Takes the next `Ready` batch, and sends the messages that need not wait for the disk.
    fn begin_ready(&mut self) -> Ready {
        let mut ready = self.node.ready();
        // A leader may replicate its entries before persisting them locally.
        let messages = ready.take_messages();
        self.send(messages);
        ready
    }

    /// Completes a persisted `Ready` batch: sends its messages, applies committed entries and
    /// serves reads.
    fn finish_ready(&mut self, mut ready: Ready) -> Result<(), RaftError> {
        let messages = ready.take_persisted_messages();
        self.send(messages);
        for read in ready.take_read_states() {
            self.pending.set_read_index(&read.request_ctx, read.index);
        }
        self.apply(ready.take_committed_entries())?;

        let mut light = self.node.advance(ready);
        if let Some(commit) = light.commit_index() {
            self.node.mut_store().advance_commit(commit);
        }
        let messages = light.take_messages();
        self.send(messages);
        self.apply(light.take_committed_entries())?;
        self.node.advance_apply();
        self.pending.complete_reads(self.applied.index, &self.store);
        Ok(())
    }

    /// Persists a snapshot from the leader, then replaces the in-memory store with it.
    fn install_snapshot(&mut self, snapshot: &Snapshot) -> Result<(), RaftError> {
        let metadata = snapshot.get_metadata();
        let mark = LogPosition { index: metadata.index, term: metadata.term };
        let (store, members) = snapshot::decode(&snapshot.data).map_err(|error| match error {
            DecodeError::Object(error @ ConvertError::NewerProtocol(_)) => RaftError::Newer(error),
            what => RaftError::Corrupt {
                path: self.config.dir.clone(),
                what: format!("invalid snapshot: {what}"),
            },
        })?;

        self.node.mut_store().begin_snapshot_install(mark)?;
        self.snapshots.install(mark, &snapshot.data)?;
        self.node.mut_store().reset_to_snapshot(mark, &members)?;
        tracing::info!(raft.index = mark.index, "installed snapshot from the leader");

        self.store = store;
        self.applied = mark;
        self.publisher.commit(&Commit {
            index: mark.index,
            store: self.store.clone(),
            events: Vec::new().into(),
            from_snapshot: true,
        });
        Ok(())
    }

    /// Persists the snapshot, entries and hard state of a `Ready` batch.
    fn persist(&mut self, ready: &Ready) -> Result<(), RaftError> {
        if !ready.snapshot().is_empty() {
            self.install_snapshot(ready.snapshot())?;
        }
        if ready.must_sync() {
            self.node.mut_store().append(ready.entries(), ready.hs())?;
            self.log_writes += 1;
        } else if let Some(state) = ready.hs() {
            self.node.mut_store().advance_commit(state.commit);
        }
        Ok(())
    }

    /// Applies committed entries, publishes the commits and replies to this member's proposers.
    fn apply(&mut self, entries: Vec<Entry>) -> Result<(), RaftError> {
        for entry in entries {
            self.applied = LogPosition { index: entry.index, term: entry.term };
            self.snapshots.note_applied(entry.data.len());
            // A new leader's first entry is empty.
            if entry.data.is_empty() {
                continue;
            }
            if entry.entry_type() == EntryType::EntryConfChange {
                self.apply_member_change(&entry)?;
                continue;
            }

            let (set, changes) = decode_changes(&self.config.dir, &entry)?;
            let applied = apply(&mut self.store, entry.index, &set, changes);
            let is_proposed_here = set.proposer == self.config.raft_id;
            let reply =
                is_proposed_here.then(|| self.pending.take_proposal(set.proposal)).flatten();

            let outcome = applied.map(|events| Commit {
                index: entry.index,
                store: self.store.clone(),
                events: events.into(),
                from_snapshot: false,
            });
            if let Ok(commit) = &outcome {
                self.publisher.commit(commit);
            }
            if let Some(reply) = reply {
                respond(reply, outcome.map_err(ProposeError::Conflict));
            }
        }
        Ok(())
    }

    /// Compacts the log if a snapshot has finished, and starts the next snapshot if one is due.
    fn compact(&mut self) {
        if let Some(Finished { mark, members, cut }) = self.snapshots.finished() {
            let log = self.node.mut_store();
            log.set_snapshot(mark, members);
            if cut.index > log.last_compacted().index
                && let Err(error) = log.compact(cut)
            {
                tracing::warn!(%error, "cannot compact the Raft log");
            }
        }
        let members = self.node.store().members();
        let requested = self.node.store().take_snapshot_request();
        self.snapshots.begin_if_due(self.applied, &self.store, &members, requested);
    }

    fn leadership(&self) -> Leadership {
        let raft = &self.node.raft;
        let knows_other_leader = raft.leader_id != 0 && raft.leader_id != self.config.raft_id;
        let leader = knows_other_leader.then_some(raft.leader_id);

        // A new leader cannot serve requests until it has applied an entry of its own term.
        let caught_up = raft.state == StateRole::Leader
            && self.node.store().term(self.applied.index).is_ok_and(|term| term == raft.term);
        match caught_up {
            true => Leadership::Leader { term: raft.term },
            false => Leadership::Follower { leader },
        }
    }

    fn publish(&self) {
        self.publisher.members(&self.node.store().members());
        self.publisher.status(self.leadership(), self.status());
    }

    fn status(&self) -> Status {
        Status {
            id: self.config.raft_id,
            term: self.node.raft.term,
            applied: self.applied.index,
            leader: self.node.raft.leader_id,
            log_writes: self.log_writes,
            is_stuck: false,
            lost_entries: self.lost_entries,
        }
    }
}

/// Answers a command while the log cannot be written. A read gets the `current` store, if there is one.
fn refuse(command: Command, refusal: &ProposeError, current: Option<&Store>) {
    match command {
        Command::Propose { reply, .. } => respond(reply, Err(refusal.clone())),
        Command::CheckProposal { reply, .. } => respond(reply, Err(refusal.clone())),
        Command::Read { reply } => respond(reply, current.cloned().ok_or_else(|| refusal.clone())),
        Command::ChangeMembers { reply, .. } => respond(reply, Err(refusal.clone())),
        Command::CaughtUp { reply } => respond(reply, Err(refusal.clone())),
        // Dropping messages is safe, because peers retransmit.
        Command::Step { .. }
        | Command::SentSnapshot { .. }
        | Command::Unreachable { .. }
        | Command::Transfer { .. } => {}
    }
}

/// Applies the changes of a log entry to the store and records their time and author.
pub(super) fn apply(
    store: &mut Store,
    index: u64,
    set: &ChangeSet,
    changes: Vec<Change>,
) -> Result<Vec<Event>, Conflict> {
    let events = store.apply(index, changes)?;
    let origin = Origin { time: set.time.unwrap_or_default(), author: set.author.clone() };
    store.record_history(&origin, &events);
    Ok(events)
}

/// Decodes a log entry into its change set metadata and its changes.
pub(super) fn decode_changes(
    dir: &Path,
    entry: &Entry,
) -> Result<(ChangeSet, Vec<Change>), RaftError> {
    let corrupt = |what: String| RaftError::Corrupt {
        path: dir.to_owned(),
        what: format!("entry {}: {what}", entry.index),
    };
    let mut set = ChangeSet::decode(&*entry.data).map_err(|error| corrupt(error.to_string()))?;
    let changes = std::mem::take(&mut set.changes).into_iter().map(TryInto::try_into);
    let changes = changes.collect::<Result<_, ConvertError>>().map_err(|error| match error {
        ConvertError::NewerProtocol(_) => RaftError::Newer(error),
        _ => corrupt(error.to_string()),
    })?;
    Ok((set, changes))
}
