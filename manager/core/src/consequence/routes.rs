//! Finds the routes whose access rules are lost, or can be bypassed through a published port.

#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};

use shoal_proto::ServiceId;

use super::{Kind, Review, applied};
use crate::ingress::access::bypass::{self, Bypass, BypassConsent};
use crate::ingress::access::{self, CurrentRules, LostRules};
use crate::rules::origin::Origin;
use crate::store::{Changes, Conflict, Key, Service, Store};

pub(super) fn detect(review: &mut Review<'_>) {
    if review.wants(Kind::PublicRoute) {
        lost_rules(review);
    }
    if review.wants(Kind::BypassedRoute) {
        bypassed_rules(review);
    }
}

fn lost_rules(review: &mut Review<'_>) {
    let written = review.written_services().collect();
    for lost in find_lost(review.before, review.after, &written, review.request.origin) {
        review.add(Kind::PublicRoute, &lost.address, &lost.to_string());
    }
}

/// Returns the access rules that are lost if a restore commits `changes`.
///
/// # Errors
/// Fails if `changes` cannot be applied to `store`.
pub(crate) fn rules_lost_by_restore(
    store: &Store,
    changes: &Changes,
) -> Result<Vec<LostRules>, Conflict> {
    let written = changes.as_slice().iter().filter_map(|change| match change.changed()? {
        Key::Service(id) => Some(id),
        _ => None,
    });
    Ok(find_lost(store, &applied(store, changes)?, &written.collect(), Origin::Restore))
}

fn find_lost(
    before: &Store,
    after: &Store,
    written: &BTreeSet<ServiceId>,
    origin: Origin,
) -> Vec<LostRules> {
    let mut by_owner: BTreeMap<&str, Vec<&Service>> = BTreeMap::new();
    for service in written.iter().filter_map(|id| after.service(*id)) {
        by_owner.entry(after.host_owner(service)).or_default().push(service);
    }

    let mut lost = Vec::new();
    for services in by_owner.into_values() {
        let first = services[0];
        let old = before.service(first.id).map_or(first, |old| &**old);
        let members = access::stack_members(before, old);
        let is_written = |member: &Service| written.contains(&member.id);
        let Some(current) = CurrentRules::new(before, members, is_written) else { continue };

        let remaining = services.into_iter().filter(|service| !service.removing);
        let restored: Vec<_> = remaining.map(|service| &*service.spec).collect();
        lost.extend(match origin {
            Origin::Deploy | Origin::GitSync | Origin::Edit => current.removed(&restored),
            _ => current.lost(&restored),
        });
    }
    lost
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

    let Review { before, after, .. } = *review;
    let mut by_owner: BTreeMap<_, Vec<&Service>> = BTreeMap::new();
    for service in services {
        by_owner.entry(service.stack.ok_or(service.id)).or_default().push(service);
    }

    for written in by_owner.into_values() {
        let bypasses = bypass::among(&access::stack_members(after, written[0]));
        if bypasses.is_empty() {
            continue;
        }

        let mut members = access::stack_members(before, written[0]);
        if written[0].stack.is_none() {
            members = Vec::from_iter(before.service(written[0].id).map(|old| &**old));
        }
        let earlier = bypass::among(&members);
        for bypass in bypasses {
            let is_written = written.iter().any(|service| service.spec.name == bypass.service);
            let old = earlier.iter().find(|old| old.is_same_port(&bypass));
            if is_written || old.is_none() {
                report_bypass(review, &bypass, old);
            }
        }
    }
}

/// Reports `bypass`, which was `old` before the change. It needs consent only once.
fn report_bypass(review: &mut Review<'_>, bypass: &Bypass, old: Option<&Bypass>) {
    let Bypass { service, backend_port, route, consent, .. } = bypass;
    let description = format!(
        "publishes port {backend_port} of service {service}, which bypasses the access rules of \
         {route}; remove the published port, because the route does not need it"
    );

    let was_accepted = old.is_some_and(|old| old.consent != BypassConsent::Missing);
    if *consent == BypassConsent::Address || was_accepted {
        review.suspected.insert(description);
    } else {
        review.add(Kind::BypassedRoute, service, &description);
    }
}
