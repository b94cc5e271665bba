//! Follows the ingress ports that a revision adds. They start no task, so only the nodes' reports
//! show whether the update has succeeded.

use std::time::{Duration, SystemTime};

use shoal_proto::api::time::system_time;
use shoal_proto::v1::{
    NodeAvailability, NodeState, PortConflict, PortSpec, UpdateFailureAction, UpdateState,
    UpdateStatus,
};

use super::leader_state::LeaderState;
use super::{rollout, updater};
use crate::allocator;
use crate::clock_random::Context;
use crate::ingress::access;
use crate::rules::{edge, revision};
use crate::store::{Changes, Node, Revision, Service, ServiceMode, Store};

/// How long a converged service waits for a node to try its new ports. A node with a hung disk stays
/// ready, and must not block every deploy.
const PORT_REPORT_TIMEOUT: Duration = Duration::from_secs(30);
/// Bounds of the pause between two checks of that wait. A node's acknowledgment commits nothing.
const MIN_CHECK_INTERVAL: Duration = Duration::from_millis(10);
const MAX_CHECK_INTERVAL: Duration = Duration::from_millis(500);
/// How long a port conflict must last to fail a rollout. A report can be outdated for up to 10
/// seconds, until the node retries the port.
pub(super) const PORT_CONFLICT_TIMEOUT: Duration = Duration::from_secs(12);

/// A conflict and the node that reports it.
pub(super) type Reported<'a> = (&'a Node, &'a PortConflict);

fn is_in_use(node: &Node) -> bool {
    node.status.state() == NodeState::Ready && node.spec.availability() != NodeAvailability::Drain
}

/// Returns the nodes that must have tried a new port before it counts as open.
pub(crate) fn awaited_nodes(store: &Store) -> impl Iterator<Item = &Node> {
    let nodes = edge::nodes(store).map(|node| &**node);
    nodes.filter(|node| is_in_use(node) && !node.has_announced_stop())
}

/// Returns the conflicts that keep remote clients of a node in use from the service's `ports`.
pub(super) fn conflicts<'a>(
    store: &'a Store,
    service: &Service,
    ports: &[PortSpec],
) -> Vec<Reported<'a>> {
    if ports.is_empty()
        || service.is_stopped()
        || matches!(service.mode(), ServiceMode::Replicated(0))
    {
        return Vec::new();
    }

    let id = service.id.to_string();
    let is_failure = |(_, conflict): &Reported<'_>| {
        // In a range, a port without a listener is the source port of an outbound connection.
        let counts = |port: &PortSpec| port.extra_ports == 0 || !conflict.holder.is_empty();
        !conflict.loopback
            && conflict.affects(&id, ports)
            && ports.iter().any(|port| conflict.is_for(port) && counts(port))
    };

    let nodes = store.nodes_with_port_conflicts().filter(|node| is_in_use(node));
    let all = nodes.flat_map(|node| {
        node.status.port_conflicts.iter().map(move |conflict| (&**node, conflict))
    });
    all.filter(is_failure).collect()
}

/// Returns whether the revision publishes one of the ports in `conflicts`, on the same address as
/// the service does now.
pub(super) fn shares_conflict(
    revision: &Revision,
    service: &Service,
    conflicts: &[Reported<'_>],
) -> bool {
    let is_held = |port: &&PortSpec| conflicts.iter().any(|(_, conflict)| conflict.is_for(port));
    revision.spec.ports.iter().filter(is_held).any(|old| {
        let mut ports = service.spec.ports.iter();
        ports.any(|port| port.shares_number(old) && port.address() == old.address())
    })
}

/// Returns the revision that the failure action restores if `conflicts` last.
///
/// That is only ever the revision that the update replaced. An older one may have access that the
/// update's author lacks.
pub(super) fn rollback_target<'a>(
    store: &'a Store,
    service: &Service,
    conflicts: &[Reported<'_>],
) -> Option<&'a Revision> {
    let action = service.spec.update.as_ref()?.failure_action();
    let latest = revision::with_new_ports(store, service)?;
    let previous = revision::previous(store, service)?;
    let is_rollback = latest.restored.is_some()
        || matches!(service.update.state(), UpdateState::RollingBack | UpdateState::RollbackPaused);

    // The managers accept such a port only if the other service is giving it up.
    let is_handed_over = |(node, conflict): &Reported<'_>| {
        let tasks = store.node_tasks(node.id);
        let mut others = tasks.filter(|task| task.service != service.id && task.holds_resources());
        others.any(|task| task.status.host_ports(&task.ports).any(|port| conflict.is_for(port)))
    };

    let applies = action == UpdateFailureAction::Rollback
        && !is_rollback
        && !conflicts.iter().all(is_handed_over)
        && previous.id.number + 1 == latest.id.number
        && !previous.failed
        // The status of an earlier, unfinished update must not be overwritten.
        && (previous.spec_version != service.spec_version || service.is_updated())
        && !shares_conflict(previous, service, conflicts)
        && updater::rollback::check_rollback(store, service, previous).is_ok();
    applies.then_some(&**previous)
}

/// Rolls the service back if a conflict for a new port has lasted and its failure action says so.
/// Returns whether it did, and when to check again.
pub(super) fn reconcile(
    store: &Store,
    service: &Service,
    leader_state: &mut LeaderState,
    context: &Context<'_>,
    changes: &mut Changes,
) -> (bool, Option<SystemTime>) {
    let Some(latest) = revision::with_new_ports(store, service) else { return (false, None) };
    let conflicts = conflicts(store, service, &revision::new_ports(store, service));
    let target = rollback_target(store, service, &conflicts)
        .filter(|target| !leader_state.without_image.contains(&target.id));
    let lasted = leader_state.port_conflict_for(latest.id, target.is_some());

    let Some((node, conflict)) = conflicts.first() else {
        return (false, confirm(store, service, latest, leader_state, context, changes));
    };
    let Some(target) = target else { return (false, None) };
    if lasted < PORT_CONFLICT_TIMEOUT {
        return (false, Some(context.now + (PORT_CONFLICT_TIMEOUT - lasted)));
    }

    let message = conflict.describe(&service.spec.name, &node.spec.name);
    let mut back = access::roll_back(store, service, target, &message, context);
    if back.service.spec_version == service.spec_version {
        let state = UpdateState::RolledBack.into();
        let now = Some(context.stamp());
        back.service.update =
            UpdateStatus { state, started_at: now, ended_at: now, message, ..Default::default() };
    }
    back.service.update.after_failure = true;
    back.put(store, context, changes);
    (true, None)
}

/// Returns whether the service has converged, and only the leader's confirmation of its new ports is
/// missing.
pub(super) fn awaits_confirmation(store: &Store, service: &Service, now: SystemTime) -> bool {
    // The leader never confirms the ports of a service that it does not reconcile.
    let is_reconciled = !service.is_stopped() && !service.job.skipped && !store.holds_tasks();
    is_reconciled
        && revision::with_new_ports(store, service).is_some()
        && service.is_updated()
        && rollout::has_converged(store, service, now)
}

/// Records that the ports of `latest` are no longer new, once the service has converged and the nodes
/// have tried them. Returns when to check again.
fn confirm(
    store: &Store,
    service: &Service,
    latest: &Revision,
    leader_state: &mut LeaderState,
    context: &Context<'_>,
    changes: &mut Changes,
) -> Option<SystemTime> {
    if !awaits_confirmation(store, service, context.now) {
        return None;
    }

    let is_allocated = service.ports == allocator::publish(store, service);
    let are_tried = is_allocated && service.meta.version <= leader_state.ports_reported_through;
    let waited = leader_state.awaiting_port_reports_for(latest.id);
    if !are_tried && waited < PORT_REPORT_TIMEOUT {
        return Some(context.now + (waited / 4).clamp(MIN_CHECK_INTERVAL, MAX_CHECK_INTERVAL));
    }
    changes.update(context, Revision { has_new_ports: false, ..latest.clone() });
    None
}

/// Returns whether the latest revision is a rollback after `since` that only undid new ports.
pub(super) fn was_rolled_back(store: &Store, service: &Service, since: SystemTime) -> bool {
    let mut revisions = store.revisions(service.id).rev();
    let (Some(latest), Some(undone)) = (revisions.next(), revisions.next()) else { return false };
    service.update.after_failure
        && undone.has_new_ports
        && service.update.started_at == Some(latest.meta.created_at)
        && latest.restored.is_some()
        && system_time(&latest.meta.created_at) > since
}
