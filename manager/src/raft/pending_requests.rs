//! Tracks requests that are waiting for a response from the Raft thread.

use std::collections::BTreeMap;
use std::mem;

use shoal_core::store::Store;
use tokio::sync::oneshot;

use super::{Commit, Members, ProposeError};

/// The channel on which a request's result is sent.
pub type Reply<T> = oneshot::Sender<Result<T, ProposeError>>;

pub(super) struct PendingRequests {
    proposals: BTreeMap<u64, Reply<Commit>>,
    changes: BTreeMap<u64, Reply<Members>>,
    /// Reads not yet submitted to Raft.
    queued_reads: Vec<Reply<Store>>,
    /// ID of the leader to which in-flight reads were sent.
    pub(super) leader_for_reads: u64,
    reads: BTreeMap<u64, Reply<Store>>,
    /// Reads waiting for their read index to be applied.
    barriers: Vec<(u64, Reply<Store>)>,
    last_id: u64,
}

impl PendingRequests {
    pub(super) fn new(random: u128) -> Self {
        Self {
            proposals: BTreeMap::new(),
            changes: BTreeMap::new(),
            queued_reads: Vec::new(),
            leader_for_reads: 0,
            reads: BTreeMap::new(),
            barriers: Vec::new(),
            // Start at a random ID so that entries proposed before a restart do not match new
            // requests. The high 32 bits are random, and the low 32 bits count the requests.
            last_id: u64::from((random >> 96) as u32) << 32,
        }
    }

    /// Returns a new unique request ID.
    pub(super) fn next_id(&mut self) -> u64 {
        self.last_id = self.last_id.wrapping_add(1);
        self.last_id
    }

    pub(super) fn add_proposal(&mut self, id: u64, reply: Reply<Commit>) {
        self.proposals.insert(id, reply);
    }

    pub(super) fn take_proposal(&mut self, id: u64) -> Option<Reply<Commit>> {
        self.proposals.remove(&id)
    }

    pub(super) fn add_change(&mut self, id: u64, reply: Reply<Members>) {
        self.changes.insert(id, reply);
    }

    pub(super) fn take_change(&mut self, id: u64) -> Option<Reply<Members>> {
        self.changes.remove(&id)
    }

    pub(super) fn queue_read(&mut self, reply: Reply<Store>) {
        self.queued_reads.push(reply);
    }

    /// Requeues all in-flight reads so that they are submitted again.
    pub(super) fn requeue_reads(&mut self) {
        self.queued_reads.extend(mem::take(&mut self.reads).into_values());
    }

    /// Marks the next queued read as in flight and returns its ReadIndex context, or `None` if the
    /// queue is empty.
    pub(super) fn begin_read(&mut self) -> Option<Vec<u8>> {
        let reply = self.queued_reads.pop()?;
        let id = self.next_id();
        self.reads.insert(id, reply);
        Some(id.to_le_bytes().to_vec())
    }

    /// Drops reads whose callers have stopped waiting. ReadIndex messages can be lost, in which
    /// case the caller times out and retries.
    pub(super) fn drop_cancelled_reads(&mut self) {
        self.queued_reads.retain(|reply| !reply.is_closed());
        self.reads.retain(|_, reply| !reply.is_closed());
    }

    /// Records a ReadIndex response. The read completes once `index` is applied.
    pub(super) fn set_read_index(&mut self, context: &[u8], index: u64) {
        let id = context.try_into().map(u64::from_le_bytes);
        if let Some(reply) = id.ok().and_then(|id| self.reads.remove(&id)) {
            self.barriers.push((index, reply));
        }
    }

    pub(super) fn complete_reads(&mut self, applied: u64, store: &Store) {
        for (index, reply) in mem::take(&mut self.barriers) {
            if index <= applied {
                respond(reply, Ok(store.clone()));
            } else {
                self.barriers.push((index, reply));
            }
        }
    }

    /// Answers every read with `store`, which must be current.
    pub(super) fn complete_all_reads(&mut self, store: &Store) {
        self.take_reads().for_each(|reply| respond(reply, Ok(store.clone())));
    }

    fn take_reads(&mut self) -> impl Iterator<Item = Reply<Store>> + use<> {
        let reads = mem::take(&mut self.reads).into_values();
        let barriers = mem::take(&mut self.barriers).into_iter().map(|(_, reply)| reply);
        reads.chain(barriers).chain(mem::take(&mut self.queued_reads))
    }

    pub(super) fn fail_all(&mut self, error: &ProposeError) {
        for (_, reply) in mem::take(&mut self.proposals) {
            respond(reply, Err(error.clone()));
        }
        for (_, reply) in mem::take(&mut self.changes) {
            respond(reply, Err(error.clone()));
        }
        for reply in self.take_reads() {
            respond(reply, Err(error.clone()));
        }
    }
}

/// Sends a result, ignoring a caller that has stopped waiting.
pub(super) fn respond<T>(reply: Reply<T>, result: Result<T, ProposeError>) {
    let _ = reply.send(result);
}
