//! Decides from the state of the cluster whether the next agent may restart.

use std::collections::{BTreeMap, BTreeSet};

use shoal_proto::v1::service_mode::Mode;
use shoal_proto::v1::{
    AlertCondition, GetClusterStatusResponse, ManagerState, Node, NodeCondition, NodeRole,
    NodeState, Operation, OperationKind, Service, ServiceCounts, ServiceSummary, Task, TaskState,
};

use super::{VERSION, plan};

/// The alerts that an upgrade could cause or make worse. A new release may raise other alerts for
/// problems that the old release did not detect.
const BLOCKING_ALERTS: [AlertCondition; 4] = [
    AlertCondition::DiskNearlyFull,
    AlertCondition::CrashLoop,
    AlertCondition::ServiceUnhealthy,
    AlertCondition::ServiceUnschedulable,
];

/// The state of the cluster.
#[derive(Clone, Default)]
pub(super) struct Snapshot {
    pub(super) status: GetClusterStatusResponse,
    pub(super) nodes: Vec<Node>,
    pub(super) services: Vec<ServiceSummary>,
    /// Empty while there is no leader.
    pub(super) operations: Vec<Operation>,
}

impl Snapshot {
    /// Returns the services, except for jobs.
    pub(super) fn services(&self) -> impl Iterator<Item = (&Service, ServiceCounts)> {
        self.services.iter().filter_map(|summary| {
            let service = summary.service.as_ref()?;
            let mode = service.spec().mode.as_ref().and_then(|mode| mode.mode.as_ref());
            let is_job = matches!(mode, Some(Mode::ReplicatedJob(_) | Mode::GlobalJob(_)));
            (!is_job).then(|| (service, summary.counts.unwrap_or_default()))
        })
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum ProblemKind {
    /// An operation is in progress, and is expected to finish.
    Busy,
    /// A problem that `--allow-unhealthy` accepts.
    Unhealthy,
    /// A node or the quorum is unavailable.
    Unavailable,
}

/// A reason not to restart an agent now.
#[derive(Debug)]
pub(super) struct Problem {
    pub(super) kind: ProblemKind,
    /// The key in [`Expectation::tolerated`], such as the ID of a service or of an alert.
    subject: Option<String>,
    pub(super) text: String,
}

impl Problem {
    pub(super) fn new(kind: ProblemKind, text: String) -> Self {
        Self { kind, subject: None, text }
    }

    fn about(subject: &str, kind: ProblemKind, text: String) -> Self {
        Self { kind, subject: Some(subject.to_owned()), text }
    }
}

/// The definition of a healthy cluster during one run of the command.
#[derive(Default)]
pub(super) struct Expectation {
    /// IDs of the nodes that are left out.
    pub(super) skipped: BTreeSet<String>,
    /// IDs of the nodes that must report the new version.
    pub(super) upgraded: BTreeSet<String>,
    /// The subjects of the problems that the operator has accepted.
    pub(super) tolerated: BTreeSet<String>,
    /// The number of healthy tasks that each tolerated service must keep, by its ID.
    pub(super) min_tasks: BTreeMap<String, u64>,
}

impl Expectation {
    /// Accepts the services and alerts that are unhealthy now.
    pub(super) fn tolerate(&mut self, cluster: &Snapshot) {
        let problems = self.problems(cluster).into_iter();
        let unhealthy = problems.filter(|problem| problem.kind == ProblemKind::Unhealthy);
        self.tolerated.extend(unhealthy.filter_map(|problem| problem.subject));
        for (service, counts) in cluster.services() {
            // The count of a crashing service changes by itself.
            let is_crashing = cluster.status.alerts.iter().any(|alert| {
                alert.condition() == AlertCondition::CrashLoop
                    && alert.subject.as_ref().is_some_and(|subject| subject.id == service.id)
            });
            if self.tolerated.contains(&service.id) && !is_crashing {
                self.min_tasks.insert(service.id.clone(), counts.running);
            }
        }
    }

    /// Lists the reasons not to restart an agent now, except for the tolerated ones.
    pub(super) fn problems(&self, cluster: &Snapshot) -> Vec<Problem> {
        let mut problems: Vec<Problem> =
            cluster.nodes.iter().filter_map(|node| self.node_problem(node)).collect();
        problems.extend(self.traffic_problems(&cluster.nodes));
        problems.extend(quorum_problem(&cluster.status));
        problems.extend(self.service_problems(cluster));
        problems.extend(self.alert_problems(&cluster.status));
        problems.extend(self.operation_problems(cluster));

        problems.retain(|problem| {
            problem.subject.as_ref().is_none_or(|id| !self.tolerated.contains(id))
        });
        problems
    }

    fn service_problems(&self, cluster: &Snapshot) -> Vec<Problem> {
        use ProblemKind::Unhealthy;

        let mut problems = Vec::new();
        for (service, ServiceCounts { running, desired, .. }) in cluster.services() {
            let name = &service.spec().name;
            if running < desired {
                let text = format!("service {name} has {running} of {desired} healthy tasks");
                problems.push(match self.min_tasks.get(&service.id) {
                    // A problem without a subject is never tolerated.
                    Some(min) if running < *min => Problem::new(Unhealthy, text),
                    _ => Problem::about(&service.id, Unhealthy, text),
                });
            }
        }
        problems
    }

    fn alert_problems(&self, status: &GetClusterStatusResponse) -> Vec<Problem> {
        let mut problems = Vec::new();
        for alert in &status.alerts {
            let subject = alert.subject.clone().unwrap_or_default();
            if BLOCKING_ALERTS.contains(&alert.condition()) && !self.skipped.contains(&subject.id) {
                // Tolerating a service also tolerates its alerts.
                let key = if subject.kind == "service" { &subject.id } else { &alert.id };
                problems.push(Problem::about(key, ProblemKind::Unhealthy, alert.summary.clone()));
            }
        }
        problems
    }

    fn operation_problems(&self, cluster: &Snapshot) -> Vec<Problem> {
        // The update of a broken service may never finish.
        let broken_services: BTreeSet<String> = cluster
            .services()
            .filter(|(service, _)| self.tolerated.contains(&service.id))
            .map(|(service, _)| format!("service {}", service.spec().name))
            .collect();

        let mut problems = Vec::new();
        for operation in &cluster.operations {
            let is_tolerated = operation.kind() == OperationKind::Update
                && broken_services.contains(&operation.subject);
            if operation.delays_upgrade && !is_tolerated {
                let text = format!("in progress: {}", operation.title_with_remedy());
                problems.push(Problem::new(ProblemKind::Busy, text));
            }
        }
        problems
    }

    fn node_problem(&self, node: &Node) -> Option<Problem> {
        use ProblemKind::{Busy, Unavailable};

        let name = &node.spec().name;
        let is_manager = node.spec().role() == NodeRole::Manager;
        // The quorum needs even a skipped manager.
        if !is_manager && self.skipped.contains(&node.id) {
            return None;
        }

        let reason = node.status().unschedulable_reason.clone().unwrap_or_default();
        let down = "is down; see \"journalctl -u shoal\" on it";

        let (kind, text) = match (node.status().state(), reason.condition()) {
            (NodeState::Down, _) if is_manager => {
                (Unavailable, format!("{down}, and start, unlock or remove this manager"))
            }
            (NodeState::Down, _) => (Unavailable, format!("{down}, or use --skip {name}")),
            (NodeState::Unknown, _) => (Busy, "is reconnecting".to_owned()),
            (_, NodeCondition::Restarting | NodeCondition::HostShutdown) => {
                (Busy, "is restarting".to_owned())
            }
            (_, NodeCondition::DiskFull | NodeCondition::RaftLogUnwritable) => {
                (Unavailable, format!("cannot write to its disk: {}", reason.message))
            }
            _ if node.manager() == ManagerState::Joining => {
                (Busy, "is becoming a manager".to_owned())
            }
            _ if self.upgraded.contains(&node.id) && !plan::is_upgraded(node) => {
                (Unavailable, format!("has not reported version {VERSION}"))
            }
            _ => return None,
        };
        Some(Problem::new(kind, format!("node {name} {text}")))
    }

    /// Lists the failures to serve traffic that nodes report. Their alerts would come too late.
    fn traffic_problems(&self, nodes: &[Node]) -> Vec<Problem> {
        let mut problems = Vec::new();
        let mut add = |text: String, cause: &str| {
            let full = if cause.is_empty() { text.clone() } else { format!("{text}: {cause}") };
            problems.push(Problem::about(&text, ProblemKind::Unhealthy, full));
        };

        for node in nodes.iter().filter(|node| !self.skipped.contains(&node.id)) {
            let name = &node.spec().name;
            let status = node.status();
            let warnings = status.warnings.clone().unwrap_or_default();

            if !warnings.ingress.is_empty() {
                add(format!("node {name} cannot serve HTTP routes"), &warnings.ingress);
            }
            if warnings.unreachable_node_ids.iter().any(|id| !self.skipped.contains(id)) {
                add(format!("node {name} cannot reach all nodes; see \"ctl network check\""), "");
            }
            if let Some(failed) =
                status.encryption.as_ref().filter(|encryption| !encryption.error.is_empty())
            {
                add(format!("node {name} cannot encrypt its traffic"), &failed.error);
            }

            for conflict in status.port_conflicts.iter().filter(|conflict| !conflict.loopback) {
                add(
                    format!("published port {} is in use on node {name}", conflict.port),
                    &conflict.holder,
                );
            }
            for route in &warnings.failing_routes {
                add(
                    format!("requests to {}{} fail", route.host, route.path),
                    &format!("reported by node {name}"),
                );
            }
        }
        problems
    }

    /// Names the tasks that have stopped between two observations of a node, although their
    /// services were healthy and have not been updated, scaled, stopped or removed.
    pub(super) fn lost_tasks(
        &self,
        (cluster_before, tasks_before): (&Snapshot, &[Task]),
        (cluster_after, tasks_after): (&Snapshot, &[Task]),
    ) -> Vec<String> {
        let desired_version = |cluster: &Snapshot, task: &Task| {
            let (service, counts) =
                cluster.services().find(|(service, _)| service.id == task.service_id)?;
            Some((service.last_spec_version, service.run, counts.desired))
        };
        let is_running = |task: &Task| {
            task.status().state() == TaskState::Running
                && task.desired_state() == TaskState::Running
        };

        let is_lost = |task: &&Task| {
            let has_survived = tasks_after.iter().filter(|now| now.id == task.id).any(|now| {
                is_running(now) || now.moving || now.status().state() == TaskState::Complete
            });
            is_running(task)
                && !has_survived
                && !self.tolerated.contains(&task.service_id)
                && desired_version(cluster_before, task)
                    .is_some_and(|old| Some(old) == desired_version(cluster_after, task))
        };
        let lost = tasks_before.iter().filter(is_lost);
        lost.map(|task| format!("{}.{}", task.service_name, task.slot)).collect()
    }
}

fn quorum_problem(status: &GetClusterStatusResponse) -> Option<Problem> {
    let managers = status.managers.unwrap_or_default();
    let text = if status.leader.is_empty() {
        "the cluster has no leader".to_owned()
    } else if managers.healthy < managers.total {
        format!("{} of {} managers are reachable", managers.healthy, managers.total)
    } else {
        return None;
    };
    Some(Problem::new(ProblemKind::Unavailable, text))
}
