//! A temporary denylist of peers.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use shoal_lock::Mutex;
use shoal_proto::NodeId;

/// Peers that sent corrupt data or did not respond, each with the time its entry expires.
#[derive(Debug, Default)]
pub(crate) struct Denylist(Mutex<BTreeMap<NodeId, Instant>>);

impl Denylist {
    pub(crate) fn add(&self, node: NodeId, time: Duration) {
        let mut all = self.0.lock();
        let until = all.entry(node).or_insert_with(Instant::now);
        *until = (*until).max(Instant::now() + time);
    }

    /// Returns the currently denylisted nodes.
    pub(crate) fn active(&self) -> BTreeSet<NodeId> {
        let mut all = self.0.lock();
        all.retain(|_, until| *until > Instant::now());
        all.keys().copied().collect()
    }
}
