//! What nodes have said of their tasks and of themselves, on its way into the store.
//!
//! Of everything the newest waits, however often it is said, and what the store has already is not written again. A node
//! that says something new all the time has it written now and then: the others' reports and people's changes do not
//! wait behind it.

use std::collections::BTreeMap;
use std::time::{Duration, SystemTime};

use prost::Message;
use shoal_proto::v1::{Inventory, TaskStatus, TaskStatusUpdate};
use shoal_proto::{NodeId, TaskId};

use crate::dispatch::liveness::Instant;
use crate::dispatch::rate_limit::{Limiter, of_log};
use crate::dispatch::status_validation::{self, ObservedError, is_news};
use crate::node;
use crate::store::{Change, Seen, Store};

/// Changes in one entry of the log, and their bytes, but for the last change: a larger one would hold up what comes
/// after it.
const MOST: usize = 1000;
const LARGEST: usize = 1 << 20;
/// What it costs a node that something of it is written, beside its bytes.
const WRITE: Duration = Duration::from_millis(50);

/// What is to be written now.
#[derive(Debug, Default)]
pub struct Batch {
    /// For one entry of the log. They have no versions, and stand against nothing.
    pub changes: Vec<Change>,
    /// Nodes that say what is not kept.
    pub refused: Vec<(NodeId, ObservedError)>,
    /// Of the changes.
    bytes: usize,
}

impl Batch {
    fn has_room(&self) -> bool {
        self.changes.len() < MOST && self.bytes < LARGEST
    }
}

/// What waits.
#[derive(Debug, Default)]
pub struct Reports {
    /// The two have allowances of their own: a node with thousands of volumes is to be heard on its tasks.
    tasks: Line<BTreeMap<TaskId, TaskStatus>>,
    inventories: Line<Inventory>,
}

/// What waits of each node.
#[derive(Debug)]
struct Line<T> {
    waiting: BTreeMap<NodeId, T>,
    limiter: Limiter<NodeId>,
}

impl<T> Default for Line<T> {
    fn default() -> Self {
        Self { waiting: BTreeMap::new(), limiter: Limiter::default() }
    }
}

impl<T> Line<T> {
    /// The nodes whose turn it is, first those that have had none for the longest time.
    fn due(&self, now: Instant) -> Vec<NodeId> {
        let nodes = self.waiting.keys().map(|node| (self.limiter.opens(node), *node));
        let mut due: Vec<_> = nodes.filter(|(opens, _)| *opens <= now).collect();
        due.sort_unstable();
        due.into_iter().map(|(_, node)| node).collect()
    }

    fn next_turn(&self) -> Option<Instant> {
        self.waiting.keys().map(|node| self.limiter.opens(node)).min()
    }
}

impl Reports {
    /// A node's session begins with what its host has: what an earlier one has said of that is old.
    pub fn begin(&mut self, node: NodeId) {
        self.inventories.waiting.remove(&node);
    }

    /// A node says how tasks are. It is heard on its own, and on nobody else's. `clock` shows the manager's time.
    pub fn note_tasks(
        &mut self,
        store: &Store,
        node: NodeId,
        updates: Vec<TaskStatusUpdate>,
        clock: SystemTime,
    ) {
        for TaskStatusUpdate { task_id, status } in updates {
            let task = task_id.parse().ok().and_then(|id| store.task(id));
            let Some(task) = task.filter(|task| task.node == Some(node)) else { continue };
            let said = status.and_then(|status| status_validation::status(task, status, clock));
            let Some(said) = said else { continue };
            let own = self.tasks.waiting.entry(node).or_default();
            if own.get(&task.id).is_none_or(|known| is_news(known, &said)) {
                own.insert(task.id, said);
            }
        }
    }

    /// A node says what decides which tasks it can have.
    pub fn note_inventory(&mut self, node: NodeId, inventory: Inventory) {
        self.inventories.waiting.insert(node, inventory);
    }

    /// Takes what is to be written now. `store` has all that was taken before and is written.
    pub fn take(&mut self, store: &Store, now: Instant) -> Batch {
        let mut batch = Batch::default();
        for node in self.tasks.due(now) {
            if !batch.has_room() {
                return batch;
            }
            if let Some(tasks) = self.tasks.waiting.remove(&node) {
                self.write_tasks(store, node, tasks, now, &mut batch);
            }
        }
        for node in self.inventories.due(now) {
            if !batch.has_room() {
                return batch;
            }
            if let Some(inventory) = self.inventories.waiting.remove(&node) {
                self.write_inventory(store, node, &inventory, now, &mut batch);
            }
        }
        batch
    }

    /// When there may be more to take; none while nothing waits.
    #[must_use]
    pub fn next_turn(&self) -> Option<Instant> {
        let turns = [self.tasks.next_turn(), self.inventories.next_turn()];
        turns.into_iter().flatten().min()
    }

    fn write_tasks(
        &mut self,
        store: &Store,
        node: NodeId,
        mut tasks: BTreeMap<TaskId, TaskStatus>,
        now: Instant,
        batch: &mut Batch,
    ) {
        let (count, bytes) = (batch.changes.len(), batch.bytes);
        while batch.has_room()
            && let Some((id, status)) = tasks.pop_first()
        {
            if store.task(id).is_some_and(|task| is_news(&task.status, &status)) {
                batch.bytes += status.encoded_len();
                batch.changes.push(Change::Report { task: id, status });
            }
        }
        if batch.changes.len() > count {
            self.tasks.limiter.spend(node, WRITE + of_log(batch.bytes - bytes), now);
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
        match node::with_inventory(old, inventory) {
            // That is known.
            Ok(None) => return,
            Ok(Some(new)) => {
                if new.description.volumes != old.description.volumes {
                    write(Seen::Volumes(new.description.volumes));
                }
                if new.status != old.status {
                    write(Seen::Status(new.status));
                }
            }
            Err(error) => batch.refused.push((id, error)),
        }
        let bytes = inventory.encoded_len();
        batch.bytes += bytes;
        self.inventories.limiter.spend(id, WRITE + of_log(bytes), now);
    }
}

#[cfg(test)]
mod tests;
