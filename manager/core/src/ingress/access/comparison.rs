//! Compares the current routes and ports with those after going back, in bounded time.

use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet};

use prost::Message as _;
use shoal_proto::v1::{HttpRoute, PortSpec, ServiceSpec};

use super::layout::{Backend, Layout, RouteIndex, Routed};
use super::{
    CurrentRules, LostRules, add_missing_rules, address, is_restricted, missing_rules, narrowed,
};
use crate::rules::budget::{Budget, Exhausted};

/// Limit on one comparison, roughly in bytes of routes. It suffices for over 10,000 ordinary routes.
const MAX_WORK: usize = 4 << 20;
/// The work of looking up one host and path.
const LOOKUP_WORK: usize = 128;

/// Changes to the restored specs that keep access rules.
#[derive(Default)]
pub(super) struct Edits {
    /// The routes to add or replace, by service.
    routes: BTreeMap<String, Vec<HttpRoute>>,
    /// The ports to leave out, by service and position.
    closed_ports: BTreeMap<String, BTreeSet<usize>>,
    notes: Vec<String>,
}

impl Edits {
    fn set_route(&mut self, service: &str, route: HttpRoute) {
        self.routes.entry(service.to_owned()).or_default().push(route);
    }

    /// Changes `specs`, and returns the notes.
    pub(super) fn apply(mut self, specs: &mut [&mut ServiceSpec]) -> Vec<String> {
        for spec in specs {
            if let Some(routes) = self.routes.remove(&spec.name) {
                set_routes(spec, routes);
            }
            for position in self.closed_ports.remove(&spec.name).into_iter().flatten().rev() {
                spec.ports.remove(position);
            }
        }
        self.notes
    }
}

fn set_routes(spec: &mut ServiceSpec, routes: Vec<HttpRoute>) {
    let location = |route: &HttpRoute| address(&route.host, &route.path);
    let positions: BTreeMap<String, usize> = spec.routes.iter().map(location).zip(0..).collect();
    for route in routes {
        match positions.get(&location(&route)) {
            Some(position) => spec.routes[*position] = route,
            None => spec.routes.push(route),
        }
    }
}

/// A host and path, with the route whose rules it must have and the route that would serve it.
pub(super) struct Overlap<'a> {
    host: &'a str,
    path: &'a str,
    current: Routed<'a>,
    restored: Routed<'a>,
}

impl Overlap<'_> {
    fn work(&self) -> usize {
        let (current, restored) = (self.current.route, self.restored.route);
        let range_checks = current.allow.len().saturating_mul(restored.allow.len());
        range_checks.saturating_add(current.encoded_len() + restored.encoded_len())
    }

    fn lost(&self) -> Option<LostRules> {
        LostRules::between(address(self.host, self.path), self.current.route, self.restored.route)
    }
}

/// The current services of a stack, and the same stack with restored specs.
pub(super) struct Comparison<'a> {
    rules: &'a CurrentRules<'a>,
    restored: Layout<'a>,
    /// The restored and the unchanged services.
    pub(super) next: Layout<'a>,
    /// The current route of each protected backend, by that backend's place in `next`.
    guards: BTreeMap<Backend<'a>, Routed<'a>>,
    /// All restricted routes of those backends in `guards` that are open at other paths.
    path_guards: BTreeMap<Backend<'a>, Vec<Routed<'a>>>,
    /// A current restricted route of each backend in `next` that must not be published.
    port_guards: BTreeMap<Backend<'a>, Routed<'a>>,
}

/// Returns the restricted routes that no published port bypasses now, by their backends in `next`.
/// These include the port on which the restored version of the same service gets their requests.
fn port_guards<'a>(
    rules: &CurrentRules<'a>,
    next: &Layout<'a>,
) -> BTreeMap<Backend<'a>, Routed<'a>> {
    let now = &rules.current;
    let mut same_ports = BTreeMap::new();
    let mut other_ports: BTreeMap<Backend<'a>, Vec<Routed<'a>>> = BTreeMap::new();
    for guard in rules.unpublished.iter().copied() {
        if !next.specs.contains_key(guard.service) {
            continue;
        }
        same_ports.extend(next.backend(guard).map(|backend| (backend, guard)));

        let successor = next.routes.serving(&guard.route.host, &guard.route.path).copied();
        let successor = successor.filter(|successor| successor.service == guard.service);
        if let Some(backend) = successor.and_then(|successor| next.backend(successor))
            && !now.is_on_host(backend)
        {
            other_ports.entry(backend).or_default().push(guard);
        }
    }

    // A port that is published now stays published.
    now.take_published(&mut other_ports);
    for (backend, guards) in other_ports {
        same_ports.entry(backend).or_insert(guards[0]);
    }
    same_ports
}

impl<'a> Comparison<'a> {
    pub(super) fn new(rules: &'a CurrentRules<'a>, restored: &[&'a ServiceSpec]) -> Self {
        let next = Layout::new(rules.unchanged.iter().copied().chain(restored.iter().copied()));
        let remaining = rules.guards.iter().filter(|guard| next.specs.contains_key(guard.service));
        let mut guards: BTreeMap<Backend<'a>, Routed<'a>> =
            remaining.filter_map(|guard| Some((next.backend(*guard)?, *guard))).collect();

        let mut path_guards: BTreeMap<Backend<'a>, Vec<Routed<'a>>> = BTreeMap::new();
        for guard in rules.path_guards.iter().copied() {
            if next.specs.contains_key(guard.service)
                && let Some(backend) = next.backend(guard)
                && (path_guards.contains_key(&backend) || !guards.contains_key(&backend))
            {
                guards.entry(backend).or_insert(guard);
                path_guards.entry(backend).or_default().push(guard);
            }
        }

        let mut port_guards = port_guards(rules, &next);
        port_guards.extend(guards.clone());
        let restored = Layout::new(restored.iter().copied());
        Self { rules, restored, next, guards, path_guards, port_guards }
    }

    /// Returns the rules that the restored routes lack.
    pub(super) fn lost_by_routes(&self) -> Result<Vec<LostRules>, Exhausted> {
        let overlaps = self.new_locations()?.into_iter().chain(self.shared_locations()?);
        Ok(overlaps.filter_map(|overlap| overlap.lost()).collect())
    }

    /// Returns the rules that a user's new routes remove.
    pub(super) fn removed_from_routes(&self) -> Result<Vec<LostRules>, Exhausted> {
        let overlaps = self.new_locations()?.into_iter().chain(self.shared_locations()?);
        let removed = overlaps.filter_map(|Overlap { host, path, current, restored }| {
            LostRules::removed(address(host, path), current.route, restored.route)
        });
        Ok(removed.collect())
    }

    /// Returns the rules of the protected backends that clients would reach without a route.
    pub(super) fn lost_by_ports(&self) -> Vec<LostRules> {
        let lost = self.opened_backends().into_iter().filter_map(|(_, address, guard)| {
            LostRules::between(address, guard, &HttpRoute::default())
        });
        lost.collect()
    }

    /// Returns the rules of the protected backends that move to the host's network, or that are
    /// published and keep no restricted route.
    pub(super) fn removed_from_ports(&self) -> Vec<LostRules> {
        let restricted = self.next.restricted_routes();
        let mut opened = self.opened_backends();
        opened.retain(|(backend, ..)| {
            self.next.is_on_host(*backend) || !restricted.contains_key(backend)
        });

        let removed = opened.into_iter().filter_map(|(_, address, guard)| {
            LostRules::removed(address, guard, &HttpRoute::default())
        });
        removed.collect()
    }

    /// Returns the protected backends that clients would reach without a route, each with its
    /// description and its current route.
    fn opened_backends(&self) -> Vec<(Backend<'a>, String, &'a HttpRoute)> {
        let published = self.next.ports().filter_map(|(name, port)| self.opened_by(name, port));
        let on_host =
            self.port_guards.keys().copied().filter(|backend| self.next.is_on_host(*backend));
        let opened: BTreeSet<Backend<'a>> = published.chain(on_host).collect();

        let described = opened.into_iter().filter_map(|backend| {
            let Routed { service, route } = *self.port_guards.get(&backend)?;
            Some((backend, format!("port {} of service {service}", backend.1), route))
        });
        described.collect()
    }

    /// Returns a protected backend that `port` of `service` publishes.
    fn opened_by(&self, service: &'a str, port: &PortSpec) -> Option<Backend<'a>> {
        let exposed = self.next.exposed_by(service, port)?;
        self.port_guards.range(exposed).next().map(|(backend, _)| *backend)
    }

    /// Returns the restored routes to a protected backend at locations that do not lead to it now.
    /// Leaves out those that are public now, or that the restored specs chose beside the same rules.
    pub(super) fn new_locations(&self) -> Result<Vec<Overlap<'a>>, Exhausted> {
        let now = &self.rules.current;
        let mut budget = Budget::new(MAX_WORK);
        let mut overlaps = Vec::new();
        for restored in self.restored.all_routes() {
            let Some(backend) = self.next.backend(restored) else { continue };
            let Some(current) = self.guards.get(&backend).copied() else { continue };

            let (host, path) = (restored.route.host.as_str(), restored.route.path.as_str());
            let served = now.routes.serving(host, path).copied();
            let has_same_backend =
                served.and_then(|served| now.backend(served)) == now.backend(current);
            // A redirect makes nothing public: it may lead to the protected route.
            let is_public = served.is_some_and(|served| {
                served.route.target_port().is_some() && !is_restricted(served.route)
            });
            if has_same_backend || is_public {
                continue;
            }

            let found = match self.path_guards.get(&backend) {
                Some(guards) => self.guarded_paths(restored, guards, &mut budget)?,
                None => vec![Overlap { host, path, current, restored }],
            };
            for overlap in found {
                budget.spend(overlap.work())?;
                if !self.restores_guard(overlap.current, &mut budget)? {
                    overlaps.push(overlap);
                }
            }
        }
        Ok(overlaps)
    }

    /// Returns the paths that `restored` serves, and that one of `guards` serves on its own host.
    fn guarded_paths(
        &self,
        restored: Routed<'a>,
        guards: &[Routed<'a>],
        budget: &mut Budget,
    ) -> Result<Vec<Overlap<'a>>, Exhausted> {
        let host = restored.route.host.as_str();
        let mut overlaps = Vec::new();
        for current in guards.iter().copied() {
            let (guarded, served) = (current.route.path.as_str(), restored.route.path.as_str());
            let path = if guarded.len() > served.len() { guarded } else { served };
            budget.spend(LOOKUP_WORK + path.len())?;

            if self.rules.current.serves(current, path) && self.next.serves(restored, path) {
                overlaps.push(Overlap { host, path, current, restored });
            }
        }
        Ok(overlaps)
    }

    /// Returns whether a restored route has the host, path, backend and rules of `guard`.
    fn restores_guard(&self, guard: Routed<'a>, budget: &mut Budget) -> Result<bool, Exhausted> {
        let (host, path) = (guard.route.host.as_str(), guard.route.path.as_str());
        let Some(restored) = self.restored.routes.get(host, path).copied() else {
            return Ok(false);
        };
        budget.spend(Overlap { host, path, current: guard, restored }.work())?;

        let has_same_backend = self.next.backend(restored) == self.next.backend(guard);
        Ok(has_same_backend && missing_rules(guard.route, restored.route).is_empty())
    }

    /// Returns the requests that a current route serves and a restored route would forward.
    /// Wildcards and shorter paths come first.
    pub(super) fn shared_locations(&self) -> Result<Vec<Overlap<'a>>, Exhausted> {
        if self.has_same_routes() {
            return Ok(Vec::new());
        }

        let mut budget = Budget::new(MAX_WORK);
        let mut overlaps = Vec::new();
        for (host, path) in self.locations(&mut budget)? {
            let current = self.rules.current.routes.serving(host, path).copied();
            let next = self.next.routes.serving(host, path).copied();
            let Some((current, restored)) = current.zip(next) else { continue };

            let is_restored = self.restored.specs.contains_key(restored.service);
            if is_restored && restored.route.target_port().is_some() {
                let overlap = Overlap { host, path, current, restored };
                budget.spend(overlap.work())?;
                overlaps.push(overlap);
            }
        }
        Ok(overlaps)
    }

    fn has_same_routes(&self) -> bool {
        let current = self.rules.current.all_routes().map(|routed| routed.route);
        current.eq(self.next.all_routes().map(|routed| routed.route))
    }

    /// Returns the paths of each host that has both current and restored routes. The wildcard sorts
    /// before the characters of a label, and a path before its extensions.
    fn locations(&self, budget: &mut Budget) -> Result<BTreeSet<(&'a str, &'a str)>, Exhausted> {
        let (current, restored) = (&self.rules.current.routes, &self.restored.routes);
        let hosts: BTreeSet<&'a str> = current.hosts().chain(restored.hosts()).collect();

        let mut locations = BTreeSet::new();
        for host in hosts {
            if current.matching(host).next().is_none() || restored.matching(host).next().is_none() {
                continue;
            }
            for routed in current.matching(host).chain(restored.matching(host)).copied() {
                budget.spend(LOOKUP_WORK + routed.route.path.len())?;
                locations.insert((host, routed.route.path.as_str()));
            }
        }
        Ok(locations)
    }

    /// Gives each of `overlaps` the rules of its current route.
    ///
    /// A rule for a part of a route gets a route of its own, so that the rest stays open. That is
    /// impossible below a prefix that is stripped.
    pub(super) fn keep_rules(
        &self,
        overlaps: Vec<Overlap<'a>>,
        has_auth_service: &dyn Fn(&HttpRoute) -> bool,
    ) -> Edits {
        let mut planned = RouteIndex::new();
        for Routed { route, .. } in self.restored.all_routes() {
            planned.insert(&route.host, &route.path, Cow::Borrowed(route));
        }

        let mut edits = Edits::default();
        for Overlap { host, path, current, restored } in overlaps {
            let Some(open) = narrowed(restored.route, host, path) else { continue };
            let mut wanted = open.clone();
            add_missing_rules(&mut wanted, current.route, has_auth_service(current.route));

            let kept = missing_rules(&wanted, &open);
            if !kept.is_empty() {
                let (rules, address) = (kept.join(" and "), address(host, path));
                edits.notes.push(format!("keeping the current {rules} of {address}"));
            } else if current.service != restored.service {
                // An exception from a rule holds only for the service that has it now.
                continue;
            }

            let served = planned.serving(host, path).and_then(|route| narrowed(route, host, path));
            if served.as_ref() != Some(&wanted) {
                self.use_certificate_of_host(&mut wanted);
                planned.insert(host, path, Cow::Owned(wanted.clone()));
                edits.set_route(restored.service, wanted);
            }
        }
        edits
    }

    /// Leaves out the ports that publish a protected backend. If no route would lead to it, it keeps
    /// its current route, so that it stays reachable and protected. A port stays if that is
    /// impossible, or if it also leads to other container ports.
    pub(super) fn close_ports(&self, has_auth_service: &dyn Fn(&HttpRoute) -> bool) -> Edits {
        let mut reachable: BTreeSet<Backend<'a>> =
            self.next.all_routes().filter_map(|routed| self.next.backend(routed)).collect();
        let can_add_routes = !self.takes_ingress_port();

        let mut edits = Edits::default();
        for (service, spec) in self.restored.specs.iter().map(|(name, spec)| (*name, *spec)) {
            for (position, port) in spec.ports.iter().enumerate() {
                let Some(backend) = self.opened_by(service, port) else { continue };
                if port.target_ports().count() > 1 {
                    continue;
                }
                let guard = self.port_guards[&backend];
                let address = address(&guard.route.host, &guard.route.path);

                if !reachable.contains(&backend) {
                    let has_rules =
                        guard.route.forward_auth.is_none() || has_auth_service(guard.route);
                    // The guard's route alone would not serve the backend's open paths and hosts.
                    let is_only_way = self.guards.contains_key(&backend)
                        && !self.path_guards.contains_key(&backend);
                    let is_enough = has_rules && is_only_way;
                    if !(can_add_routes && is_enough && self.has_room_for(guard, backend)) {
                        continue;
                    }
                    let mut route = guard.route.clone();
                    self.use_certificate_of_host(&mut route);
                    edits.set_route(guard.service, route);
                    edits.notes.push(format!("keeping the current route {address}"));
                    reachable.insert(backend);
                }

                edits.closed_ports.entry(service.to_owned()).or_default().insert(position);
                edits.notes.push(format!(
                    "not publishing port {} of service {service}, which would bypass the access \
                     rules of {address}",
                    port.target_port
                ));
            }
        }
        edits
    }

    /// Returns whether a port that stays published is one of those that routes need.
    fn takes_ingress_port(&self) -> bool {
        self.restored.ports().any(|(service, port)| {
            let last = port.published_port.saturating_add(port.extra_ports);
            let is_taken =
                |number: &u16| (port.published_port..=last).contains(&u32::from(*number));
            self.rules.ingress_ports.iter().any(is_taken) && self.opened_by(service, port).is_none()
        })
    }

    /// Returns whether the current route `guard` can be added to its restored service.
    fn has_room_for(&self, guard: Routed<'_>, backend: Backend<'_>) -> bool {
        self.restored.specs.contains_key(guard.service)
            && self.next.has_network(backend)
            && !self.next.routes.contains(&guard.route.host, &guard.route.path)
    }

    /// Makes a new `route` agree with the other routes of its host, which has one certificate.
    fn use_certificate_of_host(&self, route: &mut HttpRoute) {
        let routes = &self.next.routes;
        let covering = routes.serving(&route.host, &route.path);
        let covering = covering.filter(|other| other.route.host == route.host);
        if let Some(other) = covering.or_else(|| routes.first_of(&route.host)) {
            route.tls = other.route.tls;
            route.certificate.clone_from(&other.route.certificate);
            route.key.clone_from(&other.route.key);
        }
    }
}
