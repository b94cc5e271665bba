//! Finds the port conflicts that do not show as failed tasks.

use shoal_proto::v1::{PortSpec, RemedyKind, TaskState};
use shoal_proto::{Advice, advice};

use super::RolloutTarget;
use crate::orchestrator::new_ports;
use crate::rules::placement::PlacementRules;
use crate::rules::revision;
use crate::store::{Service, Store, Task};

/// Maximum number of conflicts listed per service. Every node can report one.
const MAX_CONFLICTS: usize = 10;

/// Describes the ports that the service does not get: those that nodes report as held by another
/// party, and host-mode ports for which a task waits. A conflict can be temporary, while the holder
/// gives the port up. Ingress ports with which the service has converged before are not listed.
#[must_use]
pub fn port_conflicts(store: &Store, awaited: &RolloutTarget) -> Vec<String> {
    let Some(service) = store.service(awaited.service) else { return Vec::new() };
    let name = &service.spec.name;
    let mut ports = revision::new_ports(store, service);
    ports.extend(service.published().filter(PortSpec::is_fixed_host_port));
    if ports.is_empty() {
        return Vec::new();
    }
    let reported = new_ports::conflicts(store, service, &ports).into_iter();
    let reported = reported.map(|(node, conflict)| conflict.describe(name, &node.spec.name));
    let waiting = waiting_task(store, service);
    let waiting = waiting.map(|task| format!("{name}.{}: {}", task.slot, task.status.error));
    waiting.into_iter().chain(reported).take(MAX_CONFLICTS).collect()
}

/// Returns whether the orchestrator will roll the service back if its port conflicts last.
#[must_use]
pub fn awaits_port_rollback(store: &Store, awaited: &RolloutTarget) -> bool {
    store.service(awaited.service).is_some_and(|service| {
        let conflicts = new_ports::conflicts(store, service, &revision::new_ports(store, service));
        new_ports::rollback_target(store, service, &conflicts).is_some()
    })
}

/// Returns the command that undoes the addition of an ingress port that is held.
#[must_use]
pub fn port_rollback_hint(store: &Store, awaited: &RolloutTarget) -> Option<Advice> {
    let service = store.service(awaited.service)?;
    let conflicts = new_ports::conflicts(store, service, &revision::new_ports(store, service));
    if conflicts.is_empty() {
        return None;
    }

    let mut earlier = store.revisions(service.id).rev().skip(1);
    let target = earlier.find(|old| !new_ports::shares_conflict(old, service, &conflicts))?;
    let name = &service.spec.name;
    // Only a return to the previous revision has an action of its own.
    let rollback: Advice = match revision::previous(store, service)?.id == target.id {
        true => RemedyKind::RollBackService.of(name).into(),
        false => format!("ctl service rollback --to {} {name}", target.id.number).into(),
    };
    Some(advice!(
        "{name} now publishes only the updated ports; run \"{rollback}\" to restore the previous \
         ports",
        rollback = rollback
    ))
}

/// Returns an unschedulable task whose host-mode port another service holds on one of its nodes.
fn waiting_task<'a>(store: &'a Store, service: &Service) -> Option<&'a Task> {
    let is_blocked = |task: &Task| {
        let rules = PlacementRules::for_task(store, task);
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
