//! Persists the owner of each local container address, to detect stale flows of containers that
//! exited while the agent was stopped.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::path::PathBuf;

use super::persisted_state::Kept;
use crate::model::desired::Desired;

/// Container IDs by address.
type Held = BTreeMap<IpAddr, String>;

pub(super) struct Holders {
    kept: Kept<Held>,
    /// Addresses from the previous run that have not yet appeared in a desired state.
    left: Held,
}

impl Holders {
    pub(super) fn open(file: PathBuf) -> Self {
        let kept: Kept<Held> = Kept::open(file);
        Self { left: kept.get().clone(), kept }
    }

    /// Records the current owners. Returns the addresses whose owner differs from the previous run.
    pub(super) fn follow(&mut self, desired: &Desired) -> BTreeSet<IpAddr> {
        let (mut now, mut taken_over) = (Held::new(), BTreeSet::new());
        for (container, _, address) in desired.own_addresses() {
            let before = self.left.remove(&address);
            taken_over.extend(before.filter(|id| *id != container.id).map(|_| address));
            now.insert(address, container.id.clone());
        }
        now.extend(self.left.clone());
        self.kept.set(now);
        taken_over
    }
}
