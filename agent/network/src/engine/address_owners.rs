//! Persists the owner of each local container address, to detect stale flows of containers that
//! exited while the agent was stopped.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::path::PathBuf;

use super::persisted_state::Persisted;
use crate::model::desired::Desired;

/// Container IDs by address.
type OwnerMap = BTreeMap<IpAddr, String>;

pub(super) struct AddressOwners {
    persisted: Persisted<OwnerMap>,
    /// Addresses from the previous run that have not yet appeared in a desired state.
    inherited: OwnerMap,
}

impl AddressOwners {
    pub(super) fn open(file: PathBuf) -> Self {
        let persisted: Persisted<OwnerMap> = Persisted::open(file);
        Self { inherited: persisted.get().clone(), persisted }
    }

    /// Records the current owners. Returns the addresses whose owner differs from the previous run.
    pub(super) fn update(&mut self, desired: &Desired) -> BTreeSet<IpAddr> {
        let mut now = OwnerMap::new();
        let mut reassigned = BTreeSet::new();
        for (container, _, address) in desired.local_addresses() {
            let before = self.inherited.remove(&address);
            reassigned.extend(before.filter(|id| *id != container.id).map(|_| address));
            now.insert(address, container.id.clone());
        }
        now.extend(self.inherited.clone());
        self.persisted.set(now);
        reassigned
    }
}
