//! The services and volumes that an operation concerns.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use shoal_proto::VolumeId;

use crate::store::{Service, Store, Volume};

/// The part of the cluster that an operation concerns.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Scope {
    /// Names of the stacks of `services`, or of those that are concerned as a whole.
    pub stacks: BTreeSet<String>,
    /// Whether every service of `stacks` is concerned.
    pub is_whole: bool,
    /// Full names of the services.
    pub services: BTreeSet<String>,
    /// The volumes of a volume operation. Their users are in `services`.
    pub volumes: BTreeSet<VolumeId>,
}

impl Scope {
    /// Returns the scope of a whole stack, which need not exist.
    #[must_use]
    pub fn of_stack(name: &str) -> Self {
        Self { stacks: BTreeSet::from([name.to_owned()]), is_whole: true, ..Self::default() }
    }

    /// Returns the scope of an operation on `volumes`.
    #[must_use]
    pub fn of_volumes<'a>(store: &Store, volumes: impl IntoIterator<Item = &'a Volume>) -> Self {
        let mut scope = Self::default();
        for volume in volumes {
            scope.add_volume(store, volume);
        }
        scope
    }

    /// Adds a volume and its users.
    pub fn add_volume(&mut self, store: &Store, volume: &Volume) {
        self.volumes.insert(volume.id);
        for service in volume.services().filter_map(|name| store.service_by_name(name)) {
            self.add_service(store, service);
        }
    }

    /// Adds a service.
    pub fn add_service(&mut self, store: &Store, service: &Service) {
        self.services.insert(service.spec.name.clone());
        let stack = service.stack.and_then(|id| store.stack(id));
        self.stacks.extend(stack.map(|stack| stack.spec.name.clone()));
    }

    /// Returns whether the operations can affect each other. Two volume operations do so only
    /// through a common volume.
    #[must_use]
    pub fn overlaps(&self, other: &Self) -> bool {
        if !self.volumes.is_empty() && !other.volumes.is_empty() {
            !self.volumes.is_disjoint(&other.volumes)
        } else if self.is_whole || other.is_whole {
            !self.stacks.is_disjoint(&other.stacks)
        } else {
            !self.services.is_disjoint(&other.services)
        }
    }

    /// Returns the volumes on which an overlapping operation can run.
    pub(crate) fn related_volumes<'a>(
        &self,
        store: &'a Store,
    ) -> BTreeMap<VolumeId, &'a Arc<Volume>> {
        let mut volumes: Vec<_> = self.volumes.iter().filter_map(|id| store.volume(*id)).collect();
        if self.volumes.is_empty() {
            let stacks = self.stacks.iter().filter(|_| self.is_whole);
            let stacks = stacks.filter_map(|name| store.stack_by_name(name));
            for service in stacks.flat_map(|stack| store.stack_services(stack.id)) {
                volumes.extend(store.service_volumes(&service.spec.name));
            }
            volumes.extend(self.services.iter().flat_map(|name| store.service_volumes(name)));
        }
        volumes.into_iter().map(|volume| (volume.id, volume)).collect()
    }
}
