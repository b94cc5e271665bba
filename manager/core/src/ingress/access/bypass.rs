//! Published ports that lead past the access rules of a route.
//!
//! A port with a host address is the user's explicit choice. A deploy binds any other such port to
//! loopback. If it stays open with the user's consent, [`ACCEPTED_PORTS_LABEL`] records that.

use std::collections::BTreeSet;

use shoal_proto::v1::{PortSpec, ServiceSpec};

use super::address;
use super::layout::Layout;
use crate::store::{Service, Store};

/// The service label that lists the ports which may bypass a route, as in `8080:80,8443:443`.
const ACCEPTED_PORTS_LABEL: &str = "shoal.ports.bypass-routes";
const LOOPBACK: &str = "127.0.0.1";

/// A published port through which other machines reach the backend of a restricted route.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Bypass {
    /// The name of the service that publishes the port.
    pub(crate) service: String,
    /// The port, as in `8080:80`.
    pub(crate) mapping: String,
    /// The host and path of the route.
    pub(crate) route: String,
    /// The container port of the route.
    pub(crate) backend_port: u32,
    pub(crate) consent: BypassConsent,
    /// The position among the service's ports.
    position: usize,
}

/// How the user has agreed to a [`Bypass`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum BypassConsent {
    /// The port names a host address.
    Address,
    /// The service's label lists the port.
    Recorded,
    /// The port is older than the rule that requires consent.
    Missing,
}

impl Bypass {
    /// Returns whether both are the same port of the same service.
    pub(crate) fn is_same_port(&self, other: &Self) -> bool {
        self.service == other.service && self.mapping == other.mapping
    }
}

fn mapping(port: &PortSpec) -> String {
    match port.published_port {
        0 => port.target_port.to_string(),
        published => format!("{published}:{}", port.target_port),
    }
}

/// Returns the bypasses among `specs`, which are the services of one stack.
fn find<'a>(specs: impl IntoIterator<Item = &'a ServiceSpec>) -> Vec<Bypass> {
    let layout = Layout::new(specs);
    let restricted = layout.restricted_routes();

    let mut found = Vec::new();
    for spec in layout.specs.values().copied() {
        let accepted = spec.labels.get(ACCEPTED_PORTS_LABEL).map_or("", String::as_str);
        let accepted: BTreeSet<&str> = accepted.split(',').collect();
        for (position, port) in spec.ports.iter().enumerate() {
            let Some(exposed) = layout.exposed_by(&spec.name, port) else { continue };
            let Some((backend, routes)) = restricted.range(exposed).next() else { continue };

            let mapping = mapping(port);
            let consent = if !port.host_ip.is_empty() {
                BypassConsent::Address
            } else if accepted.contains(mapping.as_str()) {
                BypassConsent::Recorded
            } else {
                BypassConsent::Missing
            };
            found.push(Bypass {
                service: spec.name.clone(),
                mapping,
                route: address(&routes[0].route.host, &routes[0].route.path),
                backend_port: backend.1,
                consent,
                position,
            });
        }
    }
    found
}

/// Returns the bypasses among `services`, which belong to one stack.
pub(crate) fn among(services: &[&Service]) -> Vec<Bypass> {
    if services.iter().all(|service| service.spec.ports.is_empty()) {
        return Vec::new();
    }
    find(services.iter().filter(|service| !service.removing).map(|service| &*service.spec))
}

/// Binds the ports of `specs` that would start to bypass a route to loopback, unless the user
/// `is_accepting` bypasses. Records consent for the ports that stay open, which the review of
/// consequences then asks for. Returns a warning for each port that it binds.
///
/// `specs` are deployed to the stack with the services `deployed`.
pub(crate) fn confine(
    deployed: &[&Service],
    specs: &mut [&mut ServiceSpec],
    is_accepting: bool,
) -> Vec<String> {
    let before = among(deployed);
    let mut warnings = Vec::new();
    for bypass in find(specs.iter().map(|spec| &**spec)) {
        let spec = specs.iter_mut().find(|spec| spec.name == bypass.service);
        let Some(spec) = spec.filter(|_| bypass.consent == BypassConsent::Missing) else {
            continue;
        };

        let was_open = before
            .iter()
            .any(|old| old.is_same_port(&bypass) && old.consent != BypassConsent::Address);
        // A range also has ports that no route protects, which must stay reachable.
        let is_range = spec.ports[bypass.position].target_ports().count() > 1;
        if is_accepting || was_open || is_range {
            record(spec, &bypass);
            continue;
        }

        LOOPBACK.clone_into(&mut spec.ports[bypass.position].host_ip);
        let Bypass { service, mapping, route, .. } = bypass;
        warnings.push(format!(
            "port {mapping} of service {service} is published only on {LOOPBACK}, because it \
             would bypass the access rules of {route}; to open it, give it a host address such as \
             0.0.0.0, or accept that when you deploy (--accept bypassed-route)"
        ));
    }
    warnings
}

/// Records consent for the bypasses of `spec`, which replaces the spec of `old` or is a new service.
/// The review of consequences then asks for it.
pub(crate) fn record_edit(store: &Store, old: Option<&Service>, spec: &mut ServiceSpec) {
    let is_rewired =
        old.is_none_or(|old| old.spec.ports != spec.ports || old.spec.routes != spec.routes);
    if !is_rewired || spec.ports.is_empty() {
        return;
    }

    let members = old.map(|old| super::stack_members(store, old)).unwrap_or_default();
    let others = members.iter().filter(|member| !member.removing && member.spec.name != spec.name);
    for bypass in find(others.map(|member| &*member.spec).chain([&*spec])) {
        if bypass.service == spec.name && bypass.consent == BypassConsent::Missing {
            record(spec, &bypass);
        }
    }
}

fn record(spec: &mut ServiceSpec, bypass: &Bypass) {
    let accepted = spec.labels.entry(ACCEPTED_PORTS_LABEL.to_owned()).or_default();
    if !accepted.is_empty() {
        accepted.push(',');
    }
    accepted.push_str(&bypass.mapping);
}
