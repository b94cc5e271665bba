//! Raft configuration changes, applied one member at a time.

use std::collections::BTreeSet;

use prost::Message as _;
use raft::StateRole;
use raft::eraftpb::{ConfChange, ConfChangeType, Entry};

use super::member::Member;
use super::pending_requests::{Reply, respond};
use super::{MemberChange, Members, ProposeError, RaftError};

/// Maximum number of entries that a member may lag by and still count as caught up.
const MAX_LAG: u64 = 16;

impl Member {
    pub(super) fn caught_up(&self) -> Result<BTreeSet<u64>, ProposeError> {
        if self.node.raft.state != StateRole::Leader {
            return Err(self.not_leader());
        }
        let all = self.node.raft.prs().iter();
        // A member that has replicated nothing may not be running at all.
        let is_caught_up = |matched: u64| matched > 0 && matched + MAX_LAG >= self.applied.index;
        let local_id = self.config.raft_id;
        let caught_up = all.filter(|(id, member)| {
            (member.recent_active || **id == local_id) && is_caught_up(member.matched)
        });
        Ok(caught_up.map(|(id, _)| *id).collect())
    }

    pub(super) fn change_members(&mut self, change: MemberChange, reply: Reply<Members>) {
        if self.node.raft.state != StateRole::Leader {
            return respond(reply, Err(self.not_leader()));
        }
        let refuse = |reason: &str| Err(ProposeError::Members(reason.to_owned()));
        if self.node.raft.has_pending_conf() {
            return respond(reply, refuse("another change is in progress"));
        }

        let members = self.node.store().members();
        let (kind, member) = match change {
            MemberChange::Learner(member) => (ConfChangeType::AddLearnerNode, member),
            MemberChange::Voter(member) => (ConfChangeType::AddNode, member),
            MemberChange::Remove(member) => (ConfChangeType::RemoveNode, member),
        };
        if kind != ConfChangeType::AddNode && members.voters == BTreeSet::from([member]) {
            return respond(reply, refuse("this member is the only voter"));
        }

        let is_new = !members.voters.contains(&member) && !members.learners.contains(&member);
        // The log does not record the initial membership, so a new member must start from a
        // snapshot.
        if is_new && self.node.store().last_compacted().index == 0 {
            let written = self.snapshots.write_now(self.applied, &self.store, &members);
            let cut = written.and_then(|()| self.node.mut_store().compact(self.applied));
            if let Err(error) = cut {
                return respond(reply, Err(self.storage_error(&error)));
            }
            self.node.mut_store().set_snapshot(self.applied, members.clone());
        }

        let mut change = ConfChange { node_id: member, ..ConfChange::default() };
        change.set_change_type(kind);
        let proposal = self.pending.next_id();
        match self.node.propose_conf_change(proposal.to_le_bytes().to_vec(), change) {
            Ok(()) => self.pending.add_change(proposal, reply),
            Err(_) => respond(reply, Err(self.not_leader())),
        }
    }

    pub(super) fn apply_member_change(&mut self, entry: &Entry) -> Result<(), RaftError> {
        let change = ConfChange::decode(&*entry.data).map_err(|error| RaftError::Corrupt {
            path: self.config.dir.clone(),
            what: format!("entry {}: {error}", entry.index),
        })?;
        let conf_state = self.node.apply_conf_change(&change)?;
        self.node.mut_store().set_members(conf_state);
        let members = self.node.store().members();
        tracing::info!(?members, "managers");
        let proposal = <[u8; 8]>::try_from(&*entry.context).map(u64::from_le_bytes);
        if let Some(reply) = proposal.ok().and_then(|id| self.pending.take_change(id)) {
            respond(reply, Ok(members));
        }
        Ok(())
    }
}
