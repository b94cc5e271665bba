//! Sends assignments from the simulated leader to its agents. As in the real dispatcher, sessions
//! share one catalog, and only those affected by a commit are updated.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use prost::Message as _;
use shoal_core::dispatch::catalog::{AffectedNodes, Catalog};
use shoal_core::dispatch::session::{AckedVersions, Session};
use shoal_core::rules::settings::Settings;
use shoal_core::store::Store;
use shoal_manager::raft::Commit;
use shoal_proto::NodeId;
use shoal_proto::api::time::proto_duration;
use shoal_proto::v1::manager_message::Message;
use shoal_proto::v1::{Assignments, KnownAssignments, ManagerMessage, NodeMembership, Welcome};

use super::{Time, World};

pub(super) struct Feed {
    /// The store, at the same commit as `catalog`.
    store: Store,
    catalog: Catalog,
    acked_versions: AckedVersions,
    /// Nodes affected by changes since the last push.
    affected: AffectedNodes,
    sessions: BTreeMap<u64, FeedSession>,
    by_node: BTreeMap<NodeId, u64>,
    /// Sessions with deferred changes.
    holding: BTreeSet<u64>,
    /// Earliest time of the next push.
    next_push: Time,
}

struct FeedSession {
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

    fn record(&mut self, message: &Assignments) {
        self.buffer.clear();
        message.encode(&mut self.buffer).expect("encoding into a Vec cannot fail");
        self.bytes += self.buffer.len() as u64;
        self.messages += 1;
    }
}

impl Feed {
    pub(super) fn new(store: Store) -> Self {
        Self {
            catalog: Catalog::from_store(&store),
            store,
            acked_versions: AckedVersions::default(),
            affected: AffectedNodes::default(),
            sessions: BTreeMap::new(),
            by_node: BTreeMap::new(),
            holding: BTreeSet::new(),
            next_push: Time::ZERO,
        }
    }

    pub(super) fn observe(&mut self, commit: &Commit) {
        if commit.from_snapshot {
            return self.resync(commit.store.clone());
        }
        let affected = self.catalog.observe(&commit.store, &commit.events);
        self.store = commit.store.clone();
        self.mark_affected(affected);
    }

    /// Rebuilds the catalog after missed commits.
    pub(super) fn resync(&mut self, store: Store) {
        self.catalog.resync(&store);
        self.store = store;
        self.mark_affected(AffectedNodes { all: true, nodes: BTreeSet::new() });
    }

    fn mark_affected(&mut self, affected: AffectedNodes) {
        self.acked_versions.record_commit(self.store.version(), &affected);
        self.affected.all |= affected.all;
        self.affected.nodes.extend(affected.nodes);
    }

    pub(super) fn has_session(&self, id: u64) -> bool {
        self.sessions.contains_key(&id)
    }

    /// Removes the sessions for which `keep` returns `false`.
    pub(super) fn retain(&mut self, keep: impl Fn(u64) -> bool) {
        let Self { sessions, acked_versions, by_node, holding, .. } = self;
        sessions.retain(|id, target| {
            let keep = keep(*id);
            if !keep {
                acked_versions.end(target.node, target.number);
                holding.remove(id);
                if by_node.get(&target.node) == Some(id) {
                    by_node.remove(&target.node);
                }
            }
            keep
        });
    }

    pub(super) fn acknowledged(&mut self, id: u64, sequence: u64) {
        if let Some(target) = self.sessions.get(&id) {
            self.acked_versions.acknowledged(target.node, sequence);
        }
    }

    pub(super) fn welcome(
        &mut self,
        world: &mut World,
        id: u64,
        node: NodeId,
        known: Option<&KnownAssignments>,
    ) {
        let lease = Some(proto_duration(Settings::from_store(&self.store).fencing_lease));
        let welcome = Welcome {
            node_id: node.to_string(),
            heartbeat_period: Some(proto_duration(Duration::from_secs(1))),
            membership: Some(NodeMembership { lease, ..NodeMembership::default() }),
        };
        world.send_down(id, ManagerMessage { message: Some(Message::Welcome(welcome)) });
        let number = self.acked_versions.begin(node);
        let (session, first) = Session::resume(&self.store, &self.catalog, node, known);
        self.acked_versions.sent(node, number, Some(first.sequence));
        self.sessions.insert(id, FeedSession { node, number, session });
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
        let affected = std::mem::take(&mut self.affected);
        let target = match affected.all {
            true => self.sessions.keys().copied().collect(),
            false => {
                affected.nodes.iter().filter_map(|node| self.by_node.get(node)).copied().collect()
            }
        };
        let sessions: BTreeSet<u64> = self.holding.union(&target).copied().collect();
        for id in sessions {
            let Some(target) = self.sessions.get_mut(&id) else { continue };
            let start = Instant::now();
            let (node, number) = (target.node, target.number);
            self.acked_versions.start_message(node, number);
            let others_know = |version| self.acked_versions.others_acked(version, node);
            let next = target.session.next(&self.store, &self.catalog, world.now, others_know);
            self.acked_versions.sent(node, number, next.as_ref().map(|next| next.sequence));
            match target.session.held_until() {
                Some(_) => drop(self.holding.insert(id)),
                None => drop(self.holding.remove(&id)),
            }
            let next = next.map(|next| encode(world, next));
            // Exclude the simulated network from the measured time.
            if let Some(meter) = &mut world.meter {
                meter.work += start.elapsed();
            }
            next.into_iter().for_each(|next| world.send_down(id, next));
        }
    }
}

/// Builds the manager message. When metering, also encodes it as a real connection would.
fn encode(world: &mut World, mut assignments: Assignments) -> ManagerMessage {
    if let Some(meter) = &mut world.meter {
        if !meter.is_off {
            meter.record(&assignments);
        }
        // Drop the unused shared data, which would not fit in memory for thousands of agents.
        assignments.shared = Vec::new();
    }
    ManagerMessage { message: Some(Message::Assignments(assignments)) }
}
