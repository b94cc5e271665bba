//! Index of services that react to more than their own tasks: dependents of other services, and
//! global services. It avoids scanning all services on every task event.

use std::collections::{BTreeMap, BTreeSet};

use shoal_proto::ServiceId;
use shoal_proto::v1::TaskSpec;

use crate::store::{Service, Store};

#[derive(Debug, Default)]
pub(super) struct DependentIndex {
    /// Dependent services, keyed by the name of their dependency.
    dependents: BTreeMap<String, BTreeSet<ServiceId>>,
    global: BTreeSet<ServiceId>,
    /// The dependencies of each service, used to update `dependents`.
    dependencies: BTreeMap<ServiceId, Vec<String>>,
}

impl DependentIndex {
    pub(super) fn from_store(store: &Store) -> Self {
        let mut index = Self::default();
        store.services().for_each(|service| index.put(service));
        index
    }

    pub(super) fn put(&mut self, service: &Service) {
        self.remove(service.id);
        let names = service.spec.depends_on.iter().map(|dependency| dependency.service.as_str());
        let companions = service.spec.task.iter().flat_map(TaskSpec::colocated_services);
        let names: Vec<String> = names.chain(companions).map(str::to_owned).collect();
        for name in &names {
            self.dependents.entry(name.clone()).or_default().insert(service.id);
        }
        if !names.is_empty() {
            self.dependencies.insert(service.id, names);
        }
        if service.is_global() {
            self.global.insert(service.id);
        }
    }

    pub(super) fn remove(&mut self, service: ServiceId) {
        self.global.remove(&service);
        for name in self.dependencies.remove(&service).into_iter().flatten() {
            if let Some(dependents) = self.dependents.get_mut(&name) {
                dependents.remove(&service);
                if dependents.is_empty() {
                    self.dependents.remove(&name);
                }
            }
        }
    }

    /// Returns the services that depend on the service `name`.
    pub(super) fn dependents(&self, name: &str) -> impl Iterator<Item = ServiceId> {
        self.dependents.get(name).into_iter().flatten().copied()
    }

    /// Returns the services that depend on the service `name`, directly or through other services.
    pub(super) fn all_dependents(&self, store: &Store, name: &str) -> BTreeSet<ServiceId> {
        let mut found = BTreeSet::new();
        let mut unvisited: Vec<ServiceId> = self.dependents(name).collect();
        while let Some(id) = unvisited.pop() {
            if found.insert(id)
                && let Some(service) = store.service(id)
            {
                unvisited.extend(self.dependents(&service.spec.name));
            }
        }
        found
    }

    /// Returns the global services.
    pub(super) fn global(&self) -> impl Iterator<Item = ServiceId> {
        self.global.iter().copied()
    }
}
