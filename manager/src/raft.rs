//! The Raft log that replicates the store.
//!
//! One thread owns the Raft node and its files ([`driver`]); the rest of the process communicates
//! with it over channels. Each entry is a [`ChangeSet`](shoal_proto::v1::ChangeSet), and the
//! [`Store`] changes only by applying committed entries in order. Proposals that arrive during a
//! disk write are batched into one fsync.

mod activity;
mod admission;
mod applied_mark;
mod bootstrap;
mod compaction;
mod conf_change;
mod disk;
mod driver;
mod live_files;
mod log_files;
mod log_integrity;
mod member;
mod pending_requests;
mod reserve;
mod shared_state;
mod snapshot;
mod storage;
mod term_cache;

use std::collections::BTreeSet;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::mpsc::{Sender, channel};
use std::time::{Duration, Instant, SystemTime};

use prometheus_client::metrics::histogram::{Histogram, exponential_buckets};
use shoal_core::node::{REJOIN_HINT, RESET_HINT};
use shoal_core::store::{Change, Conflict, Event, Object, Origin, Store};
use shoal_core::view::RaftGroup;
use shoal_core::watch::Subject;
use shoal_lock::Mutex;
use shoal_proto::api::time::timestamp;
use shoal_proto::v1::Author;
use tokio::sync::{Semaphore, broadcast, oneshot};

pub(crate) use member::MAX_ENTRY_SIZE;
pub use member::{Command, Member, MemberError, Random};
pub use pending_requests::Reply;
pub use shared_state::PublishedState;
pub use shoal_seal::{DataKey, SealError};

use crate::random;
use activity::LastActivity;
use disk::Disk;
use driver::{Driver, DriverMessage};
use snapshot::SnapshotFiles;

/// Configuration for a Raft member.
#[derive(Debug, Clone)]
pub struct RaftConfig {
    /// Directory for the log and snapshots. Created if missing.
    pub dir: PathBuf,
    /// This member's Raft ID. Must be nonzero.
    pub raft_id: u64,
    /// Duration of one tick, the unit of the heartbeat and election timeouts.
    pub tick: Duration,
    /// Ticks between a leader's heartbeats.
    pub heartbeat_ticks: usize,
    /// Minimum election timeout in ticks. The actual timeout is randomized up to 1.5 times this
    /// value.
    pub election_ticks: usize,
    /// Number of applied entries between snapshots. The last two snapshots are kept, along with the
    /// log since the older one.
    pub snapshot_every: u64,
    /// Bytes of applied entries between snapshots, unless a snapshot itself is larger.
    pub snapshot_every_bytes: u64,
    /// Size of one of the files that are set aside for a full disk. Zero for no reserve.
    pub spare_bytes: u64,
    /// How to initialize the Raft state.
    pub bootstrap_mode: BootstrapMode,
    /// Key that encrypts the log and snapshots.
    pub key: DataKey,
    /// The disk whose calls a test makes fail.
    #[cfg(test)]
    pub(crate) faults: Arc<tests::Faults>,
}

/// How a Raft member initializes its state.
#[derive(Debug, Clone)]
pub enum BootstrapMode {
    /// If the directory is empty, create a new group.
    New,
    /// If the directory is empty, join an existing group and wait for its state.
    Join,
    /// If the directory is empty, create a new group from this store.
    Restore(Box<Store>),
    /// Form a single-member group from the existing data, including uncommitted entries. Used when
    /// the quorum is permanently lost.
    ForceNewCluster,
}

/// The members of a Raft group, by Raft ID.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Members {
    /// Members that vote in elections and count toward the quorum.
    pub voters: BTreeSet<u64>,
    /// Members that replicate the log without voting.
    pub learners: BTreeSet<u64>,
}

/// A Raft membership change. Only one may be in progress at a time.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum MemberChange {
    /// Adds a learner, or demotes a voter to learner.
    Learner(u64),
    /// Promotes a member to voter.
    Voter(u64),
    /// Removes a member.
    Remove(u64),
}

/// A message for another member. The transport may drop, delay or duplicate it.
#[derive(Debug, Clone)]
pub struct Outgoing {
    /// Raft ID of the recipient.
    pub to: u64,
    /// Encoded message for the recipient's [`Raft::step`]. Snapshot data is omitted; see
    /// [`Self::complete`].
    pub bytes: Vec<u8>,
    /// Source of the snapshot data, for a snapshot message.
    snapshot: Option<SnapshotFiles>,
}

impl Outgoing {
    /// Returns whether this is a snapshot message, whose delivery must be reported with
    /// [`Raft::sent_snapshot`].
    #[must_use]
    pub fn is_snapshot(&self) -> bool {
        self.snapshot.is_some()
    }

    /// Returns the full encoded message for [`Raft::step`]. Snapshot data is read from disk here,
    /// in the transport, so that it does not block the Raft thread.
    ///
    /// # Errors
    ///
    /// Returns an error if no usable snapshot can be read.
    pub fn complete(self) -> Result<Vec<u8>, RaftError> {
        match self.snapshot {
            Some(files) => files.attach_data(&self.bytes),
            None => Ok(self.bytes),
        }
    }
}

/// Callback that sends outgoing messages. Must not block.
pub type Outbox = Box<dyn FnMut(Outgoing) + Send>;

impl RaftConfig {
    /// Returns the defaults: 50 ms ticks, 200 ms heartbeats, a 1 to 1.5 s election timeout, a
    /// snapshot every 10,000 entries or 32 MiB, and a reserve of 20 MiB.
    #[must_use]
    pub fn new(dir: PathBuf, key: DataKey) -> Self {
        Self {
            dir,
            key,
            raft_id: 1,
            tick: Duration::from_millis(50),
            heartbeat_ticks: 4,
            election_ticks: 20,
            snapshot_every: 10_000,
            snapshot_every_bytes: 32 << 20,
            spare_bytes: 1 << 20,
            bootstrap_mode: BootstrapMode::New,
            #[cfg(test)]
            faults: Arc::default(),
        }
    }

    fn disk(&self) -> Disk {
        Disk {
            #[cfg(test)]
            faults: Arc::clone(&self.faults),
        }
    }
}

/// Error that prevents Raft from starting or continuing.
#[derive(Debug, thiserror::Error)]
pub enum RaftError {
    /// An I/O error on a Raft file or directory.
    #[error("raft: {}: {source}", path.display())]
    Io {
        /// The affected path.
        path: PathBuf,
        /// The underlying error.
        #[source]
        source: std::io::Error,
    },
    /// The log cannot be read or written.
    #[error("raft log in {}: {source}", path.display())]
    Log {
        /// The log directory.
        path: PathBuf,
        /// The error from `raft-engine`.
        #[source]
        source: raft_engine::Error,
    },
    /// The disk is full.
    #[error("raft log in {}: the disk is full: {source}; free some space", path.display())]
    Full {
        /// The log directory.
        path: PathBuf,
        /// The error from `raft-engine`.
        #[source]
        source: raft_engine::Error,
    },
    /// The log or a snapshot is corrupt, or they are inconsistent.
    #[error(
        "raft: {}: {what}. To recover, {RESET_HINT}. If other managers are running, {REJOIN_HINT}. \
         Otherwise, start it and run \"ctl cluster restore\" with the latest backup",
        path.display()
    )]
    Corrupt {
        /// The affected file or directory.
        path: PathBuf,
        /// Description of the problem.
        what: String,
    },
    /// The log or a snapshot comes from a cluster with a newer protocol version.
    #[error(transparent)]
    Newer(shoal_core::store::ConvertError),
    /// An error from the Raft library.
    #[error("raft: {0}")]
    Raft(#[from] raft::Error),
    /// The thread could not be started.
    #[error("raft: worker thread failed: {0}")]
    Thread(#[source] std::io::Error),
}

/// Error returned when a proposal was not committed or its outcome is unknown.
#[derive(Debug, Clone, thiserror::Error)]
pub enum ProposeError {
    /// The proposal conflicts with newer state. Nothing was applied.
    #[error(transparent)]
    Conflict(#[from] Conflict),
    /// This manager is not the leader.
    #[error("this manager is not the leader")]
    NotLeader {
        /// The leader's Raft ID, if known.
        leader: Option<u64>,
    },
    /// Leadership was lost. The change is unconfirmed and may still commit.
    #[error(
        "the leader changed during the request; check whether the change was applied, and try \
         again if not"
    )]
    LeaderChanged,
    /// The membership change is invalid, or another is in progress.
    #[error("cannot change the set of managers: {0}")]
    Members(String),
    /// The log cannot be written. The change is not confirmed; it may still commit later.
    #[error("{0}, then try again")]
    Storage(String),
    /// The change exceeds the maximum entry size.
    #[error("the change is too large: {size} bytes exceeds the limit of {limit}")]
    TooLarge {
        /// Bytes of the encoded change.
        size: usize,
        /// The limit in bytes.
        limit: usize,
    },
    /// This manager is stopping.
    #[error("the manager is stopping")]
    Stopped,
}

impl ProposeError {
    /// Describes a failed log write. Names the manager, because the client may be on another node.
    pub(crate) fn storage(manager: &str, error: &RaftError) -> Self {
        let disk_full = |path: &PathBuf| {
            let path = path.display();
            format!("the disk of manager {manager} is full; free space for {path} on {manager}")
        };
        Self::Storage(match error {
            RaftError::Full { path, .. } => disk_full(path),
            RaftError::Io { path, source } if disk::is_full(source) => disk_full(path),
            _ => format!("manager {manager} cannot write its Raft log: {error}; check its disk"),
        })
    }
}

/// This manager's leadership state.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Leadership {
    /// This manager is the leader and has applied all entries committed before its term.
    Leader {
        /// The current term.
        term: u64,
    },
    /// This manager is not the leader.
    Follower {
        /// The leader's Raft ID, if known.
        leader: Option<u64>,
    },
}

/// An applied log entry.
#[derive(Debug, Clone)]
pub struct Commit {
    /// The entry's Raft index.
    pub index: u64,
    /// The store after applying the entry.
    pub store: Store,
    /// The resulting events. Empty if the changes were rejected.
    pub events: Arc<[Event]>,
    /// Whether the store was replaced by a snapshot from the leader. No events are available, so
    /// subscribers must rescan the store.
    pub from_snapshot: bool,
}

impl Commit {
    /// Returns whether the commit may have affected an object whose old or new value matches
    /// `concerns`.
    pub fn touches(&self, concerns: impl Fn(&Object) -> bool) -> bool {
        self.from_snapshot
            || self.events.iter().any(|event| match event {
                Event::Put { old, new } => concerns(new) || old.as_ref().is_some_and(&concerns),
                Event::Deleted(old) => concerns(old),
            })
    }
}

/// Raft status for diagnostics.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Status {
    /// This member's Raft ID.
    pub id: u64,
    /// The current term.
    pub term: u64,
    /// Last applied index.
    pub applied: u64,
    /// The leader's Raft ID, or 0 if there is none.
    pub leader: u64,
    /// Batches written to the log since the start, each with one fsync.
    pub log_writes: u64,
    /// Whether log writes are failing and being retried.
    pub is_stuck: bool,
    /// Number of entries that the only voter had applied, and that its log lacked at the start.
    pub lost_entries: u64,
}

/// A handle on the raft thread.
#[derive(Clone)]
pub struct Raft {
    to_driver: Sender<DriverMessage>,
    published: PublishedState,
    activity: LastActivity,
    /// Byte budget for incoming messages that the thread has not processed yet.
    budget: Arc<Semaphore>,
    /// Raft IDs of the managers to which the transport has an open connection.
    connected: Arc<Mutex<BTreeSet<u64>>>,
    commit_durations: Histogram,
}

/// Maximum bytes of queued incoming messages: the largest snapshot plus headroom.
const MAX_QUEUED_BYTES: usize = (1 << 30) + (64 << 20);

/// Starts the Raft thread from the data in the configured directory, or as `config.bootstrap_mode`
/// specifies. Returns once all entries known to be committed are applied.
///
/// # Errors
///
/// Returns an error if the directory is inaccessible, corrupt or written by an incompatible
/// version.
pub async fn start(config: RaftConfig, outbox: Outbox) -> Result<Raft, RaftError> {
    let (to_driver, inbox) = channel();
    let (ready, started) = oneshot::channel();
    let tick = config.tick;
    let activity = LastActivity::default();
    let driver_activity = activity.clone();
    std::thread::Builder::new()
        .name("raft".to_owned())
        .spawn(move || match Member::open(config, outbox, Box::new(random::bits)) {
            Ok((member, published)) => {
                // If the caller was dropped, no handle remains and the driver exits.
                let _ = ready.send(Ok(published));
                Driver::new(tick, member, inbox, driver_activity).run();
            }
            Err(error) => drop(ready.send(Err(error))),
        })
        .map_err(RaftError::Thread)?;
    let published = started.await.unwrap_or_else(|_| {
        Err(RaftError::Thread(std::io::Error::other("the thread exited during startup")))
    })?;
    Ok(Raft {
        to_driver,
        published,
        activity,
        budget: Arc::new(Semaphore::new(MAX_QUEUED_BYTES)),
        connected: Arc::default(),
        commit_durations: Histogram::new(exponential_buckets(0.001, 2.0, 13)),
    })
}

impl Raft {
    /// Records whether the transport has an open connection to `peer`. Used only for diagnostics.
    pub(crate) fn set_connected(&self, peer: u64, is_connected: bool) {
        let mut connected = self.connected.lock();
        if is_connected {
            connected.insert(peer);
        } else {
            connected.remove(&peer);
        }
    }

    /// Returns whether the transport has an open connection to `peer`.
    pub(crate) fn is_connected(&self, peer: u64) -> bool {
        self.connected.lock().contains(&peer)
    }

    /// Commits `changes` atomically and returns the resulting commit.
    ///
    /// # Errors
    ///
    /// See [`ProposeError`].
    pub async fn propose(&self, changes: Vec<Change>) -> Result<Commit, ProposeError> {
        self.propose_for(None, changes).await
    }

    /// Commits `changes` atomically and attributes them to `author`.
    ///
    /// # Errors
    ///
    /// See [`ProposeError`].
    pub async fn propose_for(
        &self,
        author: Option<Author>,
        changes: Vec<Change>,
    ) -> Result<Commit, ProposeError> {
        let origin = Origin { time: timestamp(SystemTime::now()), author };
        let (reply, response) = oneshot::channel();
        let started = Instant::now();
        self.send(Command::Propose { changes, origin, reply })?;
        let commit = response.await.unwrap_or(Err(ProposeError::Stopped))?;
        self.commit_durations.observe(started.elapsed().as_secs_f64());
        Ok(commit)
    }

    /// Checks that the log would take `changes` from `author` now, and proposes nothing.
    ///
    /// # Errors
    ///
    /// Fails if this manager is not the leader, the entry is too large, or a disk is full.
    pub(crate) async fn check_proposal(
        &self,
        author: Option<Author>,
        changes: Vec<Change>,
    ) -> Result<(), ProposeError> {
        let origin = Origin { time: timestamp(SystemTime::now()), author };
        let (reply, response) = oneshot::channel();
        self.send(Command::CheckProposal { changes, origin, reply })?;
        response.await.unwrap_or(Err(ProposeError::Stopped))
    }

    /// Returns the durations in seconds of this member's successful proposals.
    #[must_use]
    pub fn commit_durations(&self) -> &Histogram {
        &self.commit_durations
    }

    /// Returns a store that includes everything committed before the call (ReadIndex).
    ///
    /// This can wait indefinitely if there is no leader or a message is lost, so callers must time
    /// out and retry.
    ///
    /// # Errors
    /// Returns an error if this manager loses leadership or stops.
    pub async fn read_barrier(&self) -> Result<Store, ProposeError> {
        let (reply, response) = oneshot::channel();
        self.send(Command::Read { reply })?;
        response.await.unwrap_or(Err(ProposeError::Stopped))
    }

    /// Delivers a message from another member. It is dropped if it is malformed or the queue is
    /// full; Raft retransmits as needed.
    pub fn step(&self, bytes: Vec<u8>) {
        self.activity.observe(&bytes, || self.status().id);
        let size = u32::try_from(bytes.len()).unwrap_or(u32::MAX);
        if let Ok(permit) = Arc::clone(&self.budget).try_acquire_many_owned(size) {
            // Ignore the error if Raft has stopped.
            let _ = self.to_driver.send(DriverMessage::Step { bytes, permit });
        }
    }

    /// Reports whether a snapshot was delivered to a member.
    pub fn sent_snapshot(&self, to: u64, arrived: bool) {
        let _ = self.send(Command::SentSnapshot { to, arrived });
    }

    /// Reports a member as unreachable, so that Raft only probes it until it responds.
    pub fn unreachable(&self, member: u64) {
        let _ = self.send(Command::Unreachable { member });
    }

    /// Changes the group's membership and waits until the change is applied locally.
    ///
    /// # Errors
    ///
    /// Returns an error if this manager is not the leader, another change is in progress or the
    /// change is invalid.
    pub async fn change_members(&self, change: MemberChange) -> Result<Members, ProposeError> {
        let (reply, response) = oneshot::channel();
        self.send(Command::ChangeMembers { change, reply })?;
        response.await.unwrap_or(Err(ProposeError::Stopped))
    }

    /// Returns the members that have replicated all or nearly all of the log.
    ///
    /// # Errors
    ///
    /// Returns an error if this manager is not the leader.
    pub async fn caught_up(&self) -> Result<BTreeSet<u64>, ProposeError> {
        let (reply, response) = oneshot::channel();
        self.send(Command::CaughtUp { reply })?;
        response.await.unwrap_or(Err(ProposeError::Stopped))
    }

    /// Starts transferring leadership to a voter. Watch [`Self::leadership`] for the result.
    pub fn transfer_leadership(&self, to: u64) {
        let _ = self.send(Command::Transfer { to });
    }

    /// Returns the locally known group membership.
    #[must_use]
    pub fn members(&self) -> Members {
        self.published.members()
    }

    fn send(&self, command: Command) -> Result<(), ProposeError> {
        self.to_driver.send(DriverMessage::Do(command)).map_err(|_| ProposeError::Stopped)
    }

    /// Returns the store as of the last locally applied entry.
    #[must_use]
    pub fn store(&self) -> Store {
        self.published.store()
    }

    /// Returns a read-only view of the Raft state that does not keep the thread alive.
    pub(crate) fn published(&self) -> PublishedState {
        self.published.clone()
    }

    /// Returns the Raft status for diagnostics.
    #[must_use]
    pub fn status(&self) -> Status {
        self.published.status()
    }

    /// Returns the current leadership state.
    #[must_use]
    pub fn leadership(&self) -> Leadership {
        self.published.leadership()
    }

    /// Returns whether this manager is the leader and has applied all entries committed before its
    /// term.
    #[must_use]
    pub fn is_leader(&self) -> bool {
        matches!(self.leadership(), Leadership::Leader { .. })
    }

    /// Returns whether the Raft thread has made progress recently. If a stalled disk blocks it,
    /// another leader may have been elected without this manager noticing.
    #[must_use]
    pub fn is_responsive(&self) -> bool {
        !self.activity.is_stalled()
    }

    /// Returns the last time at which the Raft thread was stalled, which may be now.
    pub(crate) fn last_stall(&self) -> Option<Instant> {
        self.activity.last_stall()
    }

    /// Returns whether the Raft thread is stalled and the leader of a later term has made contact.
    pub(crate) fn is_superseded(&self) -> bool {
        self.activity.unseen_term().is_some_and(|term| term > self.status().term)
    }

    /// Waits until the leadership state satisfies `done`. Returns `false` if Raft has stopped.
    pub async fn leadership_until(&self, done: impl Fn(Leadership) -> bool) -> bool {
        self.published.leadership_until(done).await
    }

    /// Waits until this manager is the leader. Returns `false` if Raft has stopped.
    pub async fn elected(&self) -> bool {
        self.leadership_until(|now| matches!(now, Leadership::Leader { .. })).await
    }

    /// Waits until this manager is not the leader or Raft has stopped.
    pub async fn deposed(&self) {
        self.leadership_until(|now| matches!(now, Leadership::Follower { .. })).await;
    }

    /// Waits until Raft has stopped.
    pub async fn stopped(&self) {
        self.leadership_until(|_| false).await;
    }

    /// Waits until the store satisfies `done`. Returns `false` if Raft has stopped.
    pub async fn store_until(&self, done: impl Fn(&Store) -> bool) -> bool {
        self.published.store_until(done).await
    }

    /// Returns the current store and a receiver that yields each later commit once. A lagging
    /// receiver gets [`broadcast::error::RecvError::Lagged`] and must restart from [`Self::store`].
    /// After Raft stops, it gets [`broadcast::error::RecvError::Closed`].
    #[must_use]
    pub fn commits(&self) -> (Store, broadcast::Receiver<Box<Commit>>) {
        self.published.subscribe()
    }

    /// Returns the watchable objects that may have changed between Raft index `index` and `store`,
    /// or `None` if that is no longer known.
    pub(crate) fn changed_since(&self, index: u64, store: &Store) -> Option<BTreeSet<Subject>> {
        self.published.changed_since(index, store)
    }

    /// Returns the leader and the voters.
    pub(crate) fn group(&self) -> RaftGroup {
        RaftGroup { leader: self.status().leader, voters: self.members().voters }
    }

    /// Stops the thread after its current work and rejects later proposals. When this returns, no
    /// file in the directory is open.
    pub async fn shutdown(&self) {
        let (reply, done) = oneshot::channel();
        if self.to_driver.send(DriverMessage::Shutdown { reply }).is_ok() {
            // An error means that the thread has already exited.
            let _ = done.await;
        }
    }
}

#[cfg(test)]
pub(crate) mod tests;
