//! Filters that a node must pass to be assigned a task.

use std::sync::Arc;

use shoal_proto::v1::{HostFeature, NodeAvailability, NodeCondition, NodeState};

use super::node_usage::{Amounts, HostPort, NodeLoad};
use super::task_group::{HandedOver, TaskGroup};
use crate::rules::placement::Violation;
use crate::store::{Node, Task};
use crate::volume::describe;

/// The reason why a node was filtered out.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Rejection {
    Down,
    NotActive(&'static str),
    Unschedulable(NodeCondition),
    Encryption,
    OldAgent,
    HostFeature(HostFeature),
    Platform,
    Image(String),
    Cpu,
    Memory,
    Pids,
    Generic(String),
    HostPort(HostPort),
    MaxReplicas(u64),
    Volume(String),
    OtherData(String),
    Affinity { service: String, topology: String },
    AntiAffinity { service: String, topology: String },
    Constraint(String),
    Colocation(String),
}

impl From<Violation> for Rejection {
    fn from(violation: Violation) -> Self {
        match violation {
            Violation::Constraint(text) => Self::Constraint(text),
            Violation::Platform => Self::Platform,
            Violation::Image(platforms) => Self::Image(platforms),
        }
    }
}

impl Rejection {
    /// Describes this reason for `count` nodes, such as "2 lack memory".
    pub(super) fn describe(&self, count: usize) -> String {
        format!("{count} {}", self.predicate(count))
    }

    /// Describes this reason without its subject, such as "lack memory".
    pub(super) fn predicate(&self, count: usize) -> String {
        let verb =
            |singular: &str, plural: &str| (if count == 1 { singular } else { plural }).to_owned();
        let scope = |topology: &str| match topology {
            "" => "on it".to_owned(),
            topology => format!("in its {topology}"),
        };

        match self {
            Self::Down => format!("{} down", verb("is", "are")),
            Self::NotActive(state) => format!("{} {state}", verb("is", "are")),
            Self::Unschedulable(what) => {
                format!("{} unschedulable ({what})", verb("is", "are"))
            }
            Self::Platform => format!("{} on an unsupported platform", verb("is", "are")),
            Self::Image(platforms) => format!("cannot run an image for {platforms}"),
            Self::Encryption => "cannot encrypt network traffic".to_owned(),
            Self::OldAgent => format!("{} an upgrade of Shoal", verb("needs", "need")),
            Self::HostFeature(feature) => {
                format!("{} {}", verb("lacks", "lack"), feature.description())
            }
            Self::Cpu => format!("{} cpu", verb("lacks", "lack")),
            Self::Memory => format!("{} memory", verb("lacks", "lack")),
            Self::Pids => format!("{} pids", verb("lacks", "lack")),
            Self::Generic(kind) => {
                format!("{} generic resource {kind}", verb("lacks", "lack"))
            }
            Self::HostPort(HostPort { first, protocol, service, .. }) => {
                format!(
                    "{} port {first}/{protocol} in use by service {service}",
                    verb("has", "have")
                )
            }
            Self::MaxReplicas(bound) => {
                let (its, replicas) = match (count, bound) {
                    (1, 1) => ("its", "replica"),
                    (1, _) => ("its", "replicas"),
                    (_, 1) => ("their", "replica"),
                    (_, _) => ("their", "replicas"),
                };
                format!("{} {its} {bound} {replicas} already", verb("has", "have"))
            }
            Self::Volume(name) => format!("{} {}", verb("lacks", "lack"), describe(name)),
            Self::OtherData(path) => {
                format!("{} stale data or another slot's data in {path}", verb("has", "have"))
            }
            Self::Affinity { service, topology } => {
                let scope = scope(topology);
                format!("{} no task of {service} {scope}", verb("has", "have"))
            }
            Self::AntiAffinity { service, topology } => {
                let scope = scope(topology);
                format!("{} a task of {service} {scope}", verb("has", "have"))
            }
            Self::Colocation(service) => {
                format!("{} no task of {service} to share with", verb("has", "have"))
            }
            Self::Constraint(text) => {
                format!("{} not meet {text}", verb("does", "do"))
            }
        }
    }

    /// Returns whether the reason is insufficient capacity, which preemption could fix.
    pub(super) fn is_capacity(&self) -> bool {
        matches!(self, Self::Cpu | Self::Memory | Self::Pids | Self::Generic(_))
    }
}

/// Returns the first filter that the node fails, or `None` if it can run the task. Resources of the
/// tasks that it will replace count as free.
pub(super) fn rejection(
    group: &TaskGroup,
    task: &Task,
    load: &NodeLoad,
    handed_over: Option<&HandedOver>,
) -> Option<Rejection> {
    eligibility(group, task, load, handed_over).or_else(|| capacity(task, load, handed_over))
}

/// Applies the filters that do not concern capacity and are not resolved by preemption.
pub(super) fn eligibility(
    group: &TaskGroup,
    task: &Task,
    load: &NodeLoad,
    handed_over: Option<&HandedOver>,
) -> Option<Rejection> {
    node(group, load)
        .or_else(|| colocation(group, load))
        .or_else(|| volume(group, load))
        .or_else(|| neighbors(group, task, load, handed_over))
}

/// Applies the filters as if the task's volumes and providers were on the node.
pub(super) fn ignoring_data(group: &TaskGroup, task: &Task, load: &NodeLoad) -> Option<Rejection> {
    node(group, load)
        .or_else(|| neighbors(group, task, load, None))
        .or_else(|| capacity(task, load, None))
}

/// Applies the filters that depend only on the node.
fn node(group: &TaskGroup, load: &NodeLoad) -> Option<Rejection> {
    let is_admitted = |rejection: &Rejection| {
        matches!(rejection, Rejection::Unschedulable(_)) && group.full_node == Some(load.node.id)
    };
    schedulable(&load.node, group.last_resorts.contains(&load.node.id))
        .filter(|rejection| !is_admitted(rejection))
        .or_else(|| rules(group, load))
        .or_else(|| encryption(group, load))
        .or_else(|| agent_version(group, load))
        .or_else(|| host_features(group, load))
}

/// Applies the filters that depend on the node's other tasks.
fn neighbors(
    group: &TaskGroup,
    task: &Task,
    load: &NodeLoad,
    handed_over: Option<&HandedOver>,
) -> Option<Rejection> {
    max_replicas(group, load, handed_over)
        .or_else(|| group.affinity_refusal(load, handed_over))
        .or_else(|| load.used_host_port(task, older(handed_over)).map(Rejection::HostPort))
}

/// Returns the tasks on this node that the new task will replace.
pub(super) fn older(handed_over: Option<&HandedOver>) -> &[Arc<Task>] {
    handed_over.map(|handed_over| handed_over.older.as_slice()).unwrap_or_default()
}

/// Rejects a node that accepts no new tasks. A last resort may be drained or paused.
pub(super) fn schedulable(node: &Node, is_last_resort: bool) -> Option<Rejection> {
    if node.status.state() != NodeState::Ready {
        return Some(Rejection::Down);
    }
    match node.spec.availability() {
        NodeAvailability::Pause if !is_last_resort => Some(Rejection::NotActive("paused")),
        NodeAvailability::Drain if !is_last_resort => Some(Rejection::NotActive("drained")),
        _ => node.condition().map(Rejection::Unschedulable),
    }
}

fn host_features(group: &TaskGroup, load: &NodeLoad) -> Option<Rejection> {
    let mut required = group.host_features.iter().copied();
    required
        .find(|feature| crate::rules::host_features::lacks(&load.node, *feature))
        .map(Rejection::HostFeature)
}

fn agent_version(group: &TaskGroup, load: &NodeLoad) -> Option<Rejection> {
    let is_supported = crate::rules::version::supports(&load.node, group.protocol);
    (!is_supported).then_some(Rejection::OldAgent)
}

fn encryption(group: &TaskGroup, load: &NodeLoad) -> Option<Rejection> {
    let is_missing =
        group.needs_encryption && !crate::rules::encryption::is_available_on(&load.node);
    is_missing.then_some(Rejection::Encryption)
}

fn rules(group: &TaskGroup, load: &NodeLoad) -> Option<Rejection> {
    group.rules.violation(&load.node).map(Rejection::from)
}

/// Requires the node to host the tasks whose namespaces or volumes are shared.
fn colocation(group: &TaskGroup, load: &NodeLoad) -> Option<Rejection> {
    let is_here = |other: &Arc<Task>| other.node == Some(load.node.id);
    let mut companions = group.providers.iter();
    let (service, _) = companions.find(|(_, other)| !other.as_ref().is_some_and(is_here))?;
    Some(Rejection::Colocation(service.clone()))
}

/// Requires a node that has the task's data.
fn volume(group: &TaskGroup, load: &NodeLoad) -> Option<Rejection> {
    let unmet = group.volumes.iter().find(|volume| !volume.allows(load.node.id))?;
    Some(match unmet.only.as_ref().is_some_and(|only| !only.contains(&load.node.id)) {
        true => Rejection::Volume(unmet.name.clone()),
        false => Rejection::OtherData(unmet.name.clone()),
    })
}

fn max_replicas(
    group: &TaskGroup,
    load: &NodeLoad,
    handed_over: Option<&HandedOver>,
) -> Option<Rejection> {
    let bound = group.max_per_node?;
    let replaced = older(handed_over).len();
    let others = load.service_task_count(group.service).saturating_sub(replaced) as u64;
    (others >= bound).then_some(Rejection::MaxReplicas(bound))
}

/// Requires enough free capacity for the task's reservations.
pub(super) fn capacity(
    task: &Task,
    load: &NodeLoad,
    handed_over: Option<&HandedOver>,
) -> Option<Rejection> {
    let freed = handed_over.map(|handed_over| handed_over.amounts).unwrap_or_default();
    lacking(Amounts::reserved(&task.spec), load.available().plus(freed)).or_else(|| {
        let older = older(handed_over);
        let mut wanted = task.spec.generic_reservations.iter();
        let lacking = wanted.find(|wanted| load.pick_generic(wanted, older).is_none())?;
        Some(Rejection::Generic(lacking.kind.clone()))
    })
}

pub(super) fn lacking(wanted: Amounts, available: Amounts) -> Option<Rejection> {
    // A task without a reservation fits even on an overcommitted node.
    let lacks = |wanted: i64, available: i64| wanted > 0 && wanted > available;
    if lacks(wanted.nano_cpus, available.nano_cpus) {
        return Some(Rejection::Cpu);
    }
    if lacks(wanted.memory_bytes, available.memory_bytes) {
        return Some(Rejection::Memory);
    }
    lacks(wanted.pids, available.pids).then_some(Rejection::Pids)
}
