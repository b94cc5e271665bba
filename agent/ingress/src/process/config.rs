//! Translates the agent's updates, which are per service, into the proxy's changes, which are per
//! host.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use shoal_proto::api::time::std_duration;
use shoal_proto::spec::route::parse_range;
use shoal_proto::v1::{
    HttpRoute, IngressSettings, ProxyClusterAddresses, ProxyEndpoints, ProxyRoutes, ProxyUpdate,
    RouteTls,
};

use crate::backend_tls::{TlsClient, set_system_roots};
use crate::control::difference;
use crate::proxy::{
    Backend, CertificatePem, Change, ClusterAddresses, DashboardHost, FormerBackend, ForwardAuth,
    IdentityHeaders, Maintenance, RateLimit, Redirect, Route, Settings,
};

/// The configuration that the proxy has applied.
#[derive(Default)]
pub(super) struct Config {
    applied: ProxyUpdate,
    hosts: BTreeMap<String, Vec<Route>>,
    challenges: BTreeMap<String, String>,
}

impl Config {
    /// Records an update and returns its changes. A route is added after its endpoints and its
    /// certificate, and moves between services in one change.
    pub(super) fn update(&mut self, update: ProxyUpdate) -> Vec<Change> {
        set_system_roots(&update.system_roots);
        let update = if update.full { difference(&self.applied, &update) } else { update };
        let mut changes = Vec::from_iter(update.cluster_addresses.as_ref().map(cluster_addresses));
        changes.extend(update.cluster_addresses.as_ref().map(managers));
        changes.extend(update.cluster_addresses.map(|all| Change::NodeId(all.node_id)));
        changes.extend(update.settings.as_ref().map(settings));

        for (service, endpoints) in update.endpoints {
            let tasks = backends(&endpoints);
            set(&mut self.applied.endpoints, &service, endpoints);
            changes.push(Change::Endpoints { service, tasks });
        }

        for (host, new) in update.certificates {
            let old = set(&mut self.applied.certificates, &host, new.clone());
            if old.challenges != new.challenges {
                self.challenges.retain(|token, _| !old.challenges.contains_key(token));
                self.challenges.extend(new.challenges);
                changes.push(Change::Challenges(self.challenges.clone()));
            }
            let pem = new.pem.map(|pem| CertificatePem { chain: pem.chain, key: pem.key });
            changes.push(Change::Certificate { host, pem });
        }

        self.update_routes(update.routes, &mut changes);
        changes
    }

    fn update_routes(
        &mut self,
        services: BTreeMap<String, ProxyRoutes>,
        changes: &mut Vec<Change>,
    ) {
        let mut changed_hosts = BTreeSet::new();
        let mut removals = Vec::new();
        for (service, new) in services {
            let old = set(&mut self.applied.routes, &service, new.clone());
            let keeps_name = !old.routes.is_empty() && !new.routes.is_empty();
            if keeps_name && old.service_id != new.service_id {
                changes.push(Change::ResetTraffic(service.clone()));
            }
            for HttpRoute { host, .. } in old.routes {
                self.hosts
                    .entry(host.clone())
                    .or_default()
                    .retain(|route| route.service != service);
                changed_hosts.insert(host);
            }

            let mut pages = BTreeMap::new();
            let identity_headers = IdentityHeaders::of(&new.routes);
            let mut former = former_backends(&new);
            // A route without a host only keeps the endpoints of an auth service.
            for spec in new.routes.iter().filter(|spec| !spec.host.is_empty()) {
                let maintenance = spec.maintenance(&new.maintenance).and_then(|entry| {
                    let render = || entry.page.as_ref().map(Maintenance::new).map(Arc::new);
                    pages.entry(&entry.host).or_insert_with(render).clone()
                });
                let identity_headers = identity_headers.clone();
                let location = (spec.host.as_str(), spec.path.as_str());
                let route = Route {
                    maintenance,
                    identity_headers,
                    health_path: Some(new.health_path.clone()).filter(|path| !path.is_empty()),
                    former_backends: former.remove(&location).unwrap_or_default(),
                    ..route(&service, spec, &new)
                };
                self.hosts.entry(spec.host.clone()).or_default().push(route);
                changed_hosts.insert(spec.host.clone());
            }
            removals.extend(new.routes.is_empty().then_some(Change::RemoveService(service)));
        }

        for host in changed_hosts {
            let routes = self.hosts.get(&host).cloned().unwrap_or_default();
            if routes.is_empty() {
                self.hosts.remove(&host);
            }
            changes.push(Change::Routes { host, routes });
        }
        changes.extend(removals);
    }
}

/// Stores a value, or removes the entry if the value is empty. Returns the previous value.
fn set<T: Default + PartialEq>(map: &mut BTreeMap<String, T>, key: &str, value: T) -> T {
    let old =
        if value == T::default() { map.remove(key) } else { map.insert(key.to_owned(), value) };
    old.unwrap_or_default()
}

fn backends(endpoints: &ProxyEndpoints) -> Vec<Backend> {
    let all = endpoints.addresses.iter().zip(&endpoints.spec_versions).zip(&endpoints.tasks);
    let backends = all.filter_map(|((address, version), task)| {
        Some(Backend { address: address.parse().ok()?, spec_version: *version, task: task.clone() })
    });
    backends.collect()
}

fn cluster_addresses(addresses: &ProxyClusterAddresses) -> Change {
    Change::ClusterAddresses(ClusterAddresses::new(
        addresses.nodes.iter().flat_map(|text| text.parse()),
        addresses.gateways.iter().flat_map(|text| text.parse()).collect(),
    ))
}

fn managers(addresses: &ProxyClusterAddresses) -> Change {
    Change::Managers(addresses.managers.iter().flat_map(|text| text.parse()).collect())
}

fn settings(settings: &IngressSettings) -> Change {
    let [http_port, https_port] = settings.ports();
    Change::Settings(Settings {
        http_port,
        https_port,
        proxy_protocol: settings.proxy_protocol(),
        trusted_proxies: settings
            .trusted_proxies
            .iter()
            .filter_map(|range| parse_range(range))
            .collect(),
        access_log: settings.access_log,
        dashboard: settings
            .dashboard
            .clone()
            .map(|domain| DashboardHost { host: domain.host, key: domain.passthrough_key }),
    })
}

/// Returns [`Route::former_backends`] by the host and the path of each route.
fn former_backends(all: &ProxyRoutes) -> BTreeMap<(&str, &str), BTreeMap<u64, FormerBackend>> {
    let mut backends: BTreeMap<_, BTreeMap<_, _>> = BTreeMap::new();
    for former in &all.former_routes {
        for spec in &former.routes {
            let Some(port) = spec.target_port() else { continue };
            let by_version = backends.entry((spec.host.as_str(), spec.path.as_str())).or_default();
            let backend = FormerBackend { port, tls: tls_client(spec, all) };
            by_version.insert(former.spec_version, backend);
        }
    }
    backends
}

fn tls_client(spec: &HttpRoute, all: &ProxyRoutes) -> Option<Arc<TlsClient>> {
    let tls = spec.backend_tls.as_ref()?;
    Some(Arc::new(TlsClient::new(tls, &spec.host, &all.password_files)))
}

/// Converts a route that the managers have validated.
fn route(service: &str, spec: &HttpRoute, all: &ProxyRoutes) -> Route {
    let status = u16::try_from(spec.redirect_status).unwrap_or_default();
    Route {
        path: spec.path.clone(),
        service: service.to_owned(),
        service_id: all.service_id.clone(),
        port: spec.target_port().unwrap_or_default(),
        tls: spec.tls() != RouteTls::None,
        http2: spec.http2,
        backend_tls: tls_client(spec, all),
        former_backends: BTreeMap::new(),
        strip_prefix: spec.strip_prefix,
        redirect: (!spec.redirect.is_empty())
            .then(|| Redirect { url: spec.redirect.clone(), status }),
        response_headers: spec.headers.clone().into_iter().collect(),
        // A missing file admits no user.
        basic_auth: spec
            .basic_auth
            .as_ref()
            .map(|secret| all.password_files.get(&secret.payload_id).cloned().unwrap_or_default()),
        forward_auth: spec.forward_auth.as_ref().map(|auth| {
            Box::new(ForwardAuth::new(auth, |service, target| route(service, target, all)))
        }),
        identity_headers: None,
        allow: spec.allow.iter().filter_map(|range| parse_range(range)).collect(),
        maintenance: None,
        rate_limit: RateLimit::of(spec),
        compress: spec.compress,
        max_body: spec.max_body,
        response_timeout: spec.response_timeout.as_ref().map(std_duration),
        idle_timeout: spec.idle_timeout.as_ref().map(std_duration),
        hold_timeout: spec.hold_timeout.as_ref().map(std_duration),
        sticky_cookie: Some(spec.sticky_cookie.clone()).filter(|name| !name.is_empty()),
        health_path: None,
        access_log: spec.access_log,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn full(services: &[(&str, &str)]) -> ProxyUpdate {
        let routes = services.iter().map(|&(service, host)| {
            let route = HttpRoute { host: host.to_owned(), ..HttpRoute::default() };
            (service.to_owned(), ProxyRoutes { routes: vec![route], ..ProxyRoutes::default() })
        });
        ProxyUpdate { full: true, routes: routes.collect(), ..ProxyUpdate::default() }
    }

    #[test]
    fn full_update_touches_only_the_hosts_that_differ() {
        let mut config = Config::default();
        config.update(full(&[("blue", "shop.lan"), ("blog", "blog.lan")]));
        let changes = config.update(full(&[("green", "shop.lan"), ("blog", "blog.lan")]));
        let [Change::Routes { routes, .. }, Change::RemoveService(removed)] = &changes[..] else {
            panic!("{changes:?}");
        };
        assert_eq!((routes.len(), &*routes[0].service, &**removed), (1, "green", "blue"));
        config.update(full(&[]));
        assert!(config.hosts.is_empty() && config.applied == ProxyUpdate::default());
    }

    #[test]
    fn answers_are_forgotten_only_when_another_service_takes_the_name() {
        let mut config = Config::default();
        for (id, host, is_reset) in
            [("1", "a.lan", false), ("1", "b.lan", false), ("2", "b.lan", true)]
        {
            let mut update = full(&[("web", host)]);
            update.routes.get_mut("web").unwrap().service_id = id.to_owned();
            let reset = Change::ResetTraffic("web".to_owned());
            assert_eq!(config.update(update).contains(&reset), is_reset, "{id} {host}");
        }
    }
}
