//! Which services look at more than their own tasks: those that depend on others, and those that are on every
//! node. Kept as services change, so that a task's event needs no look at all of them.

use std::collections::{BTreeMap, BTreeSet};

use shoal_proto::ServiceId;
use shoal_proto::v1::TaskSpec;

use crate::store::{Service, Store};

#[derive(Debug, Default)]
pub(super) struct Followers {
    /// By the names of those that they depend on.
    dependents: BTreeMap<String, BTreeSet<ServiceId>>,
    global: BTreeSet<ServiceId>,
    /// What each depends on, to be found when it has changed.
    dependencies: BTreeMap<ServiceId, Vec<String>>,
}

impl Followers {
    pub(super) fn of(store: &Store) -> Self {
        let mut followers = Self::default();
        store.services().for_each(|service| followers.put(service));
        followers
    }

    pub(super) fn put(&mut self, service: &Service) {
        self.remove(service.id);
        let names = service.spec.depends_on.iter().map(|dependency| dependency.service.as_str());
        let companions = service.spec.task.iter().flat_map(TaskSpec::companions);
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

    /// Those whose tasks wait for the service of that name.
    pub(super) fn dependents(&self, name: &str) -> impl Iterator<Item = ServiceId> {
        self.dependents.get(name).into_iter().flatten().copied()
    }

    /// Those with a task on every node.
    pub(super) fn global(&self) -> impl Iterator<Item = ServiceId> {
        self.global.iter().copied()
    }
}
