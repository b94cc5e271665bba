//! Finds the port conflicts that do not show as failed tasks.

use std::time::{Duration, SystemTime};

use shoal_proto::api::time::{abs_diff, system_time};
use shoal_proto::v1::{NodeState, PortConflict, PortSpec, PublishMode, TaskState};

use super::RolloutTarget;
use crate::placement::PlacementRules;
use crate::store::{Service, ServiceMode, Store, Task};

/// Maximum number of conflicts listed per service. Every node can report one.
const MAX_CONFLICTS: usize = 10;
/// How long after a revision its ports count as new.
const NEW_PORT_PERIOD: Duration = Duration::from_secs(30);

/// Describes the ports that the service does not get: those that nodes report as held by another
/// party, and host-mode ports for which a task waits. A conflict can be temporary, while the holder
/// gives the port up.
#[must_use]
pub fn port_conflicts(store: &Store, awaited: &RolloutTarget) -> Vec<String> {
    let Some(service) = store.service(awaited.service) else { return Vec::new() };
    let ports: Vec<PortSpec> = service.published().collect();
    if ports.is_empty() || matches!(service.mode(), ServiceMode::Replicated(0)) {
        return Vec::new();
    }
    let (id, name) = (service.id.to_string(), &service.spec.name);
    let is_failure = |conflict: &&PortConflict| {
        // In a range, a port without a listener is the source port of an outbound connection.
        let counts = |port: &PortSpec| port.extra_ports == 0 || !conflict.holder.is_empty();
        !conflict.loopback
            && conflict.affects(&id, &ports)
            && ports.iter().any(|port| conflict.is_for(port) && counts(port))
    };
    let ready = store.nodes().filter(|node| node.status.state() == NodeState::Ready);
    let reported = ready.flat_map(|node| {
        let conflicts = node.status.port_conflicts.iter().filter(is_failure);
        conflicts.map(|conflict| conflict.describe(name, &node.spec.name))
    });
    let waiting = waiting_task(store, service);
    let waiting = waiting.map(|task| format!("{name}.{}: {}", task.slot, task.status.error));
    waiting.into_iter().chain(reported).take(MAX_CONFLICTS).collect()
}

/// Returns an unschedulable task whose host-mode port another service holds on one of its nodes.
fn waiting_task<'a>(store: &'a Store, service: &Service) -> Option<&'a Task> {
    let is_blocked = |task: &Task| {
        let rules = PlacementRules::from_spec(&task.spec);
        let nodes = store.nodes().filter(|node| {
            task.pinned_node.is_none_or(|id| id == node.id) && rules.violation(node).is_none()
        });
        let mut others = nodes.flat_map(|node| store.node_tasks(node.id));
        others.any(|other| {
            let mut held = other.status.host_ports(&other.ports);
            other.service != service.id
                && other.is_live()
                && held
                    .any(|held| task.status.host_ports(&task.ports).any(|own| own.overlaps(held)))
        })
    };
    let waiting = store.service_tasks(service.id).filter(|task| {
        task.is_live()
            && task.state() == TaskState::Pending
            && !task.status.error.is_empty()
            && task.ports.iter().any(PortSpec::is_fixed_host_port)
    });
    let newest = waiting.max_by_key(|task| task.order())?;
    is_blocked(newest).then_some(&**newest)
}

/// Returns whether an update has just added an ingress port. That starts no task, so the rollout
/// converges before the nodes can report a conflict.
#[must_use]
pub fn has_new_ingress_port(store: &Store, awaited: &RolloutTarget, now: SystemTime) -> bool {
    let mut revisions = store.revisions(awaited.service).rev();
    let (Some(new), Some(old)) = (revisions.next(), revisions.next()) else { return false };
    let mut ingress = new.spec.ports.iter().filter(|port| port.mode() == PublishMode::Ingress);
    abs_diff(now, system_time(&new.meta.created_at)) < NEW_PORT_PERIOD
        && ingress.any(|port| !old.spec.ports.contains(port))
}
