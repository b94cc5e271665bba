//! Leader loop that reconciles Raft membership with the nodes' desired roles, and the cluster's
//! protocol version with its members. It also allocates the overlay addresses of new nodes.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use shoal_core::node;
use shoal_core::rules::raft_membership::{self, Group};
use shoal_core::rules::version::migration;
use shoal_core::store::{Changes, Object, Store};

use crate::loops::{Environment, Jobs, Loop, Now, Step};
use crate::raft::{Commit, MemberChange, Members};

/// Retry delay while a learner catches up or after a failed membership change.
const RETRY_INTERVAL: Duration = Duration::from_millis(100);
/// Interval of the periodic check, in case a change was missed.
const CHECK_INTERVAL: Duration = Duration::from_secs(5);
const CHANGE_TIMEOUT: Duration = Duration::from_secs(5);

pub(crate) struct MembershipLoop {
    env: Arc<dyn Environment>,
    /// The membership change in progress. Its result is the maximum delay before the next check.
    change: Jobs<Duration>,
    /// Whether a node has changed since the last check.
    is_outdated: bool,
}

impl MembershipLoop {
    pub(crate) fn new(env: &Arc<dyn Environment>) -> Self {
        Self { env: Arc::clone(env), change: Jobs::new(), is_outdated: false }
    }
}

impl Loop for MembershipLoop {
    fn step(&mut self, store: &Store, now: &mut Now<'_>) -> Step {
        if self.change.is_running() {
            return Step::default();
        }
        if let Some(pause) = self.change.finished.pop()
            && !self.is_outdated
        {
            return Step::sleep_until(now.uptime + pause);
        }

        self.is_outdated = false;
        let members = self.env.raft().members();
        let all = members.voters.union(&members.learners).copied().collect();
        let mut changes = Changes::default();
        node::finish_demotions(store, &all, &now.context, &mut changes);
        migration::step(store, &now.context, &mut changes);
        // A commit can update each node only once.
        if changes.is_empty() {
            node::allocate_overlay_addresses(store, &now.context, &mut changes);
        }
        if !changes.is_empty() {
            return Step::new(changes, Some(now.uptime));
        }

        let desired = raft_membership::desired_members(store);
        if members.voters == desired && all == desired {
            return Step::sleep_until(now.uptime + CHECK_INTERVAL);
        }
        self.change.start(change_members(Arc::clone(&self.env), members, desired));
        Step::default()
    }

    fn observe(&mut self, commit: &Commit) -> bool {
        self.is_outdated |= commit.touches(|object| matches!(object, Object::Node(_)));
        self.is_outdated
    }

    fn poll_jobs(&mut self, context: &mut Context<'_>) -> Poll<()> {
        self.change.poll(context)
    }
}

/// Performs the next membership change, if any. Returns the maximum delay before the next check.
async fn change_members(
    env: Arc<dyn Environment>,
    Members { voters, learners }: Members,
    desired: BTreeSet<u64>,
) -> Duration {
    let Ok(caught_up) = env.caught_up().await else { return RETRY_INTERVAL };
    let group = Group { voters, learners, caught_up, leader: env.raft().status().id };
    let change = match raft_membership::next_step(&group, &desired) {
        None => return RETRY_INTERVAL,
        Some(raft_membership::Step::AddLearner(id)) => MemberChange::Learner(id),
        Some(raft_membership::Step::Promote(id)) => MemberChange::Voter(id),
        Some(raft_membership::Step::Remove(id)) => MemberChange::Remove(id),
        Some(raft_membership::Step::TransferLeadership(id)) => {
            tracing::info!(raft.heir = id, "transferring leadership");
            env.transfer_leadership(id);
            return RETRY_INTERVAL * 5;
        }
    };
    tokio::select! {
        biased;
        result = env.change_members(change) => result.map_or(RETRY_INTERVAL, |_| Duration::ZERO),
        () = env.sleep_until(env.uptime() + CHANGE_TIMEOUT) => RETRY_INTERVAL,
    }
}
