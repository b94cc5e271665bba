//! Computes what removing or draining a node does to data and to the services that need it.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use shoal_proto::v1::{NodeAvailability, NodeImpact, TaskState, VolumeState};

use super::mirrors;
use crate::store::{Node, Store, Task, Volume};
use crate::volume::{anonymous, describe, mounts, unrecorded};

/// Error returned when an operation on a node needs the operator's consent.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{action} node {node} affects its data: {}", .consequences.join("; "))]
pub struct DataAtRisk {
    action: &'static str,
    node: String,
    consequences: Vec<String>,
}

fn volumes(store: &Store, node: &Node) -> Vec<Arc<Volume>> {
    let mut volumes: Vec<_> = store.node_volumes(node.id).cloned().collect();
    volumes.extend(unrecorded::records(store, node).into_iter().map(Arc::new));
    volumes.retain(|volume| {
        volume.node == Some(node.id)
            && !volume.storage.backup_only
            && !volume.is_unwritten()
            && volume.state != VolumeState::Removed
            && (!volume.is_anonymous() || anonymous::has_data(store, volume))
    });
    volumes.sort_by(|left, right| left.name.cmp(&right.name));
    volumes
}

/// Returns the node's tasks that would be replaced on another node.
fn replicas<'a>(store: &'a Store, node: &Node) -> impl Iterator<Item = &'a Arc<Task>> + use<'a> {
    store.node_tasks(node.id).filter(|task| task.is_live() && task.pinned_node.is_none())
}

/// Returns the services that cannot leave the node, each with the data that keeps it there.
fn pinned_services(store: &Store, node: &Node) -> BTreeMap<String, BTreeSet<String>> {
    let mut pinned: BTreeMap<String, BTreeSet<String>> = BTreeMap::new();
    let mut pin = |service: &str, name: &str| {
        pinned.entry(service.to_owned()).or_default().insert(describe(name));
    };

    let switching = mirrors::switching(store, node);
    for volume in volumes(store, node).iter().filter(|volume| !switching.contains(&volume.name)) {
        for service in volume.services().filter_map(|name| store.service_by_name(name)) {
            // Include tasks that wait to be restarted, and jobs that will run again.
            let needs_volume = |task: &Arc<Task>| {
                task.desired <= TaskState::Running
                    && task.state() != TaskState::Complete
                    && volume.slot.is_none_or(|slot| slot == task.slot)
            };
            let is_active = || {
                service.spec.schedule.is_some() || store.service_tasks(service.id).any(needs_volume)
            };
            let fails_over = volume.is_anonymous() && !anonymous::waits_for_data(store, service);
            if !service.is_global() && !fails_over && is_active() {
                pin(&service.spec.name, &volume.name);
            }
        }
    }

    for task in replicas(store, node) {
        let project = mounts::of_task(&task.spec).filter(|mount| !mount.node_id.is_empty());
        project.for_each(|mount| pin(&task.service_name, &mount.source));
    }
    pinned
}

/// Returns the tasks that would start elsewhere without the data in their anonymous volumes.
fn anonymous_volume_tasks(store: &Store, node: &Node) -> BTreeSet<String> {
    // A stopped service would start elsewhere.
    let stopped = store.node_tasks(node.id).filter(|task| {
        let is_stopped = store.service(task.service).is_some_and(|service| service.is_stopped());
        is_stopped && task.pinned_node.is_none() && !task.storage_superseded
    });
    let tasks = replicas(store, node).chain(stopped).filter(|task| {
        let service = store.service(task.service);
        anonymous::task_has_data(store, task)
            && service.is_some_and(|service| !anonymous::is_pinned(store, service))
    });
    tasks.map(|task| format!("{}.{}", task.service_name, task.slot)).collect()
}

/// Lists the data and services that depend on `node`.
#[must_use]
pub fn node_impact(store: &Store, node: &Node) -> NodeImpact {
    let switching = mirrors::switching(store, node);
    NodeImpact {
        volumes: volumes(store, node).iter().map(|volume| volume.without_secret()).collect(),
        pinned_services: pinned_services(store, node).into_keys().collect(),
        anonymous_volume_tasks: anonymous_volume_tasks(store, node).into_iter().collect(),
        switching_volumes: switching.into_iter().collect(),
        standby_volumes: mirrors::standbys(store, node)
            .map(|volume| volume.without_secret())
            .collect(),
        drain_risks: mirrors::drain_risks(store, node),
    }
}

/// Checks that `node` can be drained without stopping a service.
///
/// # Errors
///
/// Returns the services that cannot move.
pub fn check_drain(store: &Store, node: &Node) -> Result<(), DataAtRisk> {
    match node.spec.availability() {
        NodeAvailability::Drain => Ok(()),
        _ => check(store, node, "draining", mirrors::drain_risks(store, node)),
    }
}

/// Checks that `node` can be removed without losing access to data.
///
/// # Errors
///
/// Returns the data that would become unreachable and the services that cannot move.
pub fn check_removal(store: &Store, node: &Node) -> Result<(), DataAtRisk> {
    let unreachable = volumes(store, node).into_iter().map(|volume| {
        match volume.services().collect::<Vec<_>>().join(", ").as_str() {
            "" => format!("{volume} becomes unreachable"),
            services => format!("{volume} of {services} becomes unreachable"),
        }
    });
    check(store, node, "removing", unreachable.chain(mirrors::removal_risks(store, node)).collect())
}

/// Checks that mirrored volumes can still fail over if `node` is no longer a manager.
///
/// # Errors
///
/// Returns the volumes that would lose their protection.
pub fn check_demotion(store: &Store, node: &Node) -> Result<(), DataAtRisk> {
    mirrors::demotion_risk(store, node).map_or(Ok(()), |risk| {
        Err(DataAtRisk {
            action: "demoting",
            node: node.spec.name.clone(),
            consequences: vec![risk],
        })
    })
}

/// Fails if there are `consequences`, or services that cannot move. Anonymous volumes alone do not
/// fail the check.
fn check(
    store: &Store,
    node: &Node,
    action: &'static str,
    mut consequences: Vec<String>,
) -> Result<(), DataAtRisk> {
    consequences.extend(pinned_services(store, node).into_iter().map(|(service, data)| {
        format!("service {service} cannot move and waits for {}", Vec::from_iter(data).join(", "))
    }));
    if consequences.is_empty() {
        return Ok(());
    }

    let tasks = anonymous_volume_tasks(store, node).into_iter();
    consequences
        .extend(tasks.map(|task| format!("task {task} has anonymous volumes that stay behind")));
    Err(DataAtRisk { action, node: node.spec.name.clone(), consequences })
}
