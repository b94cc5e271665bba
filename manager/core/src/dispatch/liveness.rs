//! Heartbeat tracking: each node's last heartbeat and current session.
//!
//! This state lives only in the leader's memory. A new leader grants every node a full timeout
//! period. The store is only updated when a node times out.

use std::collections::BTreeMap;
use std::time::Duration;

use shoal_proto::NodeId;

/// Maximum expected gap between liveness checks. A longer gap means that the leader stalled or was
/// waiting for a commit.
const LONGEST_PAUSE: Duration = Duration::from_secs(1);

/// Monotonic time since an origin chosen by the caller.
pub type Instant = Duration;

/// Generation number that distinguishes a node's sessions.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct Turn(u64);

#[derive(Debug, Clone, Copy)]
struct Word {
    turn: u64,
    at: Instant,
    /// Whether the session has been accepted.
    welcome: bool,
}

/// Tracks the last heartbeat of each node.
#[derive(Debug, Default)]
pub struct Liveness {
    nodes: BTreeMap<NodeId, Word>,
    /// Last assigned session generation. Generations are never reused.
    last_turn: u64,
    /// Time of the last timeout check.
    looked: Option<Instant>,
}

impl Liveness {
    /// Resets tracking on becoming leader and invalidates all earlier sessions. Treats `nodes` as
    /// last seen at `now`, which may be in the future.
    pub fn take_over(&mut self, nodes: impl Iterator<Item = NodeId>, now: Instant) {
        self.nodes.clear();
        self.looked = None;
        self.adopt(nodes, now);
    }

    /// Starts tracking any of `nodes` that are not tracked yet, so that every ready node can time
    /// out.
    pub fn adopt(&mut self, nodes: impl Iterator<Item = NodeId>, now: Instant) {
        for node in nodes {
            self.nodes.entry(node).or_insert(Word { turn: 0, at: now, welcome: false });
        }
    }

    /// Starts a new session for `node`, superseding its earlier sessions.
    pub fn begin(&mut self, node: NodeId, now: Instant) -> Turn {
        self.last_turn += 1;
        self.nodes.insert(node, Word { turn: self.last_turn, at: now, welcome: false });
        Turn(self.last_turn)
    }

    /// Marks a session as accepted, after its node has been recorded as ready.
    pub fn welcome(&mut self, node: NodeId, turn: Turn) {
        if let Some(word) = self.nodes.get_mut(&node).filter(|word| word.turn == turn.0) {
            word.welcome = true;
        }
    }

    /// Returns whether the node has an accepted session. If so, a down status that was committed
    /// while it reconnected is stale.
    #[must_use]
    pub fn is_welcome(&self, node: NodeId) -> bool {
        self.nodes.get(&node).is_some_and(|word| word.welcome)
    }

    /// Records a heartbeat. Returns `false` if the session is no longer current.
    pub fn heard(&mut self, node: NodeId, turn: Turn, now: Instant) -> bool {
        match self.nodes.get_mut(&node) {
            Some(word) if word.turn == turn.0 => {
                word.at = now;
                true
            }
            _ => false,
        }
    }

    /// Returns whether the session is the node's current session.
    #[must_use]
    pub fn is_current(&self, node: NodeId, turn: Turn) -> bool {
        self.nodes.get(&node).is_some_and(|word| word.turn == turn.0)
    }

    /// Removes and returns the nodes whose heartbeats have timed out. Must be called several times
    /// per second.
    ///
    /// A leader that stalls or cannot commit cannot accept sessions either. In that case no node
    /// times out, and all timeouts restart.
    pub fn take_silent(
        &mut self,
        patience: Duration,
        now: Instant,
        can_commit: bool,
    ) -> Vec<NodeId> {
        let last = self.looked.replace(now);
        let stood_still = last.is_some_and(|last| last + LONGEST_PAUSE < now);
        if stood_still || !can_commit {
            for word in self.nodes.values_mut() {
                word.at = word.at.max(now);
            }
            return Vec::new();
        }
        let silent = self.nodes.iter().filter(|(_, word)| word.at + patience <= now);
        let silent: Vec<NodeId> = silent.map(|(node, _)| *node).collect();
        for node in &silent {
            self.nodes.remove(node);
        }
        silent
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const PATIENCE: Duration = Duration::from_secs(3);

    fn at(seconds: u64) -> Instant {
        Duration::from_secs(seconds)
    }

    #[test]
    fn timed_out_node_is_reported_once() {
        let (mut liveness, node) = (Liveness::default(), NodeId::from_bits(1));
        let turn = liveness.begin(node, at(0));
        assert!(liveness.heard(node, turn, at(2)));
        assert_eq!(liveness.take_silent(PATIENCE, at(4), true), []);
        assert_eq!(liveness.take_silent(PATIENCE, at(5), true), [node]);
        assert_eq!(liveness.take_silent(PATIENCE, at(6), true), []);
        assert!(!liveness.heard(node, turn, at(9)), "the node must start a new session");
    }

    #[test]
    fn only_newest_session_is_current() {
        let (mut liveness, node) = (Liveness::default(), NodeId::from_bits(1));
        let old = liveness.begin(node, at(0));
        let new = liveness.begin(node, at(2));
        assert!(!liveness.heard(node, old, at(4)) && liveness.is_current(node, new));
        assert_eq!(liveness.take_silent(PATIENCE, at(5), true), [node]);
    }

    #[test]
    fn new_leader_grants_full_timeout() {
        let (mut liveness, node) = (Liveness::default(), NodeId::from_bits(1));
        let before = liveness.begin(node, at(0));
        liveness.take_over([node].into_iter(), at(100));
        assert!(!liveness.heard(node, before, at(101)), "the session is from an earlier term");
        assert_eq!(liveness.take_silent(PATIENCE, at(102), true), []);
        assert_eq!(liveness.take_silent(PATIENCE, at(103), true), [node]);
    }

    #[test]
    fn nodes_do_not_time_out_while_leader_cannot_commit() {
        let (mut liveness, node) = (Liveness::default(), NodeId::from_bits(1));
        liveness.begin(node, at(0));
        for second in 2..=20 {
            assert_eq!(liveness.take_silent(PATIENCE, at(second), false), []);
        }
        assert_eq!(liveness.take_silent(PATIENCE, at(21), true), []);
        assert_eq!(liveness.take_silent(PATIENCE, at(22), true), [], "the timeout restarts");
        assert_eq!(liveness.take_silent(PATIENCE, at(23), true), [node]);
    }

    #[test]
    fn leader_stall_restarts_timeouts() {
        let (mut liveness, node) = (Liveness::default(), NodeId::from_bits(1));
        liveness.begin(node, at(0));
        assert_eq!(liveness.take_silent(PATIENCE, at(1), true), []);
        for second in [9, 10, 11] {
            assert_eq!(liveness.take_silent(PATIENCE, at(second), true), []);
        }
        assert_eq!(liveness.take_silent(PATIENCE, at(12), true), [node]);
    }
}
