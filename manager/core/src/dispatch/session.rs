//! The assignment stream of an agent session: the objects that the node lacks, followed by deltas.
//! A task that accepts connections is only told to stop once other nodes have stopped routing to it.
//!
//! The caller signals possible changes ([`Catalog::observe`]) and transports the messages.

mod acked_versions;

use std::collections::BTreeMap;
use std::time::Duration;

use shoal_proto::v1;
use shoal_proto::{NodeId, TaskId};

use crate::clock_random::Instant;
use crate::dispatch::assignment::Assignments;
use crate::dispatch::catalog::Catalog;
use crate::dispatch::resume::Comparison;
use crate::store::Store;

pub use acked_versions::AckedVersions;

/// Maximum time that a task's shutdown waits for other nodes to acknowledge its removal from load
/// balancing.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(1);

/// The assignments sent to one agent so far.
#[derive(Debug)]
pub struct Session {
    node: NodeId,
    known: Assignments,
    /// The last seen version of the node's tasks, payloads and subscriptions in the catalog.
    node_version: u64,
    sequence: u64,
    /// Tasks whose shutdown has not been sent yet.
    held: BTreeMap<TaskId, DeferredStop>,
}

#[derive(Debug, Clone, Copy)]
struct DeferredStop {
    /// Version of the commit that requested the shutdown.
    version: u64,
    until: Instant,
}

impl Session {
    /// Starts a session and returns it with the initial full snapshot.
    #[must_use]
    pub fn begin(store: &Store, catalog: &Catalog, node: NodeId) -> (Self, v1::Assignments) {
        Self::resume(store, catalog, node, None)
    }

    /// Starts a session and returns it with the delta from the objects that the node has `listed`.
    /// Returns a full snapshot instead if the list is missing, invalid or from another epoch.
    #[must_use]
    pub fn resume(
        store: &Store,
        catalog: &Catalog,
        node: NodeId,
        listed: Option<&v1::KnownAssignments>,
    ) -> (Self, v1::Assignments) {
        let known = Assignments::for_node(store, catalog, node);
        let epoch = store.cluster().map_or(0, |cluster| cluster.state.epoch);
        let first = match listed.filter(|listed| listed.epoch == epoch).and_then(Comparison::new) {
            Some(listed) => v1::Assignments { sequence: 1, ..known.since_known(listed) },
            None => v1::Assignments { sequence: 1, epoch: Some(epoch), ..known.snapshot() },
        };
        let node_version = catalog.node_version(node);
        (Self { node, known, node_version, sequence: 1, held: BTreeMap::new() }, first)
    }

    /// Returns the next delta, if anything changed. `store` and `catalog` must be at the same
    /// commit. `others_acked` reports whether all other nodes have applied a given store version.
    pub fn next(
        &mut self,
        store: &Store,
        catalog: &Catalog,
        now: Instant,
        others_acked: impl Fn(u64) -> bool,
    ) -> Option<v1::Assignments> {
        let node_version = catalog.node_version(self.node);
        // Fast path: usually only other nodes' tasks have changed.
        let is_known = node_version == self.node_version && self.held.is_empty();
        self.node_version = node_version;
        let next = match is_known {
            true => self.known.with_refreshed_topics(catalog),
            false => self.recompute(store, catalog, now, others_acked),
        };
        let delta = next.since(&self.known);
        self.known = next;
        if delta.changes.is_empty() && delta.shared.is_empty() {
            return None;
        }
        self.sequence += 1;
        Some(v1::Assignments { sequence: self.sequence, ..delta })
    }

    /// Recomputes the assignments, withholding shutdowns that other nodes have not acknowledged
    /// yet.
    fn recompute(
        &mut self,
        store: &Store,
        catalog: &Catalog,
        now: Instant,
        others_acked: impl Fn(u64) -> bool,
    ) -> Assignments {
        let mut next = Assignments::for_node(store, catalog, self.node);
        let mut held = BTreeMap::new();
        for task in next.newly_stopping(&self.known) {
            let version = store.task(task).map_or(0, |task| task.meta.version);
            let first = DeferredStop { version, until: now + DRAIN_TIMEOUT };
            let deferred = self.held.get(&task).copied().unwrap_or(first);
            if now < deferred.until && !others_acked(deferred.version) {
                held.insert(task, deferred);
            }
        }
        self.held = held;
        next.hold_back(&self.known, self.held.keys());
        next
    }

    /// Returns when the first withheld shutdown times out, or `None` if there is none.
    #[must_use]
    pub fn held_until(&self) -> Option<Instant> {
        self.held.values().map(|held| held.until).min()
    }

    /// Returns whether any withheld shutdown can now be sent.
    pub fn can_release(&self, others_acked: impl Fn(u64) -> bool) -> bool {
        self.held.values().any(|held| others_acked(held.version))
    }
}

#[cfg(test)]
mod tests;
