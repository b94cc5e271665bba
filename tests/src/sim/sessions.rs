//! Sends assignments from the simulated leader to its agents. As in the real dispatcher, sessions
//! share one catalog, and only those affected by a commit are updated.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use prost::Message as _;
use shoal_core::dispatch::catalog::{Audience, Catalog};
use shoal_core::dispatch::session::{InForce, Session};
use shoal_core::settings::Settings;
use shoal_core::store::Store;
use shoal_manager::raft::Commit;
use shoal_proto::NodeId;
use shoal_proto::api::time::proto_duration;
use shoal_proto::v1::manager_message::Message;
use shoal_proto::v1::{Assignments, ManagerMessage, Standing, Welcome};

use super::{Time, World};

pub(super) struct Feed {
    /// The store, at the same commit as `catalog`.
    store: Store,
    catalog: Catalog,
    in_force: InForce,
    /// Nodes affected by changes since the last push.
    news: Audience,
    sessions: BTreeMap<u64, Told>,
    by_node: BTreeMap<NodeId, u64>,
    /// Sessions with deferred changes.
    holding: BTreeSet<u64>,
    /// Earliest time of the next push.
    next_push: Time,
}

struct Told {
    node: NodeId,
    number: u64,
    session: Session,
}

/// Traffic and processing time of sessions.
#[derive(Debug, Default)]
pub(super) struct Meter {
    pub(super) bytes: u64,
    pub(super) messages: u64,
    pub(super) work: Duration,
    /// Whether traffic measurement is disabled.
    is_off: bool,
    buffer: Vec<u8>,
}

impl Meter {
    /// Returns a disabled meter.
    pub(super) fn off() -> Self {
        Self { is_off: true, ..Self::default() }
    }

    fn take(&mut self, message: &Assignments) {
        self.buffer.clear();
        message.encode(&mut self.buffer).expect("encoding into a Vec cannot fail");
        self.bytes += self.buffer.len() as u64;
        self.messages += 1;
    }
}

impl Feed {
    pub(super) fn new(store: Store) -> Self {
        Self {
            catalog: Catalog::of(&store),
            store,
            in_force: InForce::default(),
            news: Audience::default(),
            sessions: BTreeMap::new(),
            by_node: BTreeMap::new(),
            holding: BTreeSet::new(),
            next_push: Time::ZERO,
        }
    }

    pub(super) fn observe(&mut self, commit: &Commit) {
        if commit.whole {
            return self.begin_anew(commit.store.clone());
        }
        let news = self.catalog.observe(&commit.store, &commit.events);
        self.store = commit.store.clone();
        self.note(news);
    }

    /// Rebuilds the catalog after missed commits.
    pub(super) fn begin_anew(&mut self, store: Store) {
        self.catalog = Catalog::of(&store);
        self.store = store;
        self.note(Audience { everyone: true, nodes: BTreeSet::new() });
    }

    fn note(&mut self, news: Audience) {
        self.in_force.note(self.store.version(), &news);
        self.news.everyone |= news.everyone;
        self.news.nodes.extend(news.nodes);
    }

    pub(super) fn is_told(&self, id: u64) -> bool {
        self.sessions.contains_key(&id)
    }

    /// Removes the sessions for which `goes_on` returns `false`.
    pub(super) fn retain(&mut self, goes_on: impl Fn(u64) -> bool) {
        let Self { sessions, in_force, by_node, holding, .. } = self;
        sessions.retain(|id, told| {
            let goes_on = goes_on(*id);
            if !goes_on {
                in_force.end(told.node, told.number);
                holding.remove(id);
                if by_node.get(&told.node) == Some(id) {
                    by_node.remove(&told.node);
                }
            }
            goes_on
        });
    }

    pub(super) fn acknowledged(&mut self, id: u64, sequence: u64) {
        if let Some(told) = self.sessions.get(&id) {
            self.in_force.acknowledged(told.node, sequence);
        }
    }

    pub(super) fn welcome(&mut self, world: &mut World, id: u64, node: NodeId) {
        let lease = Some(proto_duration(Settings::of(&self.store).fencing_lease));
        let welcome = Welcome {
            node_id: node.to_string(),
            heartbeat_period: Some(proto_duration(Duration::from_secs(1))),
            standing: Some(Standing { lease, ..Standing::default() }),
        };
        world.send_down(id, ManagerMessage { message: Some(Message::Welcome(welcome)) });
        let number = self.in_force.begin(node);
        let (session, first) = Session::begin(&self.store, &self.catalog, node);
        self.in_force.sent(node, number, Some(first.sequence));
        self.sessions.insert(id, Told { node, number, session });
        self.by_node.insert(node, id);
        let first = encode(world, first);
        world.send_down(id, first);
    }

    /// Sends pending changes to each affected agent.
    pub(super) fn push(&mut self, world: &mut World) {
        if world.now < self.next_push {
            return;
        }
        self.next_push = world.now + world.session_pause;
        let news = std::mem::take(&mut self.news);
        let told = match news.everyone {
            true => self.sessions.keys().copied().collect(),
            false => news.nodes.iter().filter_map(|node| self.by_node.get(node)).copied().collect(),
        };
        let sessions: BTreeSet<u64> = self.holding.union(&told).copied().collect();
        for id in sessions {
            let Some(told) = self.sessions.get_mut(&id) else { continue };
            let begun = Instant::now();
            let (node, number) = (told.node, told.number);
            self.in_force.make(node, number);
            let others_know = |version| self.in_force.others_know(version, node);
            let next = told.session.next(&self.store, &self.catalog, world.now, others_know);
            self.in_force.sent(node, number, next.as_ref().map(|next| next.sequence));
            match told.session.held_until() {
                Some(_) => drop(self.holding.insert(id)),
                None => drop(self.holding.remove(&id)),
            }
            let next = next.map(|next| encode(world, next));
            // Exclude the simulated network from the measured time.
            if let Some(meter) = &mut world.meter {
                meter.work += begun.elapsed();
            }
            next.into_iter().for_each(|next| world.send_down(id, next));
        }
    }
}

/// Builds the manager message. When metering, also encodes it as a real connection would.
fn encode(world: &mut World, mut assignments: Assignments) -> ManagerMessage {
    if let Some(meter) = &mut world.meter {
        if !meter.is_off {
            meter.take(&assignments);
        }
        // Drop the unused shared data, which would not fit in memory for thousands of agents.
        assignments.shared = Vec::new();
    }
    ManagerMessage { message: Some(Message::Assignments(assignments)) }
}
