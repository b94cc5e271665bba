//! Reduces the desired state to the peers, routes and endpoints that this node can use.

use std::collections::BTreeSet;
use std::net::Ipv4Addr;
use std::sync::Arc;

use ipnet::Ipv4Net;

use crate::model::collections::{OrdMap, keys_with_values, map_changes, set_entry};
use crate::model::desired::{Desired, Exposure, Service};
use crate::model::lan;

type Routes = OrdMap<Ipv4Addr, Ipv4Addr>;
type Services = OrdMap<String, Arc<Service>>;

/// The usable part of the desired state. Successive results share their unchanged parts.
#[derive(Default)]
pub(crate) struct EffectiveState {
    exclusions: Exclusions,
    desired_routes: Routes,
    desired_services: Services,
    routes: Routes,
    services: Services,
}

#[derive(Default)]
struct Exclusions {
    /// Subnets whose traffic bypasses the host.
    lans: Vec<Ipv4Net>,
    /// Nodes that get no routes.
    invalid: BTreeSet<Ipv4Addr>,
    /// Nodes that get no new connections.
    unusable: BTreeSet<Ipv4Addr>,
}

impl EffectiveState {
    /// Returns `desired` in canonical order, without the routes to `invalid` nodes and without the
    /// endpoints on those or on `unreachable` nodes. Their peer entries are marked unresponsive.
    pub(crate) fn update(
        &mut self,
        desired: &Desired,
        invalid: &BTreeSet<Ipv4Addr>,
        unreachable: &BTreeSet<Ipv4Addr>,
    ) -> Desired {
        let exclusions = Exclusions {
            lans: lan::subnets(desired),
            invalid: invalid.clone(),
            unusable: invalid | unreachable,
        };
        let routes =
            desired.overlay.as_ref().map(|overlay| overlay.routes.clone()).unwrap_or_default();

        let affects_all = exclusions.lans != self.exclusions.lans;
        let changed_usability = self.update_routes(&routes, &exclusions, affects_all);

        let mut ids = affected_keys(&self.desired_services, &desired.services, affects_all);
        ids.extend(services_with(&desired.services, &changed_usability));
        for id in ids {
            let service =
                desired.services.get(id).map(|service| exclusions.apply(service, &routes));
            set_entry(&mut self.services, id, service);
        }

        let mut effective = Desired { services: self.services.clone(), ..desired.clone() };
        effective.networks.sort_by(|a, b| a.id.cmp(&b.id));
        effective.containers.sort_by(|a, b| a.id.cmp(&b.id));
        if let Some(overlay) = &mut effective.overlay {
            overlay.routes = self.routes.clone();
            for (node, peer) in &mut overlay.peers {
                peer.is_unresponsive |= exclusions.unusable.contains(node);
            }
        }

        self.exclusions = exclusions;
        self.desired_routes = routes;
        self.desired_services = desired.services.clone();
        effective
    }

    /// Updates the usable routes. Returns the addresses that have become usable or unusable.
    fn update_routes(
        &mut self,
        routes: &Routes,
        exclusions: &Exclusions,
        affects_all: bool,
    ) -> BTreeSet<Ipv4Addr> {
        let before = &self.exclusions;
        let mut changed_nodes = &before.invalid ^ &exclusions.invalid;
        changed_nodes.extend(&before.unusable ^ &exclusions.unusable);

        let mut addresses = affected_keys(&self.desired_routes, routes, affects_all);
        addresses.extend(keys_with_values(routes, &changed_nodes));

        let mut changed_usability = BTreeSet::new();
        for address in addresses {
            let node = routes.get(address).copied();
            let node = node.filter(|node| !exclusions.invalid.contains(node));
            set_entry(&mut self.routes, address, node.filter(|_| !exclusions.is_on_lan(address)));

            let was_unusable = before.is_unusable(address, &self.desired_routes);
            if was_unusable != exclusions.is_unusable(address, routes) {
                changed_usability.insert(*address);
            }
        }
        changed_usability
    }
}

/// Returns the IDs of the services that have a task with one of `addresses`.
fn services_with<'a>(services: &'a Services, addresses: &BTreeSet<Ipv4Addr>) -> Vec<&'a String> {
    if addresses.is_empty() {
        return Vec::new();
    }

    let mut ids = Vec::new();
    for (id, service) in services {
        let tasks = service.endpoints.iter().chain(&service.unready);
        if tasks.flat_map(|task| task.addresses.values()).any(|ip| addresses.contains(ip)) {
            ids.push(id);
        }
    }
    ids
}

/// Returns the keys whose values differ, and with `affects_all` also the other keys of `new`.
fn affected_keys<'a, K: Ord, V: PartialEq>(
    old: &'a OrdMap<K, V>,
    new: &'a OrdMap<K, V>,
    affects_all: bool,
) -> BTreeSet<&'a K> {
    let all = affects_all.then(|| new.keys()).into_iter().flatten();
    map_changes(old, new).map(|(key, ..)| key).chain(all).collect()
}

impl Exclusions {
    fn is_on_lan(&self, address: &Ipv4Addr) -> bool {
        self.lans.iter().any(|subnet| subnet.contains(address))
    }

    fn is_unusable(&self, address: &Ipv4Addr, routes: &Routes) -> bool {
        routes.get(address).is_some_and(|node| self.unusable.contains(node))
            && !self.is_on_lan(address)
    }

    /// Returns the service without its unusable tasks, in canonical order. An unchanged service
    /// keeps its `Arc`.
    fn apply(&self, desired: &Arc<Service>, routes: &Routes) -> Arc<Service> {
        let mut service = Service::clone(desired);
        let mut addresses =
            desired.endpoints.iter().flat_map(|endpoint| endpoint.addresses.values());
        // A service whose traffic all bypasses the host has no ports on the host.
        if !self.lans.is_empty()
            && !desired.endpoints.is_empty()
            && addresses.all(|address| self.is_on_lan(address))
        {
            service.ports.clear();
            service.edge_ports.clear();
        }

        for tasks in [&mut service.endpoints, &mut service.unready] {
            tasks.retain(|task| {
                !task.addresses.values().any(|address| self.is_unusable(address, routes))
            });
        }
        // Running tasks stand in for healthy ones. Health checks that use the service's name or need
        // a quorum could otherwise never pass.
        if service.endpoints.is_empty() {
            let tasks = std::mem::take(&mut service.unready).into_iter();
            (service.endpoints, service.unready) =
                tasks.partition(|task| task.exposure != Exposure::None);
        }

        service.ports.sort_by_key(|port| {
            let target = (port.target, port.mode, port.proxy_protocol);
            (port.protocol, port.published, port.host_ip, target)
        });
        service.endpoints.sort_by(|a, b| (a.slot, &a.task).cmp(&(b.slot, &b.task)));
        if service == **desired { Arc::clone(desired) } else { Arc::new(service) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::model::testing::random_steps;

    #[test]
    fn updates_equal_full_recomputation() {
        let mut state = EffectiveState::default();
        for (number, step) in random_steps().enumerate() {
            let update = |state: &mut EffectiveState| {
                state.update(&step.desired, &step.invalid, &step.host.unreachable)
            };
            let effective = update(&mut state);
            assert_eq!(effective, update(&mut EffectiveState::default()), "step {number}");
            assert!(
                effective.services.is_empty()
                    || update(&mut state).services.ptr_eq(&effective.services)
            );
        }
    }
}
