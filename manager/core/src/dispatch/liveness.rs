//! Heartbeat tracking: each node's last heartbeat and current session.
//!
//! This state lives only in the leader's memory. A new leader grants every node a full timeout
//! period. The store is only updated when a node times out.

use std::collections::BTreeMap;
use std::time::Duration;

use shoal_proto::NodeId;

use crate::clock_random::Instant;
use crate::ingress::floating_address::Contact;

/// Maximum expected gap between liveness checks. A longer gap means that the leader stalled or was
/// waiting for a commit.
const MAX_CHECK_GAP: Duration = Duration::from_secs(1);

/// Generation number that distinguishes a node's sessions.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct SessionGeneration(u64);

#[derive(Debug, Clone, Copy)]
struct LastSeen {
    generation: u64,
    at: Instant,
    /// Whether the session has been accepted.
    accepted: bool,
}

/// Tracks the last heartbeat of each node.
#[derive(Debug, Default)]
pub struct Liveness {
    nodes: BTreeMap<NodeId, LastSeen>,
    /// Last assigned session generation. Generations are never reused.
    last_generation: u64,
    /// Time of the last timeout check.
    last_check: Option<Instant>,
}

impl Liveness {
    /// Resets tracking on becoming leader and invalidates all earlier sessions. Treats `nodes` as
    /// last seen at `now`, which may be in the future.
    pub fn reset(&mut self, nodes: impl Iterator<Item = NodeId>, now: Instant) {
        self.nodes.clear();
        self.last_check = None;
        self.track(nodes, now);
    }

    /// Starts tracking any of `nodes` that are not tracked yet, so that every ready node can time
    /// out.
    pub fn track(&mut self, nodes: impl Iterator<Item = NodeId>, now: Instant) {
        for node in nodes {
            self.nodes.entry(node).or_insert(LastSeen { generation: 0, at: now, accepted: false });
        }
    }

    /// Starts a new session for `node`, superseding its earlier sessions.
    pub fn begin(&mut self, node: NodeId, now: Instant) -> SessionGeneration {
        self.last_generation += 1;
        self.nodes
            .insert(node, LastSeen { generation: self.last_generation, at: now, accepted: false });
        SessionGeneration(self.last_generation)
    }

    /// Marks a session as accepted, after its node has been recorded as ready.
    pub fn mark_accepted(&mut self, node: NodeId, generation: SessionGeneration) {
        if let Some(seen) = self.nodes.get_mut(&node).filter(|seen| seen.generation == generation.0)
        {
            seen.accepted = true;
        }
    }

    /// Returns whether the node has an accepted session. If so, a down status that was committed
    /// while it reconnected is stale.
    #[must_use]
    pub fn is_accepted(&self, node: NodeId) -> bool {
        self.nodes.get(&node).is_some_and(|seen| seen.accepted)
    }

    /// Returns the contact with a node that has not timed out. The silence ends at the last timeout
    /// check, so that it does not include a stall of the leader.
    #[must_use]
    pub fn contact(&self, node: NodeId) -> Option<Contact> {
        let seen = self.nodes.get(&node)?;
        let silence = self.last_check.unwrap_or(seen.at).saturating_sub(seen.at);
        Some(Contact { silence, has_session: seen.accepted })
    }

    /// Records a heartbeat. Returns `false` if the session is no longer current.
    pub fn record_heartbeat(
        &mut self,
        node: NodeId,
        generation: SessionGeneration,
        now: Instant,
    ) -> bool {
        match self.nodes.get_mut(&node) {
            Some(seen) if seen.generation == generation.0 => {
                seen.at = now;
                true
            }
            _ => false,
        }
    }

    /// Returns whether the session is the node's current session.
    #[must_use]
    pub fn is_current(&self, node: NodeId, generation: SessionGeneration) -> bool {
        self.nodes.get(&node).is_some_and(|seen| seen.generation == generation.0)
    }

    /// Removes and returns the nodes whose heartbeats have timed out. Must be called several times
    /// per second.
    ///
    /// A leader that stalls or cannot commit cannot accept sessions either. In that case no node
    /// times out, and all timeouts restart.
    pub fn take_timed_out(
        &mut self,
        timeout: impl Fn(NodeId) -> Duration,
        now: Instant,
        can_commit: bool,
    ) -> Vec<NodeId> {
        let last = self.last_check.replace(now);
        let stalled = last.is_some_and(|last| last + MAX_CHECK_GAP < now);
        if stalled || !can_commit {
            for seen in self.nodes.values_mut() {
                seen.at = seen.at.max(now);
            }
            return Vec::new();
        }
        let timed_out = self.nodes.iter().filter(|(node, seen)| seen.at + timeout(**node) <= now);
        let timed_out: Vec<NodeId> = timed_out.map(|(node, _)| *node).collect();
        for node in &timed_out {
            self.nodes.remove(node);
        }
        timed_out
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const TIMEOUT: Duration = Duration::from_secs(3);

    fn at(seconds: u64) -> Instant {
        Duration::from_secs(seconds)
    }

    #[test]
    fn timed_out_node_is_reported_once() {
        let (mut liveness, node) = (Liveness::default(), NodeId::from_bits(1));
        let generation = liveness.begin(node, at(0));
        assert!(liveness.record_heartbeat(node, generation, at(2)));
        assert_eq!(liveness.take_timed_out(|_| TIMEOUT, at(4), true), []);
        assert_eq!(liveness.take_timed_out(|_| TIMEOUT, at(5), true), [node]);
        assert_eq!(liveness.take_timed_out(|_| TIMEOUT, at(6), true), []);
        assert!(
            !liveness.record_heartbeat(node, generation, at(9)),
            "the node must start a new session"
        );
    }

    #[test]
    fn only_newest_session_is_current() {
        let (mut liveness, node) = (Liveness::default(), NodeId::from_bits(1));
        let old = liveness.begin(node, at(0));
        let new = liveness.begin(node, at(2));
        assert!(!liveness.record_heartbeat(node, old, at(4)) && liveness.is_current(node, new));
        assert_eq!(liveness.take_timed_out(|_| TIMEOUT, at(5), true), [node]);
    }

    #[test]
    fn new_leader_grants_full_timeout() {
        let (mut liveness, node) = (Liveness::default(), NodeId::from_bits(1));
        let before = liveness.begin(node, at(0));
        liveness.reset([node].into_iter(), at(100));
        assert!(
            !liveness.record_heartbeat(node, before, at(101)),
            "the session is from an earlier term"
        );
        assert_eq!(liveness.take_timed_out(|_| TIMEOUT, at(102), true), []);
        assert_eq!(liveness.take_timed_out(|_| TIMEOUT, at(103), true), [node]);
    }

    #[test]
    fn nodes_do_not_time_out_while_leader_cannot_commit() {
        let (mut liveness, node) = (Liveness::default(), NodeId::from_bits(1));
        liveness.begin(node, at(0));
        for second in 2..=20 {
            assert_eq!(liveness.take_timed_out(|_| TIMEOUT, at(second), false), []);
        }
        assert_eq!(liveness.take_timed_out(|_| TIMEOUT, at(21), true), []);
        assert_eq!(liveness.take_timed_out(|_| TIMEOUT, at(22), true), [], "the timeout restarts");
        assert_eq!(liveness.take_timed_out(|_| TIMEOUT, at(23), true), [node]);
    }

    #[test]
    fn leader_stall_restarts_timeouts() {
        let (mut liveness, node) = (Liveness::default(), NodeId::from_bits(1));
        liveness.begin(node, at(0));
        assert_eq!(liveness.take_timed_out(|_| TIMEOUT, at(1), true), []);
        for second in [9, 10, 11] {
            assert_eq!(liveness.take_timed_out(|_| TIMEOUT, at(second), true), []);
        }
        assert_eq!(liveness.take_timed_out(|_| TIMEOUT, at(12), true), [node]);
    }
}
