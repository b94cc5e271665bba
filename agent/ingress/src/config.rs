//! The desired configuration of the ingress, as a snapshot that is cheap to compare with the one
//! from which it was derived.

use std::collections::BTreeSet;
use std::sync::Arc;

use imbl::OrdMap;
use imbl::ordmap::DiffItem;
use shoal_proto::v1::{
    IngressSettings, ProxyCertificate, ProxyClusterAddresses, ProxyEndpoints, ProxyRoutes,
    ProxyUpdate,
};

use crate::control::difference;
use crate::proxy::Backend;

/// The complete configuration of a node's ingress.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct IngressConfig {
    /// The cluster's ingress settings.
    pub settings: IngressSettings,
    /// Addresses of the nodes and of this node's gateways.
    pub cluster_addresses: ProxyClusterAddresses,
    /// Certificates by ID. The last certificate for a host is used.
    pub certificates: OrdMap<String, Arc<ProxyCertificate>>,
    /// Services by ID.
    pub(crate) services: OrdMap<String, Arc<RoutedService>>,
    /// Number of routes that enable the access log.
    logged_routes: usize,
}

/// A service that has routes.
#[derive(Debug, Clone, PartialEq)]
pub struct RoutedService {
    /// The service's full name, which is unique.
    pub name: String,
    /// The routes and their password files.
    pub routes: ProxyRoutes,
    /// The ready tasks.
    pub tasks: Vec<Backend>,
}

impl IngressConfig {
    /// Adds, replaces or removes the service with this ID.
    pub fn set_service(&mut self, id: &str, service: Option<RoutedService>) {
        let logged = |routed: &RoutedService| {
            routed.routes.routes.iter().filter(|route| route.access_log).count()
        };
        self.logged_routes += service.as_ref().map_or(0, logged);
        let old = match service {
            Some(service) => self.services.insert(id.to_owned(), Arc::new(service)),
            None => self.services.remove(id),
        };
        self.logged_routes -= old.as_deref().map_or(0, logged);
    }

    /// Returns whether any service has a route, or the dashboard has a domain.
    #[must_use]
    pub fn has_routes(&self) -> bool {
        !self.services.is_empty() || self.settings.dashboard.is_some()
    }

    pub(crate) fn has_access_log(&self) -> bool {
        self.logged_routes > 0 || (self.settings.access_log && self.has_routes())
    }

    /// Returns the update for a proxy whose configuration is unknown.
    pub(crate) fn full_update(&self) -> ProxyUpdate {
        let services = self.services.values().map(Arc::as_ref).collect();
        let hosts =
            self.certificates.values().map(|certificate| certificate.host.as_str()).collect();
        ProxyUpdate { full: true, ..self.excerpt(services, &hosts) }
    }

    /// Returns the update for a proxy that has the configuration `old`.
    pub(crate) fn update_since(&self, old: &Self) -> ProxyUpdate {
        let [before, after] = changed_values(&old.services, &self.services);
        let certificates = changed_values(&old.certificates, &self.certificates).concat();
        let hosts = certificates.iter().map(|certificate| certificate.host.as_str()).collect();
        difference(&old.excerpt(before, &hosts), &self.excerpt(after, &hosts))
    }

    /// Encodes the settings, the given services and the certificates of `hosts`.
    fn excerpt(&self, services: Vec<&RoutedService>, hosts: &BTreeSet<&str>) -> ProxyUpdate {
        let mut update = ProxyUpdate {
            settings: Some(self.settings.clone()),
            cluster_addresses: Some(self.cluster_addresses.clone()),
            ..ProxyUpdate::default()
        };
        for RoutedService { name, routes, tasks } in services {
            update.routes.insert(name.clone(), routes.clone());
            if !tasks.is_empty() {
                let endpoints = ProxyEndpoints {
                    addresses: tasks.iter().map(|backend| backend.address.to_string()).collect(),
                    spec_versions: tasks.iter().map(|backend| backend.spec_version).collect(),
                    tasks: tasks.iter().map(|backend| backend.task.clone()).collect(),
                };
                update.endpoints.insert(name.clone(), endpoints);
            }
        }

        let current = update.routes.values().flat_map(|service| &service.routes);
        let former = update.routes.values().flat_map(|service| &service.former_routes);
        let routes = current.chain(former.flat_map(|version| &version.routes));
        let mut settings = routes.flat_map(|route| {
            let of_auth = route.forward_auth.as_ref().and_then(|auth| auth.backend_tls.as_ref());
            route.backend_tls.iter().chain(of_auth)
        });
        if settings.any(|tls| tls.uses_system_roots()) {
            update.system_roots = crate::backend_tls::load_system_roots().to_vec();
        }

        if !hosts.is_empty() {
            for certificate in self
                .certificates
                .values()
                .filter(|certificate| hosts.contains(certificate.host.as_str()))
            {
                update
                    .certificates
                    .insert(certificate.host.clone(), ProxyCertificate::clone(certificate));
            }
        }
        update
    }
}

/// Returns the old and the new values of the entries that differ.
pub(crate) fn changed_values<'a, T: PartialEq>(
    old: &'a OrdMap<String, Arc<T>>,
    new: &'a OrdMap<String, Arc<T>>,
) -> [Vec<&'a T>; 2] {
    let mut before = Vec::new();
    let mut after = Vec::new();
    for item in old.diff(new) {
        if let DiffItem::Remove(_, value) | DiffItem::Update { old: (_, value), .. } = item {
            before.push(&**value);
        }
        if let DiffItem::Add(_, value) | DiffItem::Update { new: (_, value), .. } = item {
            after.push(&**value);
        }
    }
    [before, after]
}

#[cfg(test)]
mod tests {
    use std::net::Ipv4Addr;

    use shoal_proto::v1::{HttpRoute, ServingTask};

    use super::*;
    use crate::monitor::Targets;

    /// Returns configurations in which a name, a route and a host move between IDs.
    fn configs() -> Vec<IngressConfig> {
        let mut all = vec![IngressConfig::default()];
        for (id, name, tasks) in [("1", "a", 0), ("1", "a", 2), ("1", "b", 1), ("2", "a", 1)] {
            let route = HttpRoute { port: 80, ..HttpRoute::default() };
            let routes = ProxyRoutes { routes: vec![route], ..ProxyRoutes::default() };
            let backend = |number| Backend {
                address: Ipv4Addr::from_bits(number).into(),
                spec_version: 1,
                task: ServingTask::default(),
            };
            let ready = (0..tasks).map(backend).collect();
            let mut config = IngressConfig::default();
            config.set_service(
                id,
                Some(RoutedService { name: name.to_owned(), routes, tasks: ready }),
            );
            for id in (0..tasks).map(|number| number.to_string()) {
                let certificate = ProxyCertificate {
                    id: id.clone(),
                    host: name.to_owned(),
                    ..Default::default()
                };
                config.certificates.insert(id, Arc::new(certificate));
            }
            all.push(config);
        }
        all
    }

    #[test]
    fn incremental_updates_equal_the_full_recomputation() {
        for old in &configs() {
            for new in &configs() {
                assert_eq!(
                    new.update_since(old),
                    difference(&old.full_update(), &new.full_update())
                );
                let (mut targets, mut fresh) = (Targets::default(), Targets::default());
                targets.update(old);
                targets.update(new);
                fresh.update(new);
                assert_eq!(targets, fresh);
            }
        }
    }
}
