//! Chooses the holder of each address. A move breaks connections, so an address moves only to a
//! node that is strictly healthier than its holder.

use std::time::{Duration, UNIX_EPOCH};

use shoal_proto::NodeId;
use shoal_proto::api::time::{abs_diff, system_time, timestamp};
use shoal_proto::v1::{AddressState, AddressWebhook, FloatingAddress, NodeAvailability, NodeState};

use super::{all, holder, holder_state, report, webhook};
use crate::clock_random::Context;
use crate::ingress;
use crate::rules::{edge, host_firewall};
use crate::store::{Changes, Node, Store};

/// Silence after which a holder loses its addresses, however long its tasks may stay.
const HOLDER_TIMEOUT: Duration = Duration::from_secs(3);
/// Timeout for a manager that has not connected to a new leader. It is probably the old leader,
/// and has been silent during the election too.
const MANAGER_TIMEOUT: Duration = Duration::from_secs(2);
/// Silence after which a node gets no address, because it has missed a heartbeat.
const CANDIDATE_TIMEOUT: Duration = Duration::from_millis(1500);
/// How long a new address waits for the reports of all nodes.
const REPORT_TIMEOUT: Duration = Duration::from_secs(2);

/// The state of the leader's contact with a node.
#[derive(Debug, Clone, Copy)]
pub struct Contact {
    /// Time since the last heartbeat or, without one, since the election.
    pub silence: Duration,
    /// Whether the node has opened a session with this leader.
    pub has_session: bool,
}

/// How well a node would serve an address, from best to worst.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Fitness {
    Healthy,
    Drained,
    ProxyFailed,
    ShuttingDown,
    Unusable,
}

/// Rates an edge node. A holder has no report for a moment after its agent has started.
pub(super) fn fitness(store: &Store, node: &Node, address: &FloatingAddress) -> Fitness {
    let report = report(node, address);
    let is_blocked = |port: &u16| host_firewall::blocking(node, &format!("{port}/tcp")).is_some();
    let has_blocked_port =
        store.has_routes() && ingress::settings(store).ports().iter().any(is_blocked);
    let has_proxy_failed = report.is_some_and(|report| report.proxy_unresponsive)
        || node.status.warnings.as_ref().is_some_and(|all| !all.ingress.is_empty())
        || has_blocked_port;

    if node.status.state() == NodeState::Down
        || report.is_some_and(|report| report.state() == AddressState::Unavailable)
    {
        Fitness::Unusable
    } else if node.is_shutting_down() {
        Fitness::ShuttingDown
    } else if has_proxy_failed {
        Fitness::ProxyFailed
    } else if node.spec.availability() == NodeAvailability::Drain {
        Fitness::Drained
    } else {
        Fitness::Healthy
    }
}

/// Returns the connected edge nodes that have reported on the address.
pub(super) fn candidates<'a>(
    store: &'a Store,
    address: &'a FloatingAddress,
) -> impl Iterator<Item = &'a Node> {
    let nodes = edge::nodes(store).map(|node| &**node);
    nodes.filter(move |node| node.is_connected() && report(node, address).is_some())
}

/// Returns whether a node has yet to report on the address.
pub(super) fn awaits_reports(store: &Store, address: &FloatingAddress) -> bool {
    edge::nodes(store).any(|node| node.is_connected() && report(node, address).is_none())
}

/// Assigns the addresses whose holder is missing or impaired.
pub fn reconcile(
    store: &Store,
    contact: &dyn Fn(NodeId) -> Option<Contact>,
    context: &Context<'_>,
    changes: &mut Changes,
) {
    let mut addresses = all(store).to_vec();
    for (index, old) in all(store).iter().enumerate().filter(|(_, floating)| !floating.suspended) {
        let is_new = old
            .since
            .as_ref()
            .is_some_and(|at| abs_diff(context.now, system_time(at)) < REPORT_TIMEOUT);
        if old.generation == 0 && is_new && awaits_reports(store, old) {
            continue;
        }

        let successor = successor(store, old, &addresses, contact);
        let new = &mut addresses[index];
        if holder_state(store, old) == Some(AddressState::Held) {
            new.unverified = false;
        }
        if let Some(node) = successor {
            new.node_id = node.to_string();
            let is_move = old.generation != 0 && old.node_id != new.node_id;
            new.moves += u64::from(is_move);
            // The time keeps generations increasing across a removal or a restore.
            let millis = context.now.duration_since(UNIX_EPOCH).unwrap_or_default().as_millis();
            new.generation = (old.generation + 1).max(millis as u64);
            new.since = Some(timestamp(context.now));
        }
    }

    if addresses != all(store) {
        ingress::edit_state(store, context, changes, |state| state.addresses = addresses);
    }
}

/// Returns the node that should take over `address`, if one is fitter than its holder. `others`
/// holds all addresses, including the moves of this pass.
fn successor(
    store: &Store,
    address: &FloatingAddress,
    others: &[FloatingAddress],
    contact: &dyn Fn(NodeId) -> Option<Contact>,
) -> Option<NodeId> {
    let is_alive = |node: &Node| {
        node.is_restarting()
            || contact(node.id).is_some_and(|contact| {
                let is_missing = node.raft_id.is_some() && !contact.has_session;
                contact.silence < if is_missing { MANAGER_TIMEOUT } else { HOLDER_TIMEOUT }
            })
    };

    let is_displaced = holder_state(store, address) == Some(AddressState::Displaced);
    let current = holder(store, address)
        .filter(|node| !is_displaced && is_alive(node) && edge::includes(store, node))
        .map_or(Fitness::Unusable, |node| fitness(store, node, address));
    if current == Fitness::Healthy {
        return None;
    }

    let responsive = candidates(store, address).filter(|node| {
        contact(node.id)
            .is_some_and(|contact| contact.has_session && contact.silence < CANDIDATE_TIMEOUT)
    });
    let is_ipv6 = |floating: &FloatingAddress| floating.address.contains(':');
    let ranks = responsive.map(|node| {
        let id = node.id.to_string();
        let lacks_address =
            report(node, address).is_none_or(|report| report.state() != AddressState::Held);
        let conflicts =
            node.status.port_conflicts.iter().filter(|conflict| !conflict.loopback).count();
        let load = others
            .iter()
            .filter(|other| other.node_id == id && is_ipv6(other) == is_ipv6(address))
            .count();
        (fitness(store, node, address), lacks_address, conflicts, load, &node.spec.name, node.id)
    });
    ranks.min().filter(|(fitness, ..)| *fitness < current).map(|(.., id)| id)
}

/// Returns whether an address is about to move, or has not arrived at its new holder.
#[must_use]
pub fn is_moving(store: &Store) -> bool {
    all(store).iter().any(|address| {
        let Some(node) = holder(store, address) else { return false };
        let current = fitness(store, node, address);
        let status = super::status(store, address);
        let is_arriving = !status.active && status.error.is_empty();
        is_arriving
            || candidates(store, address).any(|other| fitness(store, other, address) < current)
    })
}

/// A request to route an address to its holder.
#[derive(Clone)]
pub struct WebhookCall {
    /// The endpoint.
    pub webhook: AddressWebhook,
    /// The floating address.
    pub address: String,
    /// The generation of the assignment.
    pub generation: u64,
    /// The holder.
    pub node: Node,
}

impl WebhookCall {
    /// Records the result of the call, unless the address or the webhook has changed since.
    pub fn finish(
        &self,
        store: &Store,
        error: Option<&str>,
        context: &Context<'_>,
        changes: &mut Changes,
    ) {
        if webhook(store) != Some(&self.webhook) {
            return;
        }
        ingress::edit_state(store, context, changes, |state| {
            let address =
                state.addresses.iter_mut().find(|floating| floating.address == self.address);
            if let Some(address) = address.filter(|floating| floating.generation == self.generation)
            {
                error.unwrap_or_default().clone_into(&mut address.webhook_error);
                if error.is_none() {
                    address.confirmed_generation = self.generation;
                }
            }
        });
    }
}

/// Returns the calls for the addresses that a node holds and the webhook has not confirmed.
#[must_use]
pub fn webhook_calls(store: &Store) -> Vec<WebhookCall> {
    let due = all(store).iter().filter(|floating| {
        floating.confirmed_generation != floating.generation
            && holder_state(store, floating) == Some(AddressState::Held)
    });
    due.filter_map(|floating| {
        Some(WebhookCall {
            webhook: webhook(store)?.clone(),
            address: floating.address.clone(),
            generation: floating.generation,
            node: holder(store, floating)?.clone(),
        })
    })
    .collect()
}
