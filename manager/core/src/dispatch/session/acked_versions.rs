//! Tracks which store versions each node has applied.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use shoal_proto::NodeId;

use crate::dispatch::catalog::AffectedNodes;

/// The sent and acknowledged assignment versions of all connected nodes.
#[derive(Debug, Default)]
pub struct AckedVersions {
    /// Version of the last observed commit.
    version: u64,
    nodes: BTreeMap<NodeId, DeliveryState>,
    /// Nodes that are behind, each with its oldest unacknowledged version.
    behind: BTreeSet<(u64, NodeId)>,
    /// Last assigned session number. Numbers are never reused.
    last_session: u64,
}

/// Delivery state of one session. Each stage records the oldest commit version that it contains.
#[derive(Debug, Default)]
struct DeliveryState {
    session: u64,
    /// Changes that are not yet part of a message.
    due: Option<u64>,
    /// Changes in the message that is being built.
    building: Option<u64>,
    /// Unacknowledged messages, as (sequence number, version).
    in_flight: VecDeque<(u64, u64)>,
}

/// Maximum number of unacknowledged messages tracked individually per node.
const MAX_IN_FLIGHT: usize = 64;

impl DeliveryState {
    /// Records a sent message. If the queue is full, merges it into the last entry, which bounds
    /// memory for nodes that never acknowledge.
    fn sent(&mut self, sequence: u64, version: u64) {
        let is_full = self.in_flight.len() >= MAX_IN_FLIGHT;
        match self.in_flight.back_mut() {
            Some(newest) if is_full => *newest = (sequence, version.min(newest.1)),
            _ => self.in_flight.push_back((sequence, version)),
        }
    }

    fn oldest_unacked(&self) -> Option<u64> {
        let in_flight = self.in_flight.iter().map(|(_, version)| *version);
        in_flight.chain(self.building).chain(self.due).min()
    }
}

impl AckedVersions {
    /// Starts a session and returns its number. The node counts as behind until it acknowledges the
    /// first message.
    pub fn begin(&mut self, node: NodeId) -> u64 {
        self.last_session += 1;
        let session = self.last_session;
        self.change(node, |state| {
            *state = DeliveryState { session, building: Some(0), ..DeliveryState::default() };
        });
        session
    }

    /// Ends a session, so that other nodes no longer wait for it.
    pub fn end(&mut self, node: NodeId, session: u64) {
        if self.is_current(node, session) {
            self.change(node, |state| *state = DeliveryState::default());
            self.nodes.remove(&node);
        }
    }

    /// Records that commit `version` affects the nodes in `audience`.
    pub fn record_commit(&mut self, version: u64, audience: &AffectedNodes) {
        self.version = version;
        let nodes: Vec<NodeId> = match audience.all {
            true => self.nodes.keys().copied().collect(),
            false => {
                let known = audience.nodes.iter().filter(|node| self.nodes.contains_key(node));
                known.copied().collect()
            }
        };
        for node in nodes {
            self.change(node, |state| state.due = state.due.or(Some(version)));
        }
    }

    /// Marks the node's pending changes as included in its next message.
    pub fn start_message(&mut self, node: NodeId, session: u64) {
        if self.is_current(node, session) {
            self.change(node, |state| {
                state.building = state.building.into_iter().chain(state.due.take()).min();
            });
        }
    }

    /// Records that the message was sent with `sequence`, or that it was empty (`None`).
    pub fn sent(&mut self, node: NodeId, session: u64, sequence: Option<u64>) {
        if self.is_current(node, session) {
            self.change(node, |state| {
                let version = state.building.take().unwrap_or(u64::MAX);
                if let Some(sequence) = sequence {
                    state.sent(sequence, version);
                }
            });
        }
    }

    /// Records that the agent has applied all messages up to `sequence`.
    pub fn acknowledged(&mut self, node: NodeId, sequence: u64) {
        if self.nodes.contains_key(&node) {
            self.change(node, |state| {
                state.in_flight.retain(|(number, _)| *number > sequence);
            });
        }
    }

    /// Returns whether all nodes other than `except` have applied commit `version`.
    #[must_use]
    pub fn others_acked(&self, version: u64, except: NodeId) -> bool {
        let mut behind = self.behind.iter().filter(|(_, node)| *node != except);
        self.version >= version && behind.next().is_none_or(|(oldest, _)| *oldest > version)
    }

    /// Returns whether all connected nodes have applied commit `version`.
    #[must_use]
    pub fn all_acked(&self, version: u64) -> bool {
        self.version >= version && self.behind.first().is_none_or(|(oldest, _)| *oldest > version)
    }

    /// Returns the newest commit that the node has applied, or 0 if it has no session.
    #[must_use]
    pub fn applied_by(&self, node: NodeId) -> u64 {
        let Some(state) = self.nodes.get(&node) else { return 0 };
        let before_unacked = state.oldest_unacked().map(|version| version.saturating_sub(1));
        before_unacked.map_or(self.version, |version| version.min(self.version))
    }

    /// Returns the two nodes that are furthest behind. Waiters only need to recheck when this
    /// changes.
    #[must_use]
    pub fn furthest_behind(&self) -> [Option<(u64, NodeId)>; 2] {
        let mut behind = self.behind.iter().copied();
        [behind.next(), behind.next()]
    }

    fn is_current(&self, node: NodeId, session: u64) -> bool {
        self.nodes.get(&node).is_some_and(|state| state.session == session)
    }

    /// Applies `change` to the node's state, and keeps `behind` consistent with it.
    fn change(&mut self, node: NodeId, change: impl FnOnce(&mut DeliveryState)) {
        let state = self.nodes.entry(node).or_default();
        let before = state.oldest_unacked();
        change(state);
        let now = state.oldest_unacked();
        if before != now {
            if let Some(version) = before {
                self.behind.remove(&(version, node));
            }
            self.behind.extend(now.map(|version| (version, node)));
        }
    }
}
