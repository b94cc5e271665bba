//! Describes the floating addresses for operators.

use std::collections::BTreeSet;

use shoal_proto::v1::{AddressState, FloatingAddress, FloatingAddressStatus};

use super::assign::{Fitness, awaits_reports, candidates, fitness};
use super::{all, holder, holder_state, report, webhook};
use crate::rules::edge;
use crate::rules::raft_membership::quorum_depends_on;
use crate::store::{Node, Store};

/// Maximum number of standby nodes that a status names.
const MAX_NAMES: usize = 10;

/// Describes all addresses.
#[must_use]
pub fn statuses(store: &Store) -> Vec<FloatingAddressStatus> {
    all(store).iter().map(|address| status(store, address)).collect()
}

/// Describes one address.
#[must_use]
pub fn status(store: &Store, address: &FloatingAddress) -> FloatingAddressStatus {
    let node = holder(store, address);

    // Only a leader moves an address.
    let can_fail_over = node.is_none_or(|node| !quorum_depends_on(store, node));
    let mut standby_nodes = if can_fail_over { successors(store, address) } else { Vec::new() };
    standby_nodes.sort();
    standby_nodes.truncate(MAX_NAMES);

    let usable = node.filter(|node| {
        edge::includes(store, node) && fitness(store, node, address) != Fitness::Unusable
    });
    let is_routed = webhook(store).is_none() || address.confirmed_generation == address.generation;
    FloatingAddressStatus {
        address: address.address.clone(),
        node: node.map(|node| node.spec.name.clone()).unwrap_or_default(),
        active: usable.is_some()
            && is_routed
            && holder_state(store, address) == Some(AddressState::Held),
        error: error(store, address, usable).unwrap_or_default(),
        since: address.since,
        moves: address.moves,
        standby_nodes,
    }
}

/// Explains why addresses have no standby although other nodes could hold them.
#[must_use]
pub fn status_notes(store: &Store) -> Vec<String> {
    let movable = all(store).iter().filter(|address| !successors(store, address).is_empty());
    let holders = movable.filter_map(|address| holder(store, address));
    let essential = holders.filter(|node| quorum_depends_on(store, node));
    let names: BTreeSet<&str> = essential.map(|node| node.spec.name.as_str()).collect();

    let note = |name| {
        format!(
            "a floating address cannot move if {name} fails, because the managers would lose \
             their quorum; a failover needs three working managers"
        )
    };
    names.into_iter().map(note).collect()
}

/// Returns the names of the healthy nodes that could hold the address instead of its holder.
fn successors(store: &Store, address: &FloatingAddress) -> Vec<String> {
    let holder = holder(store, address).map(|node| node.id);
    candidates(store, address)
        .filter(|node| Some(node.id) != holder && fitness(store, node, address) == Fitness::Healthy)
        .map(|node| node.spec.name.clone())
        .collect()
}

fn error(store: &Store, address: &FloatingAddress, holder: Option<&Node>) -> Option<String> {
    if address.suspended {
        return Some(format!(
            "it comes from a backup; once the original cluster is gone, run \"ctl ingress update \
             --address-add {}\"",
            address.address
        ));
    }
    if let Some(node) = holder {
        if holder_state(store, address) == Some(AddressState::Conflict) {
            let error = &report(node, address)?.error;
            return Some(format!("{error}; free the address there, or choose another"));
        }
        let error = &address.webhook_error;
        return (!error.is_empty())
            .then(|| format!("the webhook has failed and is retried: {error}"));
    }
    let is_usable = |node: &Node| fitness(store, node, address) != Fitness::Unusable;
    if awaits_reports(store, address) || candidates(store, address).any(is_usable) {
        return None;
    }
    let Some(node) = candidates(store, address).min_by_key(|node| node.spec.name.clone()) else {
        return Some(
            "no edge node is ready and up to date; check the nodes (\"ctl node ls\")".to_owned(),
        );
    };
    let hint = match webhook(store) {
        Some(_) => "",
        None => {
            "; it must be a free address on the subnet of an edge node, or be routed by a webhook \
             (--address-webhook)"
        }
    };
    Some(format!(
        "no node can hold it ({}: {}){hint}",
        node.spec.name,
        report(node, address)?.error
    ))
}
