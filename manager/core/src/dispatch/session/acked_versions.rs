//! Which commits the nodes go by.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use shoal_proto::NodeId;

use crate::dispatch::catalog::Audience;

/// What each node that has a session has been told, and has acknowledged.
#[derive(Debug, Default)]
pub struct InForce {
    /// Of the last commit that was looked at.
    version: u64,
    nodes: BTreeMap<NodeId, Told>,
    /// Nodes that lack something, each with the oldest commit that it is of.
    behind: BTreeSet<(u64, NodeId)>,
    /// No two sessions have the same number.
    last_session: u64,
}

/// Each of its numbers is the version of the oldest commit that something is of.
#[derive(Debug, Default)]
struct Told {
    session: u64,
    /// That the node is to be told.
    due: Option<u64>,
    /// Of which a message is being made.
    in_making: Option<u64>,
    /// Messages that it has not acknowledged, by their numbers.
    under_way: VecDeque<(u64, u64)>,
}

/// Messages to a node that are told apart until it acknowledges them.
const UNDER_WAY: usize = 64;

impl Told {
    /// One that acknowledges nothing is remembered no longer: what it has not said of the newest it has not
    /// said of the one before either.
    fn sent(&mut self, sequence: u64, version: u64) {
        let is_full = self.under_way.len() >= UNDER_WAY;
        match self.under_way.back_mut().filter(|_| is_full) {
            Some(newest) => *newest = (sequence, version.min(newest.1)),
            None => self.under_way.push_back((sequence, version)),
        }
    }

    fn lacks(&self) -> Option<u64> {
        let under_way = self.under_way.iter().map(|(_, version)| *version);
        under_way.chain(self.in_making).chain(self.due).min()
    }
}

impl InForce {
    /// A node's session begins: what it goes by is not known before it has acknowledged the first message,
    /// which is being made. Returns the session's number.
    pub fn begin(&mut self, node: NodeId) -> u64 {
        self.last_session += 1;
        let session = self.last_session;
        self.change(node, |told| {
            *told = Told { session, in_making: Some(0), ..Told::default() };
        });
        session
    }

    /// A session is over: its node holds nobody up.
    pub fn end(&mut self, node: NodeId, session: u64) {
        if self.is_current(node, session) {
            self.change(node, |told| *told = Told::default());
            self.nodes.remove(&node);
        }
    }

    /// A commit has something new for some nodes.
    pub fn note(&mut self, version: u64, audience: &Audience) {
        self.version = version;
        let nodes: Vec<NodeId> = match audience.everyone {
            true => self.nodes.keys().copied().collect(),
            false => {
                let known = audience.nodes.iter().filter(|node| self.nodes.contains_key(node));
                known.copied().collect()
            }
        };
        for node in nodes {
            self.change(node, |told| told.due = told.due.or(Some(version)));
        }
    }

    /// A message is being made of all that was noted.
    pub fn make(&mut self, node: NodeId, session: u64) {
        if self.is_current(node, session) {
            self.change(node, |told| {
                told.in_making = told.in_making.into_iter().chain(told.due.take()).min();
            });
        }
    }

    /// It is on its way, under that number; or there was nothing to say.
    pub fn sent(&mut self, node: NodeId, session: u64, sequence: Option<u64>) {
        if self.is_current(node, session) {
            self.change(node, |told| {
                let version = told.in_making.take().unwrap_or(u64::MAX);
                if let Some(sequence) = sequence {
                    told.sent(sequence, version);
                }
            });
        }
    }

    /// The agent says that what it was told up to that message is in force.
    pub fn acknowledged(&mut self, node: NodeId, sequence: u64) {
        if self.nodes.contains_key(&node) {
            self.change(node, |told| {
                told.under_way.retain(|(number, _)| *number > sequence);
            });
        }
    }

    /// Whether all nodes but one go by what that commit has changed.
    #[must_use]
    pub fn others_know(&self, version: u64, except: NodeId) -> bool {
        let mut behind = self.behind.iter().filter(|(_, node)| *node != except);
        self.version >= version && behind.next().is_none_or(|(oldest, _)| *oldest > version)
    }

    /// Those that are the furthest behind. Who waits for others need not look again while they are the same.
    #[must_use]
    pub fn last(&self) -> [Option<(u64, NodeId)>; 2] {
        let mut behind = self.behind.iter().copied();
        [behind.next(), behind.next()]
    }

    fn is_current(&self, node: NodeId, session: u64) -> bool {
        self.nodes.get(&node).is_some_and(|told| told.session == session)
    }

    fn change(&mut self, node: NodeId, change: impl FnOnce(&mut Told)) {
        let told = self.nodes.entry(node).or_default();
        let before = told.lacks();
        change(told);
        let now = told.lacks();
        if before != now {
            if let Some(version) = before {
                self.behind.remove(&(version, node));
            }
            self.behind.extend(now.map(|version| (version, node)));
        }
    }
}
