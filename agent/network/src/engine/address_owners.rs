//! Which of the node's containers have which addresses. One that ends while no engine is there leaves its flows, and no state tells.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::path::PathBuf;

use super::persisted_state::Kept;
use crate::model::desired::Desired;

/// Containers' ids by their addresses.
type Held = BTreeMap<IpAddr, String>;

pub(super) struct Holders {
    kept: Kept<Held>,
    /// What an engine before this one had, and this one has not been told of.
    left: Held,
}

impl Holders {
    pub(super) fn open(file: PathBuf) -> Self {
        let kept: Kept<Held> = Kept::open(file);
        Self { left: kept.get().clone(), kept }
    }

    /// Notes who has what now. Returns the addresses that have another holder than under the engine before this one.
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
