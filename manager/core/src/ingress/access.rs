//! The access rules of routes: `forward_auth`, `basic_auth` and `allow`.
//!
//! Going back to an earlier revision keeps the current rules. Routes are compared by the requests
//! that they serve, so a rule also survives if the earlier route has a wildcard or a shorter path.
//! A backend that clients now reach only through restricted routes stays protected: its routes on
//! other hosts get the rules too, and its port is not published. A route stays open if its location is
//! public now, or if the earlier revision already had those rules beside it. If only some paths of a backend
//! are restricted, those paths get the rules on the other hosts. No port with a restricted route is
//! published again, even beside an open host, because clients of that port choose their `Host` header.

pub(crate) mod bypass;
mod comparison;
mod layout;
mod moved_backends;
#[cfg(test)]
mod tests;

use std::sync::Arc;

use shoal_proto::spec::route::{AuthUrl, parse_range};
use shoal_proto::v1::{HttpRoute, OpenedRoute, ServiceSpec};

use self::comparison::{Comparison, Edits};
pub(super) use self::layout::RouteIndex;
use self::layout::{Layout, Routed};
use crate::clock_random::Context;
use crate::rules::budget::Exhausted;
use crate::rules::revision::{self, RevisedService};
use crate::store::{Revision, Service, Store};

/// The access rules that a host and path, or a container port, would lose.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{description}")]
pub(crate) struct LostRules {
    /// The host and path, or the container port, that opens to more clients.
    pub(crate) address: String,
    description: String,
    /// The names of the rules. Empty if they are unknown.
    rules: Vec<&'static str>,
    /// The protected route whose application may listen at the address, if it has moved.
    guarded_by: String,
    /// The URL of the auth service, if `forward_auth` is lost.
    pub(crate) auth_url: Option<AuthUrl>,
}

impl LostRules {
    /// Returns what a user must have accepted for this loss.
    pub(crate) fn opened_route(&self) -> OpenedRoute {
        OpenedRoute {
            address: self.address.clone(),
            rules: self.rules.iter().map(ToString::to_string).collect(),
            guarded_by: self.guarded_by.clone(),
        }
    }

    /// Returns the rules of `current` that `restored` lacks, if any.
    fn between(address: String, current: &HttpRoute, restored: &HttpRoute) -> Option<Self> {
        let rules = missing_rules(current, restored);
        (!rules.is_empty()).then(|| Self {
            description: format!(
                "opens {address} to more clients, because its {} cannot be kept",
                rules.join(" and ")
            ),
            rules,
            guarded_by: String::new(),
            auth_url: current.auth_url().filter(|_| restored.forward_auth.is_none()),
            address,
        })
    }

    /// Returns the rules that are lost if a user replaces the route `current` with `next`. A rule may be
    /// edited, or exchanged for one of another kind.
    fn removed(address: String, current: &HttpRoute, next: &HttpRoute) -> Option<Self> {
        let (before, after) = (effective_rules(current), effective_rules(next));
        let is_exchanged = after.iter().any(|rule| !before.contains(rule));
        let removed = Vec::from_iter(before.into_iter().filter(|rule| !after.contains(rule)));
        (!removed.is_empty() && !is_exchanged).then(|| Self {
            description: format!("opens {address} without its {}", removed.join(" and ")),
            rules: removed,
            guarded_by: String::new(),
            auth_url: None,
            address,
        })
    }

    /// Stands for the rules that may be lost if the comparison exceeds its limit.
    fn unknown() -> Self {
        let description = "may open routes to more clients, because there are too many to compare";
        Self {
            address: "routes".to_owned(),
            description: description.to_owned(),
            rules: Vec::new(),
            guarded_by: String::new(),
            auth_url: None,
        }
    }
}

/// The current routes and ports of a stack, or of a service outside a stack.
pub(crate) struct CurrentRules<'a> {
    current: Layout<'a>,
    /// The services that the change leaves alone.
    unchanged: Vec<&'a ServiceSpec>,
    /// One restricted route of each protected backend.
    guards: Vec<Routed<'a>>,
    /// The restricted routes of the backends that are open at other paths.
    path_guards: Vec<Routed<'a>>,
    /// All restricted routes whose backends are not published.
    unpublished: Vec<Routed<'a>>,
    ingress_ports: [u16; 2],
}

impl<'a> CurrentRules<'a> {
    /// Collects the rules of `services`, or returns `None` if they have none. `is_replaced` selects
    /// the services that get other specs.
    pub(crate) fn new(
        store: &Store,
        mut services: Vec<&'a Service>,
        is_replaced: impl Fn(&Service) -> bool,
    ) -> Option<Self> {
        services.retain(|service| !service.removing);
        if !services.iter().any(|service| service.routes().iter().any(is_restricted)) {
            return None;
        }

        let current = Layout::new(services.iter().copied().map(|service| &*service.spec));
        let unchanged = services.into_iter().filter(|service| !is_replaced(service));
        let guards = current.guards();
        Some(Self {
            path_guards: current.path_guards(&guards),
            guards,
            unpublished: current.unpublished_routes().into_values().flatten().collect(),
            current,
            unchanged: unchanged.map(|service| &*service.spec).collect(),
            ingress_ports: super::settings(store).ports(),
        })
    }

    /// Collects the rules that matter if only `service` gets another spec.
    fn around(store: &'a Store, service: &'a Service) -> Option<Self> {
        Self::new(store, stack_members(store, service), |member| member.id == service.id)
    }

    /// Returns the rules that are lost if the replaced services get the `restored` specs.
    pub(crate) fn lost(&self, restored: &[&ServiceSpec]) -> Vec<LostRules> {
        let comparison = Comparison::new(self, restored);
        let mut lost =
            comparison.lost_by_routes().unwrap_or_else(|Exhausted| vec![LostRules::unknown()]);
        lost.extend(comparison.lost_by_ports());
        lost.extend(moved_backends::lost(self, &comparison.next));
        lost
    }

    /// Returns the rules that are lost if a user gives the replaced services the specs `next`. A port that
    /// is published beside a restricted route is a [`bypass`] instead.
    pub(crate) fn removed(&self, next: &[&ServiceSpec]) -> Vec<LostRules> {
        let comparison = Comparison::new(self, next);
        let mut lost =
            comparison.removed_from_routes().unwrap_or_else(|Exhausted| vec![LostRules::unknown()]);
        lost.extend(comparison.removed_from_ports());
        lost
    }

    /// Adds the current rules that the routes of `specs` lack, and leaves out the ports that would
    /// bypass them. Returns a note for each route and port. `forward_auth` is kept only if
    /// `has_auth_service` accepts the current route. What cannot be kept remains for [`Self::lost`].
    pub(crate) fn keep(
        &self,
        specs: &mut [&mut ServiceSpec],
        has_auth_service: impl Fn(&HttpRoute) -> bool,
    ) -> Vec<String> {
        let mut notes = self.edit(specs, |comparison| {
            comparison.keep_rules(comparison.new_locations().unwrap_or_default(), &has_auth_service)
        });
        notes.extend(self.edit(specs, |comparison| {
            let overlaps = comparison.shared_locations().unwrap_or_default();
            comparison.keep_rules(overlaps, &has_auth_service)
        }));
        notes.extend(self.edit(specs, |comparison| comparison.close_ports(&has_auth_service)));

        if !notes.is_empty() {
            notes.push(
                "to restore the earlier routes exactly, accept that they become public (--accept \
                 public-route)"
                    .to_owned(),
            );
        }
        notes
    }

    /// Applies the edits that `plan` derives from the present state of `specs`. Returns their notes.
    fn edit(
        &self,
        specs: &mut [&mut ServiceSpec],
        plan: impl FnOnce(&Comparison<'_>) -> Edits,
    ) -> Vec<String> {
        let restored: Vec<&ServiceSpec> = specs.iter().map(|spec| &**spec).collect();
        let edits = plan(&Comparison::new(self, &restored));
        edits.apply(specs)
    }
}

/// Rolls a service back to `target`, but keeps its access rules. The update's status message has
/// `reason` and the notes on the rules.
pub(crate) fn roll_back(
    store: &Store,
    service: &Service,
    target: &Revision,
    reason: &str,
    context: &Context<'_>,
) -> RevisedService {
    let mut target = target.clone();
    let mut message = vec![reason.to_owned()];
    message.extend(keep_in_service(store, service, Arc::make_mut(&mut target.spec)));
    revision::roll_back_to(store, service, &target, &message.join("; "), context)
}

/// Keeps the current rules in `spec`, an earlier spec of `service`, and gives it the service's
/// current name. Returns a note for each route and port.
pub(crate) fn keep_in_service(
    store: &Store,
    service: &Service,
    spec: &mut ServiceSpec,
) -> Vec<String> {
    revision::rename(spec, service);
    let Some(rules) = CurrentRules::around(store, service) else { return Vec::new() };
    rules.keep(&mut [spec], |route| store.auth_service(service, route).is_some())
}

/// Returns the rules that are lost if `service` gets `spec`, a result of [`keep_in_service`].
pub(crate) fn lost_in_service(
    store: &Store,
    service: &Service,
    spec: &ServiceSpec,
) -> Vec<LostRules> {
    CurrentRules::around(store, service).map(|rules| rules.lost(&[spec])).unwrap_or_default()
}

/// Returns the services of the stack of `service`, or else only that service.
pub(crate) fn stack_members<'a>(store: &'a Store, service: &'a Service) -> Vec<&'a Service> {
    match service.stack {
        Some(stack) => store.stack_services(stack).map(Arc::as_ref).collect(),
        None => vec![service],
    }
}

/// Formats a host and a path for messages.
pub(crate) fn address(host: &str, path: &str) -> String {
    format!("{host}{}", path.trim_end_matches('/'))
}

fn is_restricted(route: &HttpRoute) -> bool {
    route.forward_auth.is_some() || route.basic_auth.is_some() || !route.allow.is_empty()
}

/// Returns the names of the rules with which `route` refuses some clients.
fn effective_rules(route: &HttpRoute) -> Vec<&'static str> {
    let mut ranges = route.allow.iter().map(String::as_str).filter_map(parse_range);
    let admits_all = route.allow.is_empty() || ranges.any(|range| range.prefix_len() == 0);
    let rules = [
        ("forward_auth", route.forward_auth.is_some()),
        ("basic_auth", route.basic_auth.is_some()),
        ("allow list", !admits_all),
    ];
    rules.into_iter().filter_map(|(name, is_set)| is_set.then_some(name)).collect()
}

/// Returns the names of the rules of `current` that `restored` lacks. An earlier auth service or
/// password file is still a check, so it does not count.
fn missing_rules(current: &HttpRoute, restored: &HttpRoute) -> Vec<&'static str> {
    let rules = [
        ("forward_auth", current.forward_auth.is_some() && restored.forward_auth.is_none()),
        ("basic_auth", current.basic_auth.is_some() && restored.basic_auth.is_none()),
        ("allow list", admits_more(&restored.allow, &current.allow)),
    ];
    rules.into_iter().filter_map(|(name, is_missing)| is_missing.then_some(name)).collect()
}

fn add_missing_rules(route: &mut HttpRoute, current: &HttpRoute, has_auth_service: bool) {
    if route.forward_auth.is_none() && has_auth_service {
        route.forward_auth.clone_from(&current.forward_auth);
    }
    if route.basic_auth.is_none() {
        route.basic_auth.clone_from(&current.basic_auth);
    }
    if admits_more(&route.allow, &current.allow) {
        route.allow.clone_from(&current.allow);
    }
}

/// Returns whether the `allow` list admits an address that the list `limit` refuses.
fn admits_more(allow: &[String], limit: &[String]) -> bool {
    if allow.is_empty() || limit.is_empty() {
        return !limit.is_empty();
    }
    let limit: Vec<_> = limit.iter().map(String::as_str).filter_map(parse_range).collect();
    let mut ranges = allow.iter().map(String::as_str).filter_map(parse_range);
    ranges.any(|range| !limit.iter().any(|admitted| admitted.contains(&range)))
}

/// Returns a route that treats the requests for `host` and `path` as `route` does, if there is one.
fn narrowed(route: &HttpRoute, host: &str, path: &str) -> Option<HttpRoute> {
    let strips_prefix = route.strip_prefix && route.path != "/";
    let is_same_path = route.path == path;
    (is_same_path || !strips_prefix).then(|| HttpRoute {
        host: host.to_owned(),
        path: path.to_owned(),
        strip_prefix: route.strip_prefix && is_same_path,
        ..route.clone()
    })
}
