//! Raft result handling and the dispatcher of a simulated leader: sessions and status reports. The
//! leader's loops are those of the product; see [`super::environment`].

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use parking_lot::Mutex;
use shoal_core::clock_random::Context;
use shoal_core::dispatch::liveness::SessionGeneration;
use shoal_core::dispatch::status_reports::Reports;
use shoal_core::node::{self, Registration};
use shoal_core::store::{Change, Changes, Origin};
use shoal_manager::raft::{Command, Commit, Leadership, Outgoing, ProposeError, PublishedState};
use shoal_proto::NodeId;
use shoal_proto::v1::{Hello, NodeDescription};
use tokio::sync::{broadcast, oneshot};

use super::client::Client;
use super::environment::Loops;
use super::invariants::Checks;
use super::manager::bootstrap_changes;
use super::raft_thread::MemberThread;
use super::sessions::Feed;
use super::{HostId, Rng, World};

pub(super) type ReplyReceiver<T> = oneshot::Receiver<Result<T, ProposeError>>;

/// The origin of a proposal, which determines how its result is handled.
pub(super) enum Purpose {
    Reports,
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
    pub(super) lead: Option<LeaderState>,
}

/// In-memory state of a leader.
pub(super) struct LeaderState {
    pub(super) loops: Loops,
    pub(super) sessions: BTreeMap<u64, AgentSession>,
    /// Sessions awaiting registration.
    pub(super) pending_sessions: BTreeSet<u64>,
    pub(super) feed: Feed,
    pub(super) reports: Reports,
    /// Status changes being proposed. They are retried if rejected during a leadership transfer.
    pub(super) reporting: Vec<Change>,
    pub(super) is_reporting: bool,
    pub(super) is_bootstrapping: bool,
    /// Whether a tick has passed, after which rejected status changes are proposed again.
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
                        lead.feed.observe(&commit);
                    }
                }
                Err(broadcast::error::TryRecvError::Lagged(_)) => {
                    // The remaining commits are older than the published store.
                    self.commits = self.commits.resubscribe();
                    if let Some(lead) = &mut self.lead {
                        lead.feed.resync(self.published.store());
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
        let Some(lead) = &mut self.lead else { return };
        match purpose {
            Purpose::Reports => {
                lead.is_reporting = false;
                if outcome.is_ok() {
                    lead.reporting.clear();
                }
            }
            Purpose::Bootstrap => lead.is_bootstrapping = false,
            Purpose::Register(session) => {
                let Some(agent_session) = lead.sessions.get_mut(&session) else { return };
                if outcome.is_ok() {
                    lead.loops.liveness().mark_accepted(agent_session.node, agent_session.turn);
                    let known = agent_session.hello.take().and_then(|hello| hello.known);
                    lead.feed.welcome(world, session, agent_session.node, known.as_ref());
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
                self.lead = Some(LeaderState {
                    loops: Loops::new(self.published.clone(), Rng(world.rng.next())),
                    sessions: BTreeMap::new(),
                    pending_sessions: BTreeSet::new(),
                    feed: Feed::new(self.published.store()),
                    reports: Reports::default(),
                    reporting: Vec::new(),
                    is_reporting: false,
                    is_bootstrapping: false,
                    is_due: true,
                });
            }
            (Some(lead), false) => {
                for session in lead.sessions.keys() {
                    world.sessions.remove(session);
                }
                self.lead = None;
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
            let context = Context { now, random: &mut random };
            if store.cluster().is_none() {
                if bootstraps && !lead.is_bootstrapping {
                    lead.is_bootstrapping = true;
                    proposals.push((Purpose::Bootstrap, bootstrap_changes(host, &context)));
                }
            } else {
                for command in lead.loops.run(uptime, now) {
                    self.member.call(move |member| member.handle_command(command));
                    acted = true;
                }
                let may_report = std::mem::take(&mut lead.is_due) || lead.reporting.is_empty();
                if lead.reporting.is_empty() {
                    lead.reporting = lead.reports.take(&store, uptime).changes;
                }
                if may_report && !lead.is_reporting && !lead.reporting.is_empty() {
                    lead.is_reporting = true;
                    proposals.push((Purpose::Reports, lead.reporting.clone()));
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
                        description: NodeDescription {
                            protocol: hello.protocol,
                            ..hello.description.clone().unwrap_or_default()
                        },
                        unschedulable_reason: hello.unschedulable_reason.clone(),
                    };
                    let new = node::registered(&store, old, &arrival, now);
                    if **old == new {
                        lead.loops.liveness().mark_accepted(agent_session.node, agent_session.turn);
                        let known = agent_session.hello.take().and_then(|hello| hello.known);
                        lead.feed.welcome(world, id, agent_session.node, known.as_ref());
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
        acted
    }
}
