//! Reconciles Raft membership with the nodes' desired roles, one configuration change at a time.

use std::collections::BTreeSet;

use shoal_proto::v1::NodeRole;

use crate::store::Store;

/// Maximum number of managers. More would slow down commits with no practical gain in safety.
pub const MOST: usize = 7;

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
    Learner(u64),
    /// Promote a learner to voter.
    Voter(u64),
    /// Remove a member.
    Remove(u64),
    /// Transfer leadership to this member, so that the current leader can be removed.
    HandOver(u64),
}

/// Returns the Raft IDs of the nodes whose desired role is manager.
#[must_use]
pub fn wanted(store: &Store) -> BTreeSet<u64> {
    let managers = store.nodes().filter(|node| node.spec.role() == NodeRole::Manager);
    managers.filter_map(|node| node.raft_id.map(|id| id.get())).collect()
}

/// Returns the next membership change, or `None` if the group has converged or is waiting for a
/// learner to catch up. Promotions take priority over removals, so that replacing a manager
/// preserves fault tolerance.
#[must_use]
pub fn next_step(group: &Group, wanted: &BTreeSet<u64>) -> Option<Step> {
    let is_in = |id: &u64| group.voters.contains(id) || group.learners.contains(id);
    let ready =
        group.learners.iter().find(|id| wanted.contains(id) && group.caught_up.contains(id));
    let stranger = wanted.iter().find(|id| !is_in(id));
    let is_leaving = |id: &&u64| !wanted.contains(id) && **id != group.leader;
    // A majority of the remaining voters must be reachable to commit further changes, including
    // promotions.
    let can_go = |id: &&u64| {
        let left = || group.voters.iter().filter(|other| other != id);
        let is_there = |other: &&u64| **other == group.leader || group.caught_up.contains(other);
        left().filter(is_there).count() > left().count() / 2
    };
    if let Some(id) = ready {
        return Some(Step::Voter(*id));
    }
    if let Some(id) = stranger {
        return Some(Step::Learner(*id));
    }
    // Remove no member until at least one desired manager is a voter.
    if !group.voters.iter().any(|id| wanted.contains(id)) {
        return None;
    }
    let voter = group.voters.iter().filter(is_leaving).find(can_go);
    if let Some(id) = group.learners.iter().find(is_leaving).or(voter) {
        return Some(Step::Remove(*id));
    }
    let leader_goes = !wanted.contains(&group.leader) && group.voters.contains(&group.leader);
    // Transferring leadership to an unreachable member would block all writes.
    let fit = |id: &&u64| wanted.contains(id) && group.caught_up.contains(id);
    let heir = group.voters.iter().find(fit);
    heir.filter(|_| leader_goes).map(|id| Step::HandOver(*id))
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
        let wanted = set(&[1, 2]);
        assert_eq!(next_step(&group(&[1], &[], &[]), &wanted), Some(Step::Learner(2)));
        assert_eq!(next_step(&group(&[1], &[2], &[]), &wanted), None, "it has not caught up");
        assert_eq!(next_step(&group(&[1], &[2], &[2]), &wanted), Some(Step::Voter(2)));
        assert_eq!(next_step(&group(&[1, 2], &[], &[]), &wanted), None);
    }

    #[test]
    fn removes_unwanted_members_and_transfers_leadership_first() {
        assert_eq!(next_step(&group(&[1, 2, 3], &[], &[2]), &set(&[1, 2])), Some(Step::Remove(3)));
        assert_eq!(next_step(&group(&[1, 2], &[4], &[]), &set(&[1, 2])), Some(Step::Remove(4)));
        let leaving =
            |caught_up: &[u64]| next_step(&group(&[1, 2, 3], &[], caught_up), &set(&[2, 3]));
        assert_eq!(leaving(&[1, 2, 3]), Some(Step::HandOver(2)));
        assert_eq!(leaving(&[1, 3]), Some(Step::HandOver(3)), "member 2 is unreachable");
        assert_eq!(leaving(&[1]), None);
        assert_eq!(next_step(&group(&[1], &[], &[]), &set(&[])), None, "the last manager is never removed");
    }

    #[test]
    fn promotes_replacement_before_removal() {
        let wanted = set(&[1, 2, 4]);
        let before = group(&[1, 2, 3], &[], &[]);
        assert_eq!(next_step(&before, &wanted), Some(Step::Learner(4)));
        assert_eq!(next_step(&group(&[1, 2, 3], &[4], &[4]), &wanted), Some(Step::Voter(4)));
        assert_eq!(next_step(&group(&[1, 2, 3, 4], &[], &[2, 4]), &wanted), Some(Step::Remove(3)));
    }

    #[test]
    fn member_needed_for_quorum_stays_until_replacement_votes() {
        // 3 is down.
        let wanted = set(&[1, 3, 4]);
        assert_eq!(next_step(&group(&[1, 2, 3], &[4], &[2]), &wanted), None);
        assert_eq!(next_step(&group(&[1, 2, 3], &[4], &[2, 4]), &wanted), Some(Step::Voter(4)));
        assert_eq!(next_step(&group(&[1, 2, 3, 4], &[], &[2, 4]), &wanted), Some(Step::Remove(2)));
    }

    #[test]
    fn stalled_learner_does_not_block_removal() {
        // Learner 5 never catches up, but member 3 is still removed.
        let wanted = set(&[1, 2, 5]);
        assert_eq!(next_step(&group(&[1, 2, 3], &[5], &[2]), &wanted), Some(Step::Remove(3)));
    }
}
