//! Completes the removal of services and stacks while the other control loops are paused.
//!
//! It never reconciles a service or stack that stays, and runs neither the allocator nor the
//! scheduler. An object that stalls or crashes those loops can therefore still be deleted.

use std::collections::BTreeSet;
use std::time::Duration;

use shoal_proto::NodeId;
use shoal_proto::v1::NodeState;

use super::{MAX_BATCH_SIZE, View, merge};
use crate::clock_random::Context;
use crate::orchestrator::{self, LeaderState};
use crate::store::{Change, Changes, Observation, Store};

/// The part of the control loops that deletes objects which are marked for removal.
#[derive(Debug)]
pub struct Removals {
    /// Current limit on changed objects per pass.
    batch_limit: usize,
    leader_state: LeaderState,
}

impl Default for Removals {
    fn default() -> Self {
        Self { batch_limit: MAX_BATCH_SIZE, leader_state: LeaderState::default() }
    }
}

impl Removals {
    /// Halves the batch limit after a pass was too large for one Raft entry.
    pub fn shrink_batch(&mut self) {
        self.batch_limit = (self.batch_limit / 2).max(1);
    }

    /// Returns the next changes of all removals. `uptime` must come from a monotonic clock.
    ///
    /// A removal treats the `unresponsive` nodes as down, so that it does not wait for them forever.
    /// Their stored state does not change.
    pub fn run(
        &mut self,
        store: &Store,
        unresponsive: &BTreeSet<NodeId>,
        uptime: Duration,
        context: &mut Context<'_>,
    ) -> Vec<Change> {
        let mut view = View::new(with_nodes_down(store, unresponsive), self.batch_limit);
        self.leader_state.observe(&view.store, uptime);

        for service in store.services().filter(|service| service.removing) {
            if view.is_full() {
                break;
            }
            let mut changes = Changes::default();
            let state = &mut self.leader_state;
            orchestrator::reconcile_service(&view.store, service, state, context, &mut changes);
            view.stage(changes);
        }

        for stack in store.stacks().filter(|stack| stack.removing) {
            let mut changes = Changes::default();
            orchestrator::reconcile_stack(&view.store, stack, context, &mut changes);
            view.stage_partial(changes, |_| true);
        }

        merge(store, view.decided)
    }
}

/// Returns a copy of `store` in which `nodes` are down.
fn with_nodes_down(store: &Store, nodes: &BTreeSet<NodeId>) -> Store {
    let mut changes = Changes::default();
    for node in nodes.iter().filter_map(|id| store.node(*id)) {
        let mut status = node.status.clone();
        status.set_state(NodeState::Down);
        changes.observe(node.id, Observation::Status(Box::new(status)));
    }

    let mut view = View::new(store.clone(), usize::MAX);
    view.stage(changes);
    view.store
}
