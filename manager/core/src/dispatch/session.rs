//! An agent's session, as far as it is the node's assignments: first everything that the node is to know, then
//! what is new for it, and tasks that take connections are told to stop only when no other node sends them any.
//!
//! Who drives it says when something may be new ([`Catalog::observe`]) and carries the messages.

mod acked_versions;

use std::collections::BTreeMap;
use std::time::Duration;

use shoal_proto::v1;
use shoal_proto::{NodeId, TaskId};

use crate::dispatch::assignment::Assignments;
use crate::dispatch::catalog::Catalog;
use crate::dispatch::liveness::Instant;
use crate::store::Store;

pub use acked_versions::InForce;

/// A node that does not answer holds nobody up for longer.
const PATIENCE: Duration = Duration::from_secs(1);

/// What one agent has been told.
#[derive(Debug)]
pub struct Session {
    node: NodeId,
    known: Assignments,
    /// See [`Catalog::own_part_of`].
    own_part: u64,
    sequence: u64,
    /// Tasks that are to stop and are not told so yet.
    held: BTreeMap<TaskId, Held>,
}

#[derive(Debug, Clone, Copy)]
struct Held {
    /// Of the commit by which it is to stop.
    version: u64,
    until: Instant,
}

impl Session {
    /// A session begins, with the first message to the agent.
    #[must_use]
    pub fn begin(store: &Store, catalog: &Catalog, node: NodeId) -> (Self, v1::Assignments) {
        let known = Assignments::of(store, catalog, node);
        let epoch = Some(store.cluster().map_or(0, |cluster| cluster.state.epoch));
        let first = v1::Assignments { sequence: 1, epoch, ..known.all() };
        let own_part = catalog.own_part_of(node);
        (Self { node, known, own_part, sequence: 1, held: BTreeMap::new() }, first)
    }

    /// The next message, when there is something new; store and catalog are of the same commit.
    /// `others_know` says whether all other nodes go by what a commit has changed.
    pub fn next(
        &mut self,
        store: &Store,
        catalog: &Catalog,
        now: Instant,
        others_know: impl Fn(u64) -> bool,
    ) -> Option<v1::Assignments> {
        let own_part = catalog.own_part_of(self.node);
        // Mostly something has begun or ended elsewhere, and no look at the node's own tasks is needed.
        let is_known = own_part == self.own_part && self.held.is_empty();
        self.own_part = own_part;
        let next = match is_known {
            true => self.known.with_news_of_others(catalog),
            false => self.anew(store, catalog, now, others_know),
        };
        let told = next.since(&self.known);
        self.known = next;
        if told.changes.is_empty() && told.shared.is_empty() {
            return None;
        }
        self.sequence += 1;
        Some(v1::Assignments { sequence: self.sequence, ..told })
    }

    /// All that the node is to know, but that tasks which are to stop are as it knows them until others know.
    fn anew(
        &mut self,
        store: &Store,
        catalog: &Catalog,
        now: Instant,
        others_know: impl Fn(u64) -> bool,
    ) -> Assignments {
        let mut next = Assignments::of(store, catalog, self.node);
        let mut held = BTreeMap::new();
        for task in next.leaving(&self.known) {
            let version = store.task(task).map_or(0, |task| task.meta.version);
            let first = Held { version, until: now + PATIENCE };
            let one = self.held.get(&task).copied().unwrap_or(first);
            if now < one.until && !others_know(one.version) {
                held.insert(task, one);
            }
        }
        self.held = held;
        next.hold_back(&self.known, self.held.keys());
        next
    }

    /// When to ask for the next message whatever happens until then; none when nothing is held back.
    #[must_use]
    pub fn held_until(&self) -> Option<Instant> {
        self.held.values().map(|held| held.until).min()
    }

    /// Whether something that is held back need not be any more.
    pub fn can_go_on(&self, others_know: impl Fn(u64) -> bool) -> bool {
        self.held.values().any(|held| others_know(held.version))
    }
}

#[cfg(test)]
mod tests;
