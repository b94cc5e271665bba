//! Indexes the ways in which clients reach a set of services: routes and published ports.

use std::collections::BTreeMap;
use std::iter::successors;
use std::ops::RangeInclusive;

use shoal_proto::spec::namespace::NamespaceMode;
use shoal_proto::v1::{HttpRoute, PortProtocol, PortSpec, ServiceSpec};

use super::is_restricted;
use crate::ingress::backends::MAX_CHAIN_LEN;

/// A listening socket: the service that owns the network namespace, and the container port.
pub(super) type Backend<'a> = (&'a str, u32);

/// A route and the name of its service.
#[derive(Clone, Copy)]
pub(super) struct Routed<'a> {
    pub(super) service: &'a str,
    pub(super) route: &'a HttpRoute,
}

/// Values by the host and the path of a route.
pub(crate) struct RouteIndex<'a, T>(BTreeMap<&'a str, BTreeMap<&'a str, T>>);

impl<'a, T> RouteIndex<'a, T> {
    pub(crate) fn new() -> Self {
        Self(BTreeMap::new())
    }

    pub(crate) fn insert(&mut self, host: &'a str, path: &'a str, value: T) {
        self.0.entry(host).or_default().insert(path.trim_end_matches('/'), value);
    }

    pub(super) fn contains(&self, host: &str, path: &str) -> bool {
        self.get(host, path).is_some()
    }

    /// Returns the value of exactly this host and path.
    pub(super) fn get(&self, host: &str, path: &str) -> Option<&T> {
        self.0.get(host)?.get(path.trim_end_matches('/'))
    }

    pub(super) fn hosts(&self) -> impl Iterator<Item = &'a str> {
        self.0.keys().copied()
    }

    /// Returns the value with the shortest path of exactly this host.
    pub(super) fn first_of(&self, host: &str) -> Option<&T> {
        self.0.get(host)?.values().next()
    }

    /// Returns the values of `host` and of its wildcard.
    pub(super) fn matching(&self, host: &str) -> impl Iterator<Item = &T> {
        self.tables(host).into_iter().flatten().flat_map(BTreeMap::values)
    }

    /// Returns the value of the route that gets the requests for a host and path.
    pub(crate) fn serving(&self, host: &str, path: &str) -> Option<&T> {
        self.tables(host).into_iter().flatten().find_map(|paths| {
            let mut prefixes = successors(Some(path), |path| Some(path.rsplit_once('/')?.0));
            prefixes.find_map(|prefix| paths.get(prefix))
        })
    }

    /// Returns the paths of `host` and of its wildcard, in the order of precedence.
    fn tables(&self, host: &str) -> [Option<&BTreeMap<&'a str, T>>; 2] {
        let wildcard = host.split_once('.').map(|(_, domain)| format!("*.{domain}"));
        let wildcard = wildcard.filter(|wildcard| wildcard != host);
        [self.0.get(host), wildcard.and_then(|wildcard| self.0.get(wildcard.as_str()))]
    }
}

/// The services of a stack at one time.
pub(super) struct Layout<'a> {
    pub(super) specs: BTreeMap<&'a str, &'a ServiceSpec>,
    pub(super) routes: RouteIndex<'a, Routed<'a>>,
}

impl<'a> Layout<'a> {
    pub(super) fn new(specs: impl IntoIterator<Item = &'a ServiceSpec>) -> Self {
        let mut layout = Self { specs: BTreeMap::new(), routes: RouteIndex::new() };
        for spec in specs {
            let service = spec.name.as_str();
            layout.specs.insert(service, spec);
            for route in &spec.routes {
                layout.routes.insert(&route.host, &route.path, Routed { service, route });
            }
        }
        layout
    }

    pub(super) fn all_routes(&self) -> impl Iterator<Item = Routed<'a>> {
        self.routes.0.values().flat_map(BTreeMap::values).copied()
    }

    /// Returns whether `routed` gets the requests for `path` on its host.
    pub(super) fn serves(&self, routed: Routed<'_>, path: &str) -> bool {
        let serving = self.routes.serving(&routed.route.host, path);
        serving.is_some_and(|serving| serving.route.path == routed.route.path)
    }

    /// Returns the name of the service whose network namespace `service` uses.
    pub(super) fn namespace(&self, service: &'a str) -> &'a str {
        let next = |name: &&'a str| self.network_mode(name)?.service();
        successors(Some(service), next).take(MAX_CHAIN_LEN).last().unwrap_or(service)
    }

    fn network_mode(&self, service: &str) -> Option<NamespaceMode<'a>> {
        let spec: &'a ServiceSpec = self.specs.get(service).copied()?;
        Some(NamespaceMode::parse(&spec.task.as_ref()?.container().network_mode))
    }

    /// Returns whether `backend` listens on its node, where it needs no published port.
    pub(super) fn is_on_host(&self, backend: Backend<'_>) -> bool {
        self.network_mode(backend.0) == Some(NamespaceMode::Host)
    }

    /// Returns whether `backend` is attached to a network, which a route needs.
    pub(super) fn has_network(&self, backend: Backend<'_>) -> bool {
        let task = self.specs.get(backend.0).and_then(|spec| spec.task.as_ref());
        task.is_some_and(|task| !task.networks.is_empty())
    }

    /// Returns where a route forwards to, unless it is a redirect.
    pub(super) fn backend(&self, routed: Routed<'a>) -> Option<Backend<'a>> {
        Some((self.namespace(routed.service), routed.route.target_port()?.into()))
    }

    /// Returns the backends that other machines reach through `port` of `service`.
    pub(super) fn exposed_by(
        &self,
        service: &'a str,
        port: &PortSpec,
    ) -> Option<RangeInclusive<Backend<'a>>> {
        let is_local = port.address().is_some_and(|address| address.is_loopback());
        let (namespace, targets) = (self.namespace(service), port.target_ports());
        let backends = (namespace, *targets.start())..=(namespace, *targets.end());
        (port.protocol() == PortProtocol::Tcp && !is_local).then_some(backends)
    }

    /// Returns each published port with the name of its service.
    pub(super) fn ports(&self) -> impl Iterator<Item = (&'a str, &'a PortSpec)> {
        self.specs.values().copied().flat_map(|spec: &'a ServiceSpec| {
            spec.ports.iter().map(move |port| (spec.name.as_str(), port))
        })
    }

    /// Returns the restricted routes by their backends.
    pub(super) fn restricted_routes(&self) -> BTreeMap<Backend<'a>, Vec<Routed<'a>>> {
        let mut restricted: BTreeMap<Backend<'a>, Vec<Routed<'a>>> = BTreeMap::new();
        for routed in self.all_routes().filter(|routed| is_restricted(routed.route)) {
            if let Some(backend) = self.backend(routed) {
                restricted.entry(backend).or_default().push(routed);
            }
        }
        restricted
    }

    /// Removes the routes whose backends are published from `routes`, and returns each with the name
    /// of a service that publishes it.
    pub(super) fn take_published(
        &self,
        routes: &mut BTreeMap<Backend<'a>, Vec<Routed<'a>>>,
    ) -> Vec<(Routed<'a>, &'a str)> {
        let mut published = Vec::new();
        for (publisher, port) in self.ports() {
            let Some(exposed) = self.exposed_by(publisher, port) else { continue };
            let backends: Vec<_> = routes.range(exposed).map(|(backend, _)| *backend).collect();
            let taken = backends.iter().filter_map(|backend| routes.remove(backend)).flatten();
            published.extend(taken.map(|routed| (routed, publisher)));
        }
        published
    }

    /// Returns the restricted routes by their backends, unless clients can also connect directly.
    pub(super) fn unpublished_routes(&self) -> BTreeMap<Backend<'a>, Vec<Routed<'a>>> {
        let mut routes = self.restricted_routes();
        self.take_published(&mut routes);
        routes.retain(|backend, _| !self.is_on_host(*backend));
        routes
    }

    /// Returns the widest route of each protected backend, which is one that clients reach only
    /// through restricted routes. An open path below such a route, as for a webhook, does not count.
    pub(super) fn guards(&self) -> Vec<Routed<'a>> {
        let mut protected = self.unpublished_routes();

        let mut restricted = RouteIndex::new();
        for routed in protected.values().flatten().copied() {
            restricted.insert(&routed.route.host, &routed.route.path, routed);
        }
        for open in self.all_routes().filter(|routed| !is_restricted(routed.route)) {
            let Some(backend) = self.backend(open) else { continue };
            let above = restricted.serving(&open.route.host, &open.route.path);
            if above.and_then(|above| self.backend(*above)) != Some(backend) {
                protected.remove(&backend);
            }
        }

        let widest = protected
            .into_values()
            .filter_map(|routes| routes.into_iter().min_by_key(|routed| routed.route.path.len()));
        widest.collect()
    }

    /// Returns the restricted routes of each backend that is only partly open, such as a public site
    /// with a rule for `/admin`. `guards` are the result of [`Self::guards`].
    pub(super) fn path_guards(&self, guards: &[Routed<'a>]) -> Vec<Routed<'a>> {
        let mut partly_open = self.unpublished_routes();
        for backend in guards.iter().filter_map(|guard| self.backend(*guard)) {
            partly_open.remove(&backend);
        }

        let mut restricted = RouteIndex::new();
        for routed in partly_open.values().flatten().copied() {
            restricted.insert(&routed.route.host, &routed.route.path, routed);
        }
        // A host without any rule already leads to every path of its backend.
        for whole in self.all_routes().filter(|routed| routed.route.path.len() <= 1) {
            let has_rules = restricted.matching(&whole.route.host).next().is_some();
            if !has_rules && let Some(backend) = self.backend(whole) {
                partly_open.remove(&backend);
            }
        }
        partly_open.into_values().flatten().collect()
    }
}
