//! Claims on the routes of the HTTP ingress. A host and path belong to one service. A host belongs
//! to one stack unless an admin shares it, and a wildcard claims every host that it matches.

use std::collections::BTreeSet;
use std::sync::Arc;

use imbl::OrdMap;
use shoal_proto::v1::{DashboardDomain, HttpRoute};

use super::{Key, Service, Stack, Store};

const WILDCARD: &str = "*";

/// The holder of each route, by parent domain, first label and path.
#[derive(Debug, Clone, Default)]
pub(super) struct RouteIndex(OrdMap<(String, String, String), Key>);

fn index_key(host: &str, path: &str) -> (String, String, String) {
    let (label, domain) = host.split_once('.').unwrap_or((host, ""));
    (domain.to_owned(), label.to_owned(), path.to_owned())
}

/// Returns whether a request could match both hosts, each of which may be a wildcard.
pub(crate) fn hosts_overlap(host: &str, other: &str) -> bool {
    let [(label, domain), (other_label, other_domain)] =
        [host, other].map(|host| host.split_once('.').unwrap_or((host, "")));
    let labels_match = label == other_label || label == WILDCARD || other_label == WILDCARD;
    domain == other_domain && labels_match
}

impl RouteIndex {
    pub(super) fn get(&self, host: &str, path: &str) -> Option<Key> {
        self.0.get(&index_key(host, path)).copied()
    }

    pub(super) fn insert(&mut self, host: &str, path: &str, holder: Key) {
        self.0.insert(index_key(host, path), holder);
    }

    pub(super) fn remove(&mut self, host: &str, path: &str) {
        self.0.remove(&index_key(host, path));
    }

    /// Returns the hosts that overlap with `host`, each with a holder.
    fn overlapping(&self, host: &str) -> BTreeSet<(String, Key)> {
        let (domain, label, _) = index_key(host, "");
        // The empty label stands for all labels.
        let labels: &[&str] = if label == WILDCARD { &[""] } else { &[&label, WILDCARD] };
        let mut found = BTreeSet::new();
        for label in labels {
            let routes = self.0.range((domain.clone(), (*label).to_owned(), String::new())..);
            let routes = routes
                .take_while(|(key, _)| key.0 == domain && (label.is_empty() || key.1 == *label));
            found.extend(routes.map(|(key, holder)| (&key.1, *holder)));
        }
        let name = |label: &str| format!("{label}.{domain}").trim_end_matches('.').to_owned();
        found.into_iter().map(|(label, holder)| (name(label), holder)).collect()
    }
}

impl Service {
    /// Returns the service's routes. A service that is being removed releases them immediately.
    #[must_use]
    pub fn routes(&self) -> &[HttpRoute] {
        if self.removing { &[] } else { &self.spec.routes }
    }
}

impl Store {
    /// Returns whether the ingress runs, because a service has a route or the dashboard a domain.
    #[must_use]
    pub fn has_routes(&self) -> bool {
        !self.claims.routes.0.is_empty() || self.dashboard_domain().is_some()
    }

    /// Returns the domain of the dashboard and the API.
    #[must_use]
    pub fn dashboard_domain(&self) -> Option<&DashboardDomain> {
        self.cluster()?.state.ingress.as_ref()?.dashboard.as_ref()
    }

    /// Returns the services that have routes, in ID order.
    pub fn routed_services(&self) -> impl Iterator<Item = &Arc<Service>> {
        let holders: BTreeSet<Key> = self.claims.routes.0.values().copied().collect();
        holders.into_iter().filter_map(|key| self.service_by_key(key))
    }

    /// Returns the name under which a service owns hosts: its stack's, or else its own.
    #[must_use]
    pub fn host_owner<'a>(&'a self, service: &'a Service) -> &'a str {
        let stack = service.stack.and_then(|id| self.stack(id));
        stack.map_or(&service.spec.name, |stack| &stack.spec.name)
    }

    /// Returns the owners of the hosts that overlap with `host`.
    #[must_use]
    pub fn host_owners(&self, host: &str) -> BTreeSet<String> {
        let holders = self.claims.routes.overlapping(host).into_iter();
        let services = holders.filter_map(|(_, key)| self.service_by_key(key));
        let reserves = |stack: &&Arc<Stack>| {
            stack.reserved.hosts.iter().any(|reserved| hosts_overlap(reserved, host))
        };
        let idle = self.stacks().filter(reserves).map(|stack| stack.spec.name.clone());
        services.map(|service| self.host_owner(service).to_owned()).chain(idle).collect()
    }

    /// Returns a service whose routes keep the service `by` from adding this route.
    #[must_use]
    pub fn route_conflict(&self, by: Key, host: &str, path: &str) -> Option<&Arc<Service>> {
        if let Some(holder) = self.claims.routes.get(host, path) {
            return if holder == by { None } else { self.service_by_key(holder) };
        }
        let service = self.service_by_key(by)?;
        self.host_conflict(service, host)
    }

    /// Returns a service of another owner that routes an overlapping host without sharing it.
    pub(super) fn host_conflict(&self, service: &Service, host: &str) -> Option<&Arc<Service>> {
        self.claims.routes.overlapping(host).into_iter().find_map(|(other_host, holder)| {
            let other = self.service_by_key(holder)?;
            let is_own =
                other.id == service.id || (other.stack.is_some() && other.stack == service.stack);
            let owners = [self.host_owner(service), self.host_owner(other)];
            (!is_own && !self.is_shared([host, &other_host], owners)).then_some(other)
        })
    }

    /// Returns whether an admin has shared one of two overlapping hosts between both owners.
    pub(super) fn is_shared(&self, hosts: [&str; 2], owners: [&str; 2]) -> bool {
        let state = self.cluster().and_then(|cluster| cluster.state.ingress.as_ref());
        state.iter().flat_map(|state| &state.shared_hosts).any(|shared| {
            hosts.contains(&shared.host.as_str())
                && owners.iter().all(|owner| shared.stacks.iter().any(|name| name == owner))
        })
    }

    fn service_by_key(&self, key: Key) -> Option<&Arc<Service>> {
        match key {
            Key::Service(id) => self.service(id),
            _ => None,
        }
    }
}
