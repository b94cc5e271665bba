//! Finds the protected applications that may listen on another port after going back.
//!
//! If both the host and the port of a route differ, nothing shows whether they lead to the same
//! application. No rule is kept on a guess, so the user must decide.

use std::collections::{BTreeMap, BTreeSet};

use shoal_proto::v1::TaskSpec;

use super::layout::{Backend, Layout, Routed};
use super::{CurrentRules, LostRules, address, is_restricted};

/// Returns a loss for each restricted backend that `next` no longer routes, if its service gets
/// other tasks, and these are open on a port that is not in use now.
pub(super) fn lost<'a>(rules: &CurrentRules<'a>, next: &Layout<'a>) -> Vec<LostRules> {
    let routed: BTreeSet<Backend<'a>> =
        next.all_routes().filter_map(|routed| next.backend(routed)).collect();
    let mut new_ports = new_open_ports(&rules.current, next);

    let mut lost = Vec::new();
    for guard in rules.unpublished.iter().copied() {
        let Routed { service, route } = guard;
        let Some(backend) = next.backend(guard) else { continue };
        let is_routed =
            routed.contains(&backend) || next.routes.serving(&route.host, &route.path).is_some();
        if is_routed || task_spec(next, service) == task_spec(&rules.current, service) {
            continue;
        }

        if let Some(port) = new_ports.remove(backend.0) {
            let opened = format!("port {port} of service {service}");
            let guarded_by = address(&route.host, &route.path);
            let description = format!(
                "opens {opened} without the access rules of {guarded_by}, whose application may \
                 listen there in that revision"
            );
            lost.push(LostRules {
                address: opened,
                description,
                rules: Vec::new(),
                guarded_by,
                auth_url: None,
            });
        }
    }
    lost
}

fn task_spec<'a>(layout: &Layout<'a>, service: &str) -> Option<&'a TaskSpec> {
    let spec = layout.specs.get(service).copied()?;
    spec.task.as_ref()
}

/// Returns one container port of each network namespace that `next` publishes or routes without
/// rules, and that corresponds to no current port or route.
fn new_open_ports<'a>(now: &Layout<'a>, next: &Layout<'a>) -> BTreeMap<&'a str, u32> {
    let mut known: BTreeSet<Backend<'a>> = published(now).into_iter().collect();
    known.extend(now.all_routes().filter_map(|routed| now.backend(routed)));

    let mut open = published(next);
    for routed in next.all_routes() {
        let Some(backend) = next.backend(routed) else { continue };
        if now.routes.serving(&routed.route.host, &routed.route.path).is_some() {
            known.insert(backend);
        } else if !is_restricted(routed.route) {
            open.push(backend);
        }
    }
    open.into_iter().filter(|backend| !known.contains(backend)).collect()
}

/// Returns the first backend of each port that other machines reach.
fn published<'a>(layout: &Layout<'a>) -> Vec<Backend<'a>> {
    let exposed = layout.ports().filter_map(|(service, port)| layout.exposed_by(service, port));
    exposed.map(|backends| *backends.start()).collect()
}
