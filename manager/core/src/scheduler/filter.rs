//! Filters that a node must pass to be assigned a task.

use std::sync::Arc;

use shoal_proto::v1::{NodeAvailability, NodeCondition, NodeState};

use super::node_usage::{Amounts, NodeLoad};
use super::task_group::{HandedOver, Kind};
use crate::placement::Broken;
use crate::store::Task;

/// The reason why a node was filtered out.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Refusal {
    Down,
    NotActive(&'static str),
    Trouble(NodeCondition),
    Platform,
    Cpu,
    Memory,
    Pids,
    Generic(String),
    HostPort,
    Full(u64),
    Volume(String),
    Affinity { service: String, topology: String },
    AntiAffinity { service: String, topology: String },
    Constraint(String),
    Companion(String),
}

impl Refusal {
    /// Describes this reason for `count` nodes, such as "2 lack memory".
    pub(super) fn describe(&self, count: usize) -> String {
        let verb = |one: &str, many: &str| (if count == 1 { one } else { many }).to_owned();
        let place = |topology: &str| match topology {
            "" => "on it".to_owned(),
            topology => format!("in its {topology}"),
        };
        match self {
            Self::Down => format!("{count} {} down", verb("is", "are")),
            Self::NotActive(state) => format!("{count} {} {state}", verb("is", "are")),
            Self::Trouble(what) => format!("{count} {} unschedulable ({what})", verb("is", "are")),
            Self::Platform => format!("{count} {} on an unsupported platform", verb("is", "are")),
            Self::Cpu => format!("{count} {} cpu", verb("lacks", "lack")),
            Self::Memory => format!("{count} {} memory", verb("lacks", "lack")),
            Self::Pids => format!("{count} {} pids", verb("lacks", "lack")),
            Self::Generic(kind) => {
                format!("{count} {} generic resource {kind}", verb("lacks", "lack"))
            }
            Self::HostPort => {
                format!("{count} {} the host port in use", verb("has", "have"))
            }
            Self::Full(bound) => {
                let (its, replicas) = match (count, bound) {
                    (1, 1) => ("its", "replica"),
                    (1, _) => ("its", "replicas"),
                    (_, 1) => ("their", "replica"),
                    (_, _) => ("their", "replicas"),
                };
                format!("{count} {} {its} {bound} {replicas} already", verb("has", "have"))
            }
            Self::Volume(name) => format!("{count} {} volume {name}", verb("lacks", "lack")),
            Self::Affinity { service, topology } => {
                let place = place(topology);
                format!("{count} {} no task of {service} {place}", verb("has", "have"))
            }
            Self::AntiAffinity { service, topology } => {
                let place = place(topology);
                format!("{count} {} a task of {service} {place}", verb("has", "have"))
            }
            Self::Companion(service) => {
                format!("{count} {} no task of {service} to share with", verb("has", "have"))
            }
            Self::Constraint(text) => {
                format!("{count} {} not meet {text}", verb("does", "do"))
            }
        }
    }

    /// Returns whether the reason is insufficient capacity, which preemption could fix.
    pub(super) fn is_for_want_of_room(&self) -> bool {
        matches!(self, Self::Cpu | Self::Memory | Self::Pids | Self::Generic(_))
    }
}

/// Returns the first filter that the node fails, or `None` if it can run the task. Resources of the
/// tasks that it will replace count as free.
pub(super) fn refusal(
    kind: &Kind,
    task: &Task,
    load: &NodeLoad,
    handed_over: Option<&HandedOver>,
) -> Option<Refusal> {
    standing(kind, task, load, handed_over).or_else(|| room(task, load, handed_over))
}

/// Applies the filters that do not concern capacity and are not resolved by preemption.
pub(super) fn standing(
    kind: &Kind,
    task: &Task,
    load: &NodeLoad,
    handed_over: Option<&HandedOver>,
) -> Option<Refusal> {
    ready(load)
        .or_else(|| available(load))
        .or_else(|| load.node.condition().map(Refusal::Trouble))
        .or_else(|| rules(kind, load))
        .or_else(|| companion(kind, load))
        .or_else(|| volume(kind, task, load))
        .or_else(|| full(kind, load, handed_over))
        .or_else(|| kind.affinity_refusal(load, handed_over))
        .or_else(|| load.has_host_port(task, older(handed_over)).then_some(Refusal::HostPort))
}

/// Returns the tasks on this node that the new task will replace.
pub(super) fn older(handed_over: Option<&HandedOver>) -> &[Arc<Task>] {
    handed_over.map(|handed_over| handed_over.older.as_slice()).unwrap_or_default()
}

fn ready(load: &NodeLoad) -> Option<Refusal> {
    (load.node.status.state() != NodeState::Ready).then_some(Refusal::Down)
}

fn available(load: &NodeLoad) -> Option<Refusal> {
    match load.node.spec.availability() {
        NodeAvailability::Active => None,
        NodeAvailability::Pause => Some(Refusal::NotActive("paused")),
        NodeAvailability::Drain => Some(Refusal::NotActive("drained")),
    }
}

fn rules(kind: &Kind, load: &NodeLoad) -> Option<Refusal> {
    Some(match kind.rules.broken(&load.node)? {
        Broken::Constraint(text) => Refusal::Constraint(text),
        Broken::Platform => Refusal::Platform,
    })
}

/// Requires the node to host the tasks whose namespaces or volumes are shared.
fn companion(kind: &Kind, load: &NodeLoad) -> Option<Refusal> {
    let is_here = |other: &Arc<Task>| other.node == Some(load.node.id);
    let mut companions = kind.companions.iter();
    let (service, _) = companions.find(|(_, other)| !other.as_ref().is_some_and(is_here))?;
    Some(Refusal::Companion(service.clone()))
}

/// Requires a node that has the task's existing volumes. Global services are exempt, because they
/// use a separate volume on each node.
fn volume(kind: &Kind, task: &Task, load: &NodeLoad) -> Option<Refusal> {
    if task.only_node.is_some() {
        return None;
    }
    let lacking = kind.volumes.iter().find(|volume| !volume.is_on(load.node.id))?;
    Some(Refusal::Volume(lacking.name.clone()))
}

fn full(kind: &Kind, load: &NodeLoad, handed_over: Option<&HandedOver>) -> Option<Refusal> {
    let bound = kind.max_per_node?;
    let own = older(handed_over).len();
    let others = load.of_service(kind.service).saturating_sub(own) as u64;
    (others >= bound).then_some(Refusal::Full(bound))
}

/// Requires enough free capacity for the task's reservations.
pub(super) fn room(
    task: &Task,
    load: &NodeLoad,
    handed_over: Option<&HandedOver>,
) -> Option<Refusal> {
    let freed = handed_over.map(|handed_over| handed_over.amounts).unwrap_or_default();
    lacking(Amounts::reserved(&task.spec), load.available().plus(freed)).or_else(|| {
        let older = older(handed_over);
        let mut wanted = task.spec.generic_reservations.iter();
        let lacking = wanted.find(|wanted| load.generic_part(wanted, older).is_none())?;
        Some(Refusal::Generic(lacking.kind.clone()))
    })
}

pub(super) fn lacking(wanted: Amounts, available: Amounts) -> Option<Refusal> {
    // A task without a reservation fits even on an overcommitted node.
    let lacks = |wanted: i64, available: i64| wanted > 0 && wanted > available;
    if lacks(wanted.nano_cpus, available.nano_cpus) {
        return Some(Refusal::Cpu);
    }
    if lacks(wanted.memory_bytes, available.memory_bytes) {
        return Some(Refusal::Memory);
    }
    lacks(wanted.pids, available.pids).then_some(Refusal::Pids)
}
