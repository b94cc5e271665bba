//! Keeps the current access rules of routes in an earlier spec of a stack, with the secrets and the
//! auth services that they need.

use std::collections::BTreeSet;
use std::sync::Arc;

use shoal_proto::spec::route::AuthUrl;
use shoal_proto::v1::{HttpRoute, ServiceSpec, StackPayload, StackService, StackSpec};

use super::snapshot;
use crate::ingress::access::CurrentRules;
use crate::ingress::forward_auth::declared_routes;
use crate::secrets_configs::references_mut;
use crate::store::{Store, container_name};
use crate::volume::mounts;

/// Adds the access rules that the stack's routes have now to `spec`, which is an earlier snapshot.
/// Returns notes on what it keeps.
///
/// If any rule cannot be kept, `spec` stays unchanged. Consent drops all rules, so the review of
/// consequences must list them all.
pub(crate) fn keep_access_rules(store: &Store, spec: &mut StackSpec) -> Vec<String> {
    let Some(stack) = store.stack_by_name(&spec.name) else { return Vec::new() };
    let Some(member) = store.stack_services(stack.id).next() else { return Vec::new() };
    let services = store.stack_services(stack.id).map(Arc::as_ref).collect();
    let Some(rules) = CurrentRules::new(store, services, |_| true) else { return Vec::new() };
    let lost = rules.lost(&Vec::from_iter(specs(spec)));
    if lost.is_empty() {
        return Vec::new();
    }

    let original = spec.clone();
    let current = snapshot::take(store, &spec.name);
    let mut notes = Vec::new();
    let auth_urls = lost.iter().filter_map(|lost| lost.auth_url.as_ref());
    let auth_services: BTreeSet<&str> =
        auth_urls.filter_map(|url| own_service(url, &current.name)).collect();
    for name in auth_services {
        notes.extend(keep_auth_service(spec, &current, name));
    }

    let declared: BTreeSet<String> =
        spec.services.iter().map(|service| service.name.clone()).collect();
    let has_auth_service = |route: &HttpRoute| {
        let Some(url) = route.auth_url() else { return false };
        match own_service(&url, &current.name) {
            Some(name) => declared.contains(name),
            None => store.auth_service(member, route).is_some(),
        }
    };
    let mut restored: Vec<_> =
        spec.services.iter_mut().flat_map(|service| &mut service.spec).collect();
    notes.extend(rules.keep(&mut restored, has_auth_service));

    let keeps_all = rules.lost(&Vec::from_iter(specs(spec))).is_empty();
    if !keeps_all {
        *spec = original;
        return Vec::new();
    }

    declare_payloads(spec, &current);
    notes
}

/// Returns the short name of the service that `url` names, if it belongs to `stack`.
fn own_service<'a>(url: &'a AuthUrl, stack: &str) -> Option<&'a str> {
    let (name, owner) = url.service();
    owner.is_none_or(|owner| owner == stack).then_some(name)
}

/// Adds the auth service `name` and its dependencies to `spec`, unless they conflict with its
/// services. Returns a note for each added service.
fn keep_auth_service(spec: &mut StackSpec, current: &StackSpec, name: &str) -> Vec<String> {
    let Some(auth) = current.services.iter().find(|service| service.name == name) else {
        return Vec::new();
    };
    let missing = missing_services(spec, current, auth);
    let mut added = missing.iter().flat_map(|service| &service.spec);
    if added.any(|service| specs(spec).any(|other| conflicts(service, other))) {
        return Vec::new();
    }

    let mut notes = Vec::new();
    for service in missing {
        let Some(kept) = &service.spec else { continue };
        declare_networks_and_volumes(spec, current, kept);
        let without_routes = ServiceSpec { routes: Vec::new(), ..kept.clone() };
        spec.services.push(StackService { spec: Some(without_routes), ..service.clone() });
        notes.push(format!("keeping service {}, which forward_auth needs", kept.name));
    }
    keep_sign_in_routes(spec, auth);
    notes
}

/// Returns those of `first` and its direct and indirect dependencies that `spec` lacks.
fn missing_services<'a>(
    spec: &StackSpec,
    current: &'a StackSpec,
    first: &'a StackService,
) -> Vec<&'a StackService> {
    let mut missing: Vec<&StackService> = Vec::new();
    let mut pending = vec![first];
    while let Some(service) = pending.pop() {
        let mut known = spec.services.iter().chain(missing.iter().copied());
        if known.any(|other| other.name == service.name) {
            continue;
        }
        missing.push(service);

        for dependency in service.spec.iter().flat_map(|spec| &spec.depends_on) {
            pending.extend(current.services.iter().find(|other| {
                other.spec.as_ref().is_some_and(|spec| spec.name == dependency.service)
            }));
        }
    }
    missing
}

fn specs(stack: &StackSpec) -> impl Iterator<Item = &ServiceSpec> {
    stack.services.iter().flat_map(|service| &service.spec)
}

/// Returns whether two services claim the same published port or container name.
fn conflicts(service: &ServiceSpec, other: &ServiceSpec) -> bool {
    let name = container_name(service);
    let shares_name = name.is_some() && name == container_name(other);
    let mut fixed_ports = service.ports.iter().filter(|port| port.published_port != 0);
    shares_name || fixed_ports.any(|port| other.ports.iter().any(|taken| port.shares_number(taken)))
}

/// Gives the auth service its current routes, which serve the sign-in page, unless they are taken.
fn keep_sign_in_routes(spec: &mut StackSpec, auth: &StackService) {
    let taken: BTreeSet<_> =
        declared_routes(spec).map(|route| (&route.host, &route.path)).collect();
    let is_free = |route: &&HttpRoute| !taken.contains(&(&route.host, &route.path));
    let routes = auth.spec.iter().flat_map(|auth| &auth.routes);
    let routes: Vec<HttpRoute> = routes.filter(is_free).cloned().collect();

    let restored = spec.services.iter_mut().find(|service| service.name == auth.name);
    if let Some(restored) = restored.and_then(|service| service.spec.as_mut()) {
        restored.routes.extend(routes);
    }
}

/// Copies the declarations of the networks and volumes that `service` uses from `current`.
fn declare_networks_and_volumes(spec: &mut StackSpec, current: &StackSpec, service: &ServiceSpec) {
    let Some(task) = &service.task else { return };
    for network in &current.networks {
        let is_used = task.networks.iter().any(|attached| attached.network_id == network.key);
        if is_used && !spec.networks.iter().any(|other| other.key == network.key) {
            spec.networks.push(network.clone());
        }
    }
    for volume in &current.volumes {
        let is_used = mounts::of_task(task).any(|mount| mount.source == volume.name);
        if is_used && !spec.volumes.iter().any(|other| other.name == volume.name) {
            spec.volumes.push(volume.clone());
        }
    }
}

/// Declares the secrets and configs that `spec` references through the parts taken from `current`.
fn declare_payloads(spec: &mut StackSpec, current: &StackSpec) {
    let StackSpec { services, payloads, .. } = spec;
    for used in services.iter_mut().flat_map(|service| &mut service.spec).flat_map(references_mut) {
        let is_used = |payload: &&StackPayload| payload.key == used.payload_id;
        if payloads.iter().any(|payload| is_used(&payload)) {
            continue;
        }
        let Some(kept) = current.payloads.iter().find(is_used) else { continue };

        // A deploy has one version of each secret and config.
        match payloads.iter().find(|payload| kind_and_name(payload) == kind_and_name(kept)) {
            Some(declared) => used.payload_id.clone_from(&declared.key),
            None => payloads.push(StackPayload { keep_data: !kept.external, ..kept.clone() }),
        }
    }
}

fn kind_and_name(payload: &StackPayload) -> Option<(i32, &str)> {
    payload.spec.as_ref().map(|spec| (spec.kind, spec.name.as_str()))
}
