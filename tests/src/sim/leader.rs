//! Leader logic and Raft result handling for a simulated manager. Runs sequentially what the real
//! manager runs in concurrent tasks.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::SystemTime;

use parking_lot::Mutex;
use shoal_core::clock_random::Context;
use shoal_core::control_loops::Control;
use shoal_core::dispatch::liveness::{Liveness, SessionGeneration};
use shoal_core::dispatch::status_reports::Reports;
use shoal_core::node::{self, Registration};
use shoal_core::raft_membership::{self, Group, Step};
use shoal_core::settings::Settings;
use shoal_core::store::{Change, Changes, Origin, Store};
use shoal_manager::raft::{
    Command, Commit, Leadership, MemberChange, Members, Outgoing, ProposeError, PublishedState,
};
use shoal_proto::NodeId;
use shoal_proto::v1::{Hello, NodeState};
use tokio::sync::{broadcast, oneshot};

use super::client::Client;
use super::invariants::Checks;
use super::manager::bootstrap_changes;
use super::raft_thread::MemberThread;
use super::sessions::Feed;
use super::{HostId, World};

pub(super) type ReplyReceiver<T> = oneshot::Receiver<Result<T, ProposeError>>;

/// The origin of a proposal, which determines how its result is handled.
pub(super) enum Purpose {
    Control,
    Reports,
    Nodes,
    Bootstrap,
    Register(u64),
    Client(u64),
}

pub(super) struct RunningManager {
    pub(super) member: MemberThread,
    pub(super) published: PublishedState,
    pub(super) commits: broadcast::Receiver<Box<Commit>>,
    pub(super) outbox: Arc<Mutex<Vec<Outgoing>>>,
    pub(super) waiting: Vec<(Purpose, ReplyReceiver<Commit>)>,
    pub(super) changing: Option<ReplyReceiver<Members>>,
    pub(super) lead: Option<LeaderState>,
}

/// In-memory state of a leader.
pub(super) struct LeaderState {
    pub(super) control: Control,
    pub(super) is_deciding: bool,
    /// The store that the control loops last ran on, and the changes that they proposed.
    pub(super) decided: (Store, Vec<Change>),
    /// Whether the state has changed since the control loops last ran.
    pub(super) is_dirty: bool,
    pub(super) wake_at: Option<SystemTime>,
    pub(super) liveness: Liveness,
    pub(super) sessions: BTreeMap<u64, AgentSession>,
    /// Sessions awaiting registration.
    pub(super) pending_sessions: BTreeSet<u64>,
    pub(super) feed: Feed,
    pub(super) reports: Reports,
    /// Status changes being proposed. They are retried if rejected during a leadership transfer.
    pub(super) reporting: Vec<Change>,
    pub(super) is_reporting: bool,
    pub(super) is_updating_nodes: bool,
    /// Whether the periodic check of all nodes is due.
    pub(super) is_due: bool,
}

/// A session with an agent.
pub(super) struct AgentSession {
    pub(super) node: NodeId,
    pub(super) turn: SessionGeneration,
    pub(super) hello: Option<Hello>,
}

impl RunningManager {
    pub(super) fn propose(&mut self, purpose: Purpose, changes: Vec<Change>) {
        let (reply, response) = oneshot::channel();
        let origin = Origin::default();
        self.member
            .call(move |member| member.handle_command(Command::Propose { changes, origin, reply }));
        self.waiting.push((purpose, response));
    }

    pub(super) fn take_commits(&mut self, host: HostId, checks: &mut Checks) {
        loop {
            match self.commits.try_recv() {
                Ok(commit) => {
                    checks.commit(host, &commit);
                    if let Some(lead) = &mut self.lead {
                        lead.is_dirty = true;
                        lead.feed.observe(&commit);
                        match commit.from_snapshot {
                            true => lead.control.resync(&commit.store),
                            false => lead.control.observe(&commit.store, &commit.events),
                        }
                    }
                }
                Err(broadcast::error::TryRecvError::Lagged(_)) => {
                    // The remaining commits are older than the published store.
                    self.commits = self.commits.resubscribe();
                    if let Some(lead) = &mut self.lead {
                        lead.is_dirty = true;
                        lead.feed.resync(self.published.store());
                        lead.control.resync(&self.published.store());
                    }
                }
                Err(_) => return,
            }
        }
    }

    pub(super) fn poll_responses(&mut self, world: &mut World, client: &mut Client) {
        let mut remaining = Vec::new();
        for (purpose, mut response) in std::mem::take(&mut self.waiting) {
            match response.try_recv() {
                Err(oneshot::error::TryRecvError::Empty) => remaining.push((purpose, response)),
                Err(oneshot::error::TryRecvError::Closed) => {}
                Ok(outcome) => self.handle_response(purpose, outcome, world, client),
            }
        }
        self.waiting.extend(remaining);
        if let Some(changing) = &mut self.changing
            && !matches!(changing.try_recv(), Err(oneshot::error::TryRecvError::Empty))
        {
            self.changing = None;
        }
    }

    fn handle_response(
        &mut self,
        purpose: Purpose,
        outcome: Result<Commit, ProposeError>,
        world: &mut World,
        client: &mut Client,
    ) {
        if let Purpose::Client(number) = purpose {
            return client.handle_response(number, &outcome.map(|commit| commit.store));
        }
        let store = self.published.store();
        let Some(lead) = &mut self.lead else { return };
        match purpose {
            Purpose::Control => {
                lead.is_deciding = false;
                let (decided_on, changes) = std::mem::take(&mut lead.decided);
                let remaining = match &outcome {
                    Ok(_) => return lead.control.committed(),
                    Err(ProposeError::Conflict(conflict)) => {
                        lead.control.handle_conflict(&decided_on, changes, conflict)
                    }
                    Err(ProposeError::TooLarge { .. }) => {
                        lead.control.shrink_batch();
                        None
                    }
                    Err(_) => None,
                };
                lead.is_dirty = true;
                match remaining {
                    None => lead.control.resync(&store),
                    Some(remaining) if remaining.is_empty() => {}
                    Some(remaining) => {
                        lead.is_deciding = true;
                        lead.decided = (decided_on, remaining.clone());
                        self.propose(Purpose::Control, remaining);
                    }
                }
            }
            Purpose::Reports => {
                lead.is_reporting = false;
                if outcome.is_ok() {
                    lead.reporting.clear();
                }
            }
            Purpose::Nodes | Purpose::Bootstrap => lead.is_updating_nodes = false,
            Purpose::Register(session) => {
                let Some(agent_session) = lead.sessions.get_mut(&session) else { return };
                if outcome.is_ok() {
                    lead.liveness.mark_accepted(agent_session.node, agent_session.turn);
                    agent_session.hello = None;
                    lead.feed.welcome(world, session, agent_session.node);
                    lead.pending_sessions.remove(&session);
                }
                // On failure the hello is kept, so registration is retried.
            }
            Purpose::Client(_) => {}
        }
    }

    pub(super) fn follow_leadership(&mut self, world: &mut World) {
        let leads = matches!(self.published.leadership(), Leadership::Leader { .. });
        match (&self.lead, leads) {
            (None, true) => {
                let store = self.published.store();
                let mut liveness = Liveness::default();
                let ready = store.nodes().filter(|node| node.status.state() == NodeState::Ready);
                liveness.reset(ready.map(|node| node.id), world.now);
                self.lead = Some(LeaderState {
                    control: Control::new(&store),
                    is_deciding: false,
                    decided: Default::default(),
                    is_dirty: true,
                    wake_at: None,
                    liveness,
                    sessions: BTreeMap::new(),
                    pending_sessions: BTreeSet::new(),
                    feed: Feed::new(store),
                    reports: Reports::default(),
                    reporting: Vec::new(),
                    is_reporting: false,
                    is_updating_nodes: false,
                    is_due: true,
                });
            }
            (Some(lead), false) => {
                for session in lead.sessions.keys() {
                    world.sessions.remove(session);
                }
                self.lead = None;
                self.changing = None;
            }
            _ => {}
        }
    }

    /// Runs one round of leader work. Returns `true` if there are results to process.
    pub(super) fn act(&mut self, host: HostId, bootstraps: bool, world: &mut World) -> bool {
        let store = self.published.store();
        let now = world.clock(host);
        let uptime = world.now;
        let mut rng = world.rng.clone();
        let mut acted = false;
        let mut proposals: Vec<(Purpose, Vec<Change>)> = Vec::new();
        if let Some(lead) = &mut self.lead {
            let mut random = || rng.bits();
            let mut context = Context { now, random: &mut random };
            if store.cluster().is_none() {
                if bootstraps && !lead.is_updating_nodes {
                    lead.is_updating_nodes = true;
                    proposals.push((Purpose::Bootstrap, bootstrap_changes(host, &context)));
                }
            } else {
                if lead.is_dirty && !lead.is_deciding {
                    lead.is_dirty = false;
                    let pass = lead.control.run(&store, uptime, &mut context);
                    lead.wake_at = pass.wake_at;
                    if !pass.changes.is_empty() {
                        lead.is_deciding = true;
                        lead.decided = (store.clone(), pass.changes.clone());
                        proposals.push((Purpose::Control, pass.changes));
                    }
                }
                let may_report = lead.reporting.is_empty() || lead.is_due;
                if lead.reporting.is_empty() {
                    lead.reporting = lead.reports.take(&store, uptime).changes;
                }
                if may_report && !lead.is_reporting && !lead.reporting.is_empty() {
                    lead.is_reporting = true;
                    proposals.push((Purpose::Reports, lead.reporting.clone()));
                }
                if lead.is_due && !lead.is_updating_nodes {
                    let settings = Settings::from_store(&store);
                    let timeout = |id| node::heartbeat_timeout(&store, &settings, id);
                    // Disk stalls are not simulated.
                    let timed_out = lead.liveness.take_timed_out(timeout, uptime, true);
                    let mut changes = Changes::default();
                    let known = timed_out.iter().filter_map(|id| store.node(*id));
                    for old in known.filter(|node| node.status.state() == NodeState::Ready) {
                        node::record_changes(
                            old,
                            node::marked_down(old, now),
                            &context,
                            &mut changes,
                        );
                    }
                    let down = store.nodes().filter(|node| {
                        node.status.state() == NodeState::Down && lead.liveness.is_accepted(node.id)
                    });
                    for old in down {
                        node::record_changes(
                            old,
                            node::marked_ready(old, now),
                            &context,
                            &mut changes,
                        );
                    }
                    let members = self.published.members();
                    let all = members.voters.union(&members.learners).copied().collect();
                    if changes.is_empty() {
                        node::finish_demotions(&store, &all, &context, &mut changes);
                    }
                    if !changes.is_empty() {
                        lead.is_updating_nodes = true;
                        proposals.push((Purpose::Nodes, changes.into_vec()));
                    }
                }
                for id in lead.pending_sessions.iter().copied().collect::<Vec<_>>() {
                    let Some(agent_session) = lead.sessions.get_mut(&id) else {
                        lead.pending_sessions.remove(&id);
                        continue;
                    };
                    let is_registering = self
                        .waiting
                        .iter()
                        .any(|(purpose, _)| matches!(purpose, Purpose::Register(of) if *of == id));
                    let Some(hello) = agent_session.hello.as_ref().filter(|_| !is_registering)
                    else {
                        continue;
                    };
                    let Some(old) = store.node(agent_session.node) else { continue };
                    let arrival = Registration {
                        name: hello.node_name.clone(),
                        address: hello.advertise_address.clone(),
                        description: hello.description.clone().unwrap_or_default(),
                        unschedulable_reason: hello.unschedulable_reason.clone(),
                    };
                    let new = node::registered(&store, old, &arrival, now);
                    if **old == new {
                        lead.liveness.mark_accepted(agent_session.node, agent_session.turn);
                        agent_session.hello = None;
                        lead.feed.welcome(world, id, agent_session.node);
                        lead.pending_sessions.remove(&id);
                        acted = true;
                    } else {
                        let mut changes = Changes::default();
                        node::record_changes(old, new, &context, &mut changes);
                        proposals.push((Purpose::Register(id), changes.into_vec()));
                    }
                }
            }
        }
        // Safe to overwrite: the generator was not used elsewhere since it was cloned.
        world.rng = rng;
        acted |= !proposals.is_empty();
        for (purpose, changes) in proposals {
            self.propose(purpose, changes);
        }
        let is_due = self.lead.as_mut().is_some_and(|lead| std::mem::take(&mut lead.is_due));
        (is_due && self.change_members(&store)) || acted
    }

    fn change_members(&mut self, store: &Store) -> bool {
        if self.lead.is_none() || self.changing.is_some() || store.cluster().is_none() {
            return false;
        }
        let wanted = raft_membership::desired_members(store);
        let members = self.published.members();
        let all_in = wanted.iter().all(|id| members.voters.contains(id));
        if all_in && members.voters.len() == wanted.len() && members.learners.is_empty() {
            return false;
        }
        let (reply, mut response) = oneshot::channel();
        self.member.call(move |member| member.handle_command(Command::CaughtUp { reply }));
        let Ok(Ok(caught_up)) = response.try_recv() else { return false };
        let group = Group {
            voters: members.voters,
            learners: members.learners,
            caught_up,
            leader: self.published.status().id,
        };
        let change = match raft_membership::next_step(&group, &wanted) {
            None => return false,
            Some(Step::AddLearner(id)) => MemberChange::Learner(id),
            Some(Step::Promote(id)) => MemberChange::Voter(id),
            Some(Step::Remove(id)) => MemberChange::Remove(id),
            Some(Step::TransferLeadership(to)) => {
                self.member.call(move |member| member.handle_command(Command::Transfer { to }));
                return false;
            }
        };
        let (reply, response) = oneshot::channel();
        self.member
            .call(move |member| member.handle_command(Command::ChangeMembers { change, reply }));
        self.changing = Some(response);
        true
    }
}
