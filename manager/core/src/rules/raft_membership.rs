//! Reconciles Raft membership with the nodes' desired roles, one configuration change at a time.

use std::collections::BTreeSet;

use shoal_proto::v1::{NodeRole, NodeState};

use crate::store::{Node, Store};

/// Maximum number of managers. More would slow down commits with no practical gain in safety.
pub const MAX_MANAGERS: usize = 7;

/// The Raft group as seen by its leader.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Group {
    /// Voting members.
    pub voters: BTreeSet<u64>,
    /// Non-voting members.
    pub learners: BTreeSet<u64>,
    /// Members that were recently active and have nearly all of the log.
    pub caught_up: BTreeSet<u64>,
    /// Raft ID of the leader.
    pub leader: u64,
}

/// A single Raft membership change.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Step {
    /// Add a manager as a non-voting learner.
    AddLearner(u64),
    /// Promote a learner to voter.
    Promote(u64),
    /// Remove a member.
    Remove(u64),
    /// Transfer leadership to this member, so that the current leader can be removed.
    TransferLeadership(u64),
}

/// Returns the Raft IDs of the nodes whose desired role is manager.
#[must_use]
pub fn desired_members(store: &Store) -> BTreeSet<u64> {
    let managers = store.nodes().filter(|node| node.spec.role() == NodeRole::Manager);
    managers.filter_map(|node| node.raft_id.map(|id| id.get())).collect()
}

/// Returns whether the managers would lose their quorum if `node` failed now.
pub(crate) fn quorum_depends_on(store: &Store, node: &Node) -> bool {
    let managers = || store.nodes().filter(|manager| manager.raft_id.is_some());
    let survivors = managers()
        .filter(|manager| manager.id != node.id && manager.status.state() != NodeState::Down);
    node.raft_id.is_some() && survivors.count() <= managers().count() / 2
}

/// Warns if the cluster has two managers, which look redundant but are not.
#[must_use]
pub fn status_notes(store: &Store) -> Vec<String> {
    let note = "the cluster has two managers, and loses its quorum if either fails; add a third, \
                which can be small and drained, or demote one";
    if desired_members(store).len() == 2 { vec![note.to_owned()] } else { Vec::new() }
}

/// Returns the next membership change, or `None` if the group has converged or is waiting for a
/// learner to catch up. Promotions take priority over removals, so that replacing a manager
/// preserves fault tolerance.
#[must_use]
pub fn next_step(group: &Group, desired: &BTreeSet<u64>) -> Option<Step> {
    let is_member = |id: &u64| group.voters.contains(id) || group.learners.contains(id);
    let ready =
        group.learners.iter().find(|id| desired.contains(id) && group.caught_up.contains(id));
    let missing = desired.iter().find(|id| !is_member(id));
    let is_leaving = |id: &&u64| !desired.contains(id) && **id != group.leader;
    // A majority of the remaining voters must be reachable to commit further changes, including
    // promotions.
    let keeps_quorum = |id: &&u64| {
        let remaining = || group.voters.iter().filter(|other| other != id);
        let is_reachable =
            |other: &&u64| **other == group.leader || group.caught_up.contains(other);
        remaining().filter(is_reachable).count() > remaining().count() / 2
    };

    if let Some(id) = ready {
        return Some(Step::Promote(*id));
    }
    if let Some(id) = missing {
        return Some(Step::AddLearner(*id));
    }

    // Remove no member until at least one desired manager is a voter.
    if !group.voters.iter().any(|id| desired.contains(id)) {
        return None;
    }
    let voter = group.voters.iter().filter(is_leaving).find(keeps_quorum);
    if let Some(id) = group.learners.iter().find(is_leaving).or(voter) {
        return Some(Step::Remove(*id));
    }

    let is_leader_leaving =
        !desired.contains(&group.leader) && group.voters.contains(&group.leader);
    if !is_leader_leaving {
        return None;
    }
    // Transferring leadership to an unreachable member would block all writes.
    let fit = |id: &&u64| desired.contains(id) && group.caught_up.contains(id);
    let successor = group.voters.iter().find(fit);
    successor.map(|id| Step::TransferLeadership(*id))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn set(ids: &[u64]) -> BTreeSet<u64> {
        ids.iter().copied().collect()
    }

    fn group(voters: &[u64], learners: &[u64], caught_up: &[u64]) -> Group {
        Group {
            voters: set(voters),
            learners: set(learners),
            caught_up: set(caught_up),
            leader: voters[0],
        }
    }

    #[test]
    fn manager_joins_as_learner_before_voting() {
        let desired = set(&[1, 2]);
        assert_eq!(next_step(&group(&[1], &[], &[]), &desired), Some(Step::AddLearner(2)));
        assert_eq!(next_step(&group(&[1], &[2], &[]), &desired), None, "it has not caught up");
        assert_eq!(next_step(&group(&[1], &[2], &[2]), &desired), Some(Step::Promote(2)));
        assert_eq!(next_step(&group(&[1, 2], &[], &[]), &desired), None);
    }

    #[test]
    fn removes_unwanted_members_and_transfers_leadership_first() {
        assert_eq!(next_step(&group(&[1, 2, 3], &[], &[2]), &set(&[1, 2])), Some(Step::Remove(3)));
        assert_eq!(next_step(&group(&[1, 2], &[4], &[]), &set(&[1, 2])), Some(Step::Remove(4)));
        let leaving =
            |caught_up: &[u64]| next_step(&group(&[1, 2, 3], &[], caught_up), &set(&[2, 3]));
        assert_eq!(leaving(&[1, 2, 3]), Some(Step::TransferLeadership(2)));
        assert_eq!(leaving(&[1, 3]), Some(Step::TransferLeadership(3)), "member 2 is unreachable");
        assert_eq!(leaving(&[1]), None);
        assert_eq!(
            next_step(&group(&[1], &[], &[]), &set(&[])),
            None,
            "the last manager is never removed"
        );
    }

    #[test]
    fn promotes_replacement_before_removal() {
        let desired = set(&[1, 2, 4]);
        let before = group(&[1, 2, 3], &[], &[]);
        assert_eq!(next_step(&before, &desired), Some(Step::AddLearner(4)));
        assert_eq!(next_step(&group(&[1, 2, 3], &[4], &[4]), &desired), Some(Step::Promote(4)));
        assert_eq!(next_step(&group(&[1, 2, 3, 4], &[], &[2, 4]), &desired), Some(Step::Remove(3)));
    }

    #[test]
    fn member_needed_for_quorum_stays_until_replacement_votes() {
        // 3 is down.
        let desired = set(&[1, 3, 4]);
        assert_eq!(next_step(&group(&[1, 2, 3], &[4], &[2]), &desired), None);
        assert_eq!(next_step(&group(&[1, 2, 3], &[4], &[2, 4]), &desired), Some(Step::Promote(4)));
        assert_eq!(next_step(&group(&[1, 2, 3, 4], &[], &[2, 4]), &desired), Some(Step::Remove(2)));
    }

    #[test]
    fn stalled_learner_does_not_block_removal() {
        // Learner 5 never catches up, but member 3 is still removed.
        let desired = set(&[1, 2, 5]);
        assert_eq!(next_step(&group(&[1, 2, 3], &[5], &[2]), &desired), Some(Step::Remove(3)));
    }
}
