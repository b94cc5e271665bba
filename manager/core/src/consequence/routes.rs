//! Finds the routes whose access rules are lost, or can be bypassed through a published port.

#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};

use shoal_proto::ServiceId;

use super::{Kind, Origin, Review};
use crate::rules::ingress::access::{self, CurrentRules};
use crate::store::Service;

pub(super) fn detect(review: &mut Review<'_>) {
    if review.wants(Kind::PublicRoute) {
        lost_rules(review);
    }
    if review.wants(Kind::BypassedRoute) {
        bypassed_rules(review);
    }
}

fn lost_rules(review: &mut Review<'_>) {
    let Review { before, after, .. } = *review;
    let written: BTreeSet<ServiceId> = review.written_services().collect();
    let mut by_owner: BTreeMap<&str, Vec<&Service>> = BTreeMap::new();
    for service in written.iter().filter_map(|id| after.service(*id)) {
        by_owner.entry(after.host_owner(service)).or_default().push(service);
    }

    for services in by_owner.into_values() {
        let first = services[0];
        let old = before.service(first.id).map_or(first, |old| &**old);
        let members = access::stack_members(before, old);
        let is_written = |member: &Service| written.contains(&member.id);
        let Some(current) = CurrentRules::new(before, members, is_written) else { continue };

        let remaining = services.into_iter().filter(|service| !service.removing);
        let restored: Vec<_> = remaining.map(|service| &*service.spec).collect();
        for lost in current.lost(&restored) {
            review.add(Kind::PublicRoute, &lost.address, &lost.to_string());
        }
    }
}

fn bypassed_rules(review: &mut Review<'_>) {
    let mut services = review.created_services();
    for (old, new) in review.services() {
        let Some(new) = new else { continue };
        // Scaling or restarting a service does not repeat the warning.
        let is_rewired = old.spec.ports != new.spec.ports || old.spec.routes != new.spec.routes;
        if is_rewired || review.request.origin != Origin::Edit {
            services.push(new);
        }
    }

    for (route, name) in access::bypassed_routes(review.after, services) {
        let description = format!(
            "publishes port {} of service {name}, which bypasses the access rules of {}; remove the \
             published port, because the route does not need it",
            route.port,
            access::address(&route.host, &route.path)
        );
        review.add(Kind::BypassedRoute, name, &description);
    }
}
