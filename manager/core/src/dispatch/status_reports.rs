//! Queues task status and inventory reports from nodes and batches them into store changes.
//!
//! Only the latest report per object is queued, and unchanged reports are not written. Writes are
//! rate-limited per node, so that a noisy node cannot delay other nodes' reports or user changes.

use std::collections::BTreeMap;
use std::time::{Duration, SystemTime};

use prost::Message;
use shoal_proto::v1::{Inventory, PortConflict, TaskStatus, TaskStatusUpdate};
use shoal_proto::{NodeId, TaskId};

use crate::clock_random::Instant;
use crate::dispatch::rate_limit::{Limiter, log_write_cost};
use crate::dispatch::status_validation::{self, ObservedError};
use crate::node;
use crate::store::{Change, Node, Observation, Store, is_update};

/// Maximum number of changes per Raft entry. `MAX_BATCH_BYTES` limits their size, though the last
/// change may exceed it. Larger entries would delay later writes.
const MAX_BATCH_CHANGES: usize = 1000;
const MAX_BATCH_BYTES: usize = 1 << 20;
/// Fixed rate limit cost of one write, in addition to the cost of its bytes.
const WRITE_COST: Duration = Duration::from_millis(50);

/// A batch of reports that is ready to commit.
#[derive(Debug, Default)]
pub struct Batch {
    /// Changes for one Raft entry. They are unversioned and never conflict.
    pub changes: Vec<Change>,
    /// Nodes whose reports were rejected, with the error.
    pub refused: Vec<(NodeId, ObservedError)>,
    /// Encoded size of the changes in bytes.
    bytes: usize,
}

impl Batch {
    fn has_capacity(&self) -> bool {
        self.changes.len() < MAX_BATCH_CHANGES && self.bytes < MAX_BATCH_BYTES
    }
}

/// The queue of reports that are not yet written.
#[derive(Debug, Default)]
pub struct Reports {
    /// Task reports. They are rate-limited separately from inventories, so that a large volume list
    /// cannot delay them.
    tasks: NodeQueue<BTreeMap<TaskId, TaskStatus>>,
    inventories: NodeQueue<Inventory>,
    /// The port conflicts in each node's latest inventory, as the store will have them.
    port_conflicts: BTreeMap<NodeId, Vec<PortConflict>>,
}

/// A rate-limited queue with one pending item per node.
#[derive(Debug)]
struct NodeQueue<T> {
    waiting: BTreeMap<NodeId, T>,
    limiter: Limiter<NodeId>,
}

impl<T> Default for NodeQueue<T> {
    fn default() -> Self {
        Self { waiting: BTreeMap::new(), limiter: Limiter::default() }
    }
}

impl<T> NodeQueue<T> {
    /// Returns the nodes that may write now, least recently served first.
    fn due(&self, now: Instant) -> Vec<NodeId> {
        let nodes = self.waiting.keys().map(|node| (self.limiter.available_at(node), *node));
        let mut due: Vec<_> = nodes.filter(|(available_at, _)| *available_at <= now).collect();
        due.sort_unstable();
        due.into_iter().map(|(_, node)| node).collect()
    }

    fn next_due(&self) -> Option<Instant> {
        self.waiting.keys().map(|node| self.limiter.available_at(node)).min()
    }
}

impl Reports {
    /// Discards a node's pending inventory when it opens a new session, which supersedes it.
    pub fn begin_session(&mut self, node: NodeId) {
        self.inventories.waiting.remove(&node);
        self.port_conflicts.remove(&node);
    }

    /// Queues task status updates from `node`, ignoring tasks of other nodes. `clock` is the
    /// manager's current time.
    pub fn queue_tasks(
        &mut self,
        store: &Store,
        node: NodeId,
        updates: Vec<TaskStatusUpdate>,
        clock: SystemTime,
    ) {
        for TaskStatusUpdate { task_id, status } in updates {
            let task = task_id.parse().ok().and_then(|id| store.task(id));
            let Some(task) = task.filter(|task| task.node == Some(node)) else { continue };
            let reported =
                status.and_then(|status| status_validation::sanitize_status(task, status, clock));
            let Some(reported) = reported else { continue };

            let queued = self.tasks.waiting.entry(node).or_default();
            if queued.get(&task.id).is_none_or(|known| is_update(known, &reported)) {
                queued.insert(task.id, reported);
            }
        }
    }

    /// Queues a node's inventory, replacing any pending inventory.
    pub fn queue_inventory(&mut self, node: NodeId, inventory: Inventory) {
        match inventory.port_conflicts.is_empty() {
            true => self.port_conflicts.remove(&node),
            false => self.port_conflicts.insert(node, node::port_conflicts(&inventory)),
        };
        self.inventories.waiting.insert(node, inventory);
    }

    /// Returns whether the node has reported a port conflict that its stored status still lacks.
    #[must_use]
    pub fn has_unwritten_port_conflict(&self, node: &Node) -> bool {
        let reported = self.port_conflicts.get(&node.id);
        reported.is_some_and(|reported| *reported != node.status.port_conflicts)
    }

    /// Dequeues the next batch. `store` must include all previously committed batches.
    pub fn take(&mut self, store: &Store, now: Instant) -> Batch {
        self.port_conflicts.retain(|node, _| store.node(*node).is_some());

        let mut batch = Batch::default();
        for node in self.tasks.due(now) {
            if !batch.has_capacity() {
                return batch;
            }
            if let Some(tasks) = self.tasks.waiting.remove(&node) {
                self.write_tasks(store, node, tasks, now, &mut batch);
            }
        }
        for node in self.inventories.due(now) {
            if !batch.has_capacity() {
                return batch;
            }
            if let Some(inventory) = self.inventories.waiting.remove(&node) {
                self.write_inventory(store, node, &inventory, now, &mut batch);
            }
        }
        batch
    }

    /// Returns when the next batch may be ready, or `None` if the queue is empty.
    #[must_use]
    pub fn next_due(&self) -> Option<Instant> {
        let due_times = [self.tasks.next_due(), self.inventories.next_due()];
        due_times.into_iter().flatten().min()
    }

    fn write_tasks(
        &mut self,
        store: &Store,
        node: NodeId,
        mut tasks: BTreeMap<TaskId, TaskStatus>,
        now: Instant,
        batch: &mut Batch,
    ) {
        let len_before = batch.changes.len();
        let bytes_before = batch.bytes;
        while batch.has_capacity()
            && let Some((id, status)) = tasks.pop_first()
        {
            if store.task(id).is_some_and(|task| is_update(&task.status, &status)) {
                batch.bytes += status.encoded_len();
                batch.changes.push(Change::Report { task: id, status });
            }
        }
        if batch.changes.len() > len_before {
            self.tasks.limiter.spend(
                node,
                WRITE_COST + log_write_cost(batch.bytes - bytes_before),
                now,
            );
        }
        if !tasks.is_empty() {
            self.tasks.waiting.insert(node, tasks);
        }
    }

    fn write_inventory(
        &mut self,
        store: &Store,
        id: NodeId,
        inventory: &Inventory,
        now: Instant,
        batch: &mut Batch,
    ) {
        let Some(old) = store.node(id) else { return };
        let mut write = |seen| batch.changes.push(Change::Observe { node: id, seen });
        match node::with_inventory(store, old, inventory) {
            // Nothing changed.
            Ok(None) => return,
            Ok(Some(new)) => {
                if new.description.volumes != old.description.volumes {
                    write(Observation::Volumes(new.description.volumes));
                }
                if new.status != old.status {
                    write(Observation::Status(Box::new(new.status)));
                }
            }
            Err(error) => batch.refused.push((id, error)),
        }
        let bytes = inventory.encoded_len();
        batch.bytes += bytes;
        self.inventories.limiter.spend(id, WRITE_COST + log_write_cost(bytes), now);
    }
}

#[cfg(test)]
mod tests;
