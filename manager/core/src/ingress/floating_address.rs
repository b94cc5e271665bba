//! Floating addresses: IP addresses of the cluster that one healthy edge node holds at a time
//! (docs/internals/ingress.md#floating-addresses).
//!
//! Every edge node reports whether it can hold each address. [`reconcile`] chooses among them.

mod assign;
mod status;
mod update;

use shoal_proto::v1::{
    AddressAssignment, AddressReport, AddressState, AddressWebhook, ClusterState, FloatingAddress,
    IngressSettings, IngressState,
};

pub use assign::{Contact, WebhookCall, is_moving, reconcile, webhook_calls};
pub use status::{status, status_notes, statuses};
pub use update::{AddressError, owner, parse, update};

use crate::ingress;
use crate::store::text::{MAX_TEXT_LEN, truncate};
use crate::store::{Node, Store};

/// Returns the cluster's floating addresses.
#[must_use]
pub fn all(store: &Store) -> &[FloatingAddress] {
    ingress::state(store).map_or(&[], |state| state.addresses.as_slice())
}

/// Returns whether `address`, in canonical form, is a floating address.
#[must_use]
pub fn contains(store: &Store, address: &str) -> bool {
    all(store).iter().any(|floating| floating.address == address)
}

/// Returns the webhook that moves the addresses.
#[must_use]
pub fn webhook(store: &Store) -> Option<&AddressWebhook> {
    ingress::state(store)?.address_webhook.as_ref()
}

/// Returns the ingress settings for the nodes, with the assignments.
pub(crate) fn node_settings(state: &IngressState) -> Option<IngressSettings> {
    let assignments = state.addresses.iter().map(|floating| AddressAssignment {
        address: floating.address.clone(),
        node_id: floating.node_id.clone(),
        generation: floating.generation,
        key: floating.key.clone(),
        // Nodes do not probe a routed address. The webhook verifies each move instead, and former
        // holders keep the address until then.
        unverified: match state.address_webhook {
            Some(_) => floating.confirmed_generation != floating.generation,
            None => floating.unverified,
        },
        routed: state.address_webhook.is_some(),
    });
    Some(IngressSettings {
        address_assignments: assignments.collect(),
        dashboard: state.dashboard.clone(),
        ..state.settings.clone()?
    })
}

/// Keeps a restored cluster from taking the addresses of its original. Without a generation, a
/// surviving node keeps what it holds.
pub(crate) fn suspend(state: &mut ClusterState) {
    for floating in state.ingress.iter_mut().flat_map(|ingress| &mut ingress.addresses) {
        let address = std::mem::take(&mut floating.address);
        *floating = FloatingAddress { address, suspended: true, ..FloatingAddress::default() };
    }
}

/// Limits a node's reports to one for each of the cluster's addresses.
pub(crate) fn sanitize(store: &Store, reports: &[AddressReport]) -> Vec<AddressReport> {
    let known = all(store)
        .iter()
        .filter_map(|floating| reports.iter().find(|report| report.address == floating.address));
    known
        .map(|report| AddressReport {
            error: truncate(&report.error, MAX_TEXT_LEN),
            ..report.clone()
        })
        .collect()
}

fn holder<'a>(store: &'a Store, address: &FloatingAddress) -> Option<&'a Node> {
    store.node(address.node_id.parse().ok()?).map(|node| &**node)
}

fn report<'a>(node: &'a Node, address: &FloatingAddress) -> Option<&'a AddressReport> {
    node.status.floating_addresses.iter().find(|report| report.address == address.address)
}

/// Returns the state that the holder has reported for the current assignment.
fn holder_state(store: &Store, address: &FloatingAddress) -> Option<AddressState> {
    let report = report(holder(store, address)?, address)?;
    (report.generation == address.generation).then(|| report.state())
}

#[cfg(test)]
mod tests;
