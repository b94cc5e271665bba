//! The alert for a published port that bypasses a route's access rules without consent.

use std::collections::BTreeMap;

use shoal_proto::v1::AlertCondition::RouteBypassed;

use super::Scan;
use crate::ingress::access::bypass::{self, Bypass, BypassConsent};
use crate::ingress::access::stack_members;
use crate::store::cluster_protocol;

/// The first protocol version whose managers know the condition.
const SINCE_PROTOCOL: u32 = 12;

impl Scan<'_> {
    /// Reports the bypasses that an upgrade, a rollback or a restore has brought along.
    pub(super) fn bypassed_routes(&mut self) {
        let store = self.store;
        if cluster_protocol(store) < SINCE_PROTOCOL {
            return;
        }

        let routed = store.routed_services();
        let by_owner =
            BTreeMap::from_iter(routed.map(|service| (service.stack.ok_or(service.id), service)));
        for member in by_owner.into_values() {
            for found in bypass::among(&stack_members(store, member)) {
                let Bypass { service, mapping, route, consent, .. } = found;
                let Some(service) = store.service_by_name(&service) else { continue };
                if consent != BypassConsent::Missing || service.is_stopped() {
                    continue;
                }

                let text =
                    format!("publishes port {mapping}, which bypasses the access rules of {route}");
                let step = "Remove the port, or give it the host address 127.0.0.1. To keep it \
                     open, accept that when you deploy (--accept bypassed-route).";
                self.report(RouteBypassed, self.service_subject(service), &text, step);
            }
        }
    }
}
