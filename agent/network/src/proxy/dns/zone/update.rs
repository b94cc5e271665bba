//! The differences between two desired states that affect DNS. The agent computes them.

use std::collections::{BTreeMap, BTreeSet};
use std::net::Ipv4Addr;

use serde::{Deserialize, Serialize};

use crate::model::collections::map_changes;
use crate::model::desired::{Container, Desired, Endpoint, Network, NetworkId, Service};

/// Changes to the zones. A changed object is removed in its old form and added in its new form.
#[derive(Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct ZoneUpdate {
    /// All networks, if any has changed.
    pub(super) networks: Option<Vec<Network>>,
    pub(super) removed: Sources,
    pub(super) added: Sources,
}

/// Objects that have DNS records.
#[derive(Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct Sources {
    /// Services, each with only the tasks whose records change.
    pub(super) services: Vec<(ServiceNames, Tasks)>,
    pub(super) containers: Vec<Container>,
    pub(super) remote_containers: Vec<Container>,
}

/// The properties of a service on which its own records and those of its tasks depend.
#[derive(Debug, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct ServiceNames {
    pub(super) id: String,
    pub(super) name: String,
    pub(super) short_name: String,
    pub(super) hostname: String,
    pub(super) stack: Option<String>,
    pub(super) networks: BTreeMap<NetworkId, Membership>,
}

/// A service on one network.
#[derive(Debug, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct Membership {
    /// Whether the service itself is attached. It is not if it only stands for a container's ports.
    pub(super) is_attached: bool,
    pub(super) vip: Option<Ipv4Addr>,
    /// The address of the service's names. Without one, they resolve to all ready tasks.
    pub(super) address: Option<Ipv4Addr>,
    pub(super) aliases: Vec<String>,
}

/// Some tasks of a service.
#[derive(Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct Tasks {
    pub(super) ready: Vec<Endpoint>,
    pub(super) unready: Vec<Endpoint>,
}

impl ZoneUpdate {
    pub(crate) fn between(before: &Desired, now: &Desired) -> Self {
        let networks = (before.networks != now.networks).then(|| now.networks.clone());
        let mut update = Self { networks, ..Self::default() };
        (update.removed.containers, update.added.containers) =
            differences(&before.containers, &now.containers, |container| container.id.as_str());
        for (_, old, new) in map_changes(&before.remote_containers, &now.remote_containers) {
            update
                .removed
                .remote_containers
                .extend(old.map(|container| Container::clone(container)));
            update.added.remote_containers.extend(new.map(|container| Container::clone(container)));
        }
        for (_, old, new) in map_changes(&before.services, &now.services) {
            update.change_service(old.map(|service| &**service), new.map(|service| &**service));
        }
        update
    }

    pub(crate) fn is_empty(&self) -> bool {
        *self == Self::default()
    }

    fn change_service(&mut self, old: Option<&Service>, new: Option<&Service>) {
        let old_names = old.map(ServiceNames::new);
        let new_names = new.map(ServiceNames::new);
        // The records of all tasks depend on the names, so new names replace all of them.
        let with_same_names = if old_names == new_names { old.zip(new) } else { None };
        let (removed, added) = match with_same_names {
            Some((old, new)) if old.endpoints == new.endpoints && old.unready == new.unready => {
                return;
            }
            Some((old, new)) => {
                let (removed_ready, added_ready) =
                    differences(&old.endpoints, &new.endpoints, |endpoint| endpoint.task.as_str());
                let (removed_unready, added_unready) =
                    differences(&old.unready, &new.unready, |endpoint| endpoint.task.as_str());
                (
                    Tasks { ready: removed_ready, unready: removed_unready },
                    Tasks { ready: added_ready, unready: added_unready },
                )
            }
            None => {
                (old.map(Tasks::all).unwrap_or_default(), new.map(Tasks::all).unwrap_or_default())
            }
        };

        self.removed.services.extend(old_names.map(|names| (names, removed)));
        self.added.services.extend(new_names.map(|names| (names, added)));
    }
}

impl Tasks {
    fn all(service: &Service) -> Self {
        Self { ready: service.endpoints.clone(), unready: service.unready.clone() }
    }
}

impl ServiceNames {
    fn new(service: &Service) -> Self {
        let mut networks: BTreeSet<_> = service.vips.keys().chain(service.aliases.keys()).collect();
        networks.extend(service.endpoints.iter().flat_map(|endpoint| endpoint.addresses.keys()));
        let membership = |network: &NetworkId| {
            let vip = service.vips.get(network).copied();
            let aliases = service.aliases.get(network);
            Membership {
                is_attached: vip.is_some() || aliases.is_some(),
                vip,
                address: service.container_addresses.get(network).copied().or(vip),
                aliases: aliases.cloned().unwrap_or_default(),
            }
        };

        Self {
            id: service.id.clone(),
            name: service.name.clone(),
            short_name: service.short_name.clone(),
            hostname: service.hostname.clone(),
            stack: service.stack().map(str::to_owned),
            networks: networks
                .into_iter()
                .map(|network| (network.clone(), membership(network)))
                .collect(),
        }
    }
}

/// Returns the items to remove from `old`, and those to add to it, to get the items of `new`.
fn differences<T: Clone + PartialEq>(old: &[T], new: &[T], id: fn(&T) -> &str) -> (Vec<T>, Vec<T>) {
    let mut removed = Vec::new();
    let mut added = Vec::new();
    let mut unmatched = BTreeMap::new();

    // Most changes leave the start and the end of a list alone.
    let start = old.iter().zip(new).take_while(|(left, right)| left == right).count();
    let ends = old[start..].iter().rev().zip(new[start..].iter().rev());
    let end = ends.take_while(|(left, right)| left == right).count();

    for item in &old[start..old.len() - end] {
        removed.extend(unmatched.insert(id(item), item).cloned());
    }
    for item in &new[start..new.len() - end] {
        let previous = unmatched.remove(id(item));
        if previous != Some(item) {
            removed.extend(previous.cloned());
            added.push(item.clone());
        }
    }
    removed.extend(unmatched.into_values().cloned());
    (removed, added)
}
