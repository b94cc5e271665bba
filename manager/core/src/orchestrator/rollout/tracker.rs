//! Combines the rollouts of several services into one result, which depends on elapsed time.

use std::collections::BTreeSet;
use std::time::{Duration, SystemTime};

use shoal_proto::ServiceId;
use shoal_proto::v1::{RolloutState, RolloutStatus, ServiceProgress, VolumeOperationKind};

use super::{RolloutOutcome, RolloutTarget};
use crate::orchestrator::new_ports::{PORT_CONFLICT_TIMEOUT, PORT_REPORT_DELAY};
use crate::store::{Object, Store};

/// Maximum monitor period.
const MAX_MONITOR: Duration = Duration::from_secs(86_400);

/// Follows services until all have converged or one has failed. Its deadlines are uptimes, which
/// the caller reads from a monotonic clock.
#[derive(Debug)]
pub struct Tracker {
    targets: Vec<RolloutTarget>,
    ids: BTreeSet<ServiceId>,
    /// Names of the volumes whose conversions must succeed too.
    conversions: Vec<String>,
    monitor: Duration,
    /// When the nodes have had time to report conflicts on new ports.
    reported_at: Option<Duration>,
    /// When the current port conflicts fail the rollout.
    fails_at: Option<Duration>,
    /// When the monitor period ends, if all services have converged.
    stable_at: Option<Duration>,
}

impl Tracker {
    /// Creates a tracker for services that must stay converged for `monitor`.
    #[must_use]
    pub fn new(targets: Vec<RolloutTarget>, monitor: Duration) -> Self {
        let ids = targets.iter().map(|target| target.service).collect();
        let monitor = monitor.min(MAX_MONITOR);
        Self {
            targets,
            ids,
            conversions: Vec::new(),
            monitor,
            reported_at: None,
            fails_at: None,
            stable_at: None,
        }
    }

    /// Also waits until the named volumes have been copied onto their mirrors, or back.
    #[must_use]
    pub fn with_conversions(self, conversions: Vec<String>) -> Self {
        Self { conversions, ..self }
    }

    /// Returns whether a change to `object` can change the status.
    #[must_use]
    pub fn concerns(&self, object: &Object) -> bool {
        match object {
            Object::Service(service) => self.ids.contains(&service.id),
            Object::Task(task) => self.ids.contains(&task.service),
            Object::Volume(volume) => self.conversions.contains(&volume.name),
            // A node going down causes rescheduling, and tasks wait for a recreated network.
            Object::Node(_) | Object::Network(_) => true,
            _ => false,
        }
    }

    /// Returns the current status.
    pub fn poll(&mut self, store: &Store, now: SystemTime, uptime: Duration) -> RolloutStatus {
        let targets = &self.targets;
        let reported_at = *self.reported_at.get_or_insert_with(|| {
            let is_new = |target| super::has_new_ingress_port(store, target, now);
            if targets.iter().any(is_new) { uptime + PORT_REPORT_DELAY } else { uptime }
        });

        let (mut status, waits_for_ports) = evaluate(store, targets, now);
        self.conversions.iter().for_each(|name| add_conversion(store, name, &mut status));

        self.fails_at =
            waits_for_ports.then(|| self.fails_at.unwrap_or(uptime + PORT_CONFLICT_TIMEOUT));
        if self.fails_at.is_some_and(|at| at <= uptime) {
            status.set_state(RolloutState::Failed);
            let hint = |target| super::port_rollback_hint(store, target);
            status.reasons.extend(targets.iter().filter_map(hint));
        }

        // Time that the tasks have already been running counts toward the monitor period. If
        // nothing is running, nothing can exit.
        let end_of_monitor = || {
            let since = targets.iter().filter_map(|target| super::up_since(store, target)).max();
            let ran = since.map_or(MAX_MONITOR, |at| now.duration_since(at).unwrap_or_default());
            reported_at.max(uptime + self.monitor.saturating_sub(ran))
        };
        let has_converged = status.state() == RolloutState::Done;
        self.stable_at = has_converged.then(|| self.stable_at.unwrap_or_else(end_of_monitor));
        if self.stable_at.is_some_and(|at| at > uptime) {
            status.set_state(RolloutState::InProgress);
        }
        status
    }

    /// Returns the uptime at which the rollout ends, unless the store changes first.
    #[must_use]
    pub fn ends_at(&self) -> Option<Duration> {
        self.stable_at.or(self.fails_at)
    }
}

/// Keeps `status` in progress while the volume `name` is converted, and fails it if that has failed.
fn add_conversion(store: &Store, name: &str, status: &mut RolloutStatus) {
    let Some(volume) = store.volume_by_name(name) else { return };
    let operation = volume
        .operation
        .as_ref()
        .filter(|operation| operation.kind() == VolumeOperationKind::Convert);
    let has_failed = status.state() == RolloutState::Failed;

    if operation.is_some_and(|operation| operation.is_running()) {
        if !has_failed {
            status.set_state(RolloutState::InProgress);
            status.reasons.push(format!("{volume} is being converted"));
        }
    } else if volume.mirror.is_some() != (volume.mirror_bytes > 0) {
        if !has_failed {
            status.set_state(RolloutState::Failed);
            status.reasons.clear();
        }
        let error = operation.map(|operation| format!(": {}", operation.error)).unwrap_or_default();
        status.reasons.push(format!("{volume} was not converted, and keeps its data{error}"));
    }
}

/// Evaluates the combined rollout status of all services, and whether it waits only for ports.
fn evaluate(store: &Store, awaited: &[RolloutTarget], now: SystemTime) -> (RolloutStatus, bool) {
    let mut status = RolloutStatus::default();
    let mut failures = Vec::new();
    let mut missing = Vec::new();
    let mut all_converged = true;
    let mut others_converged = true;

    for service in awaited {
        let (outcome, progress) = super::evaluate(store, service, now);
        status.services.extend(progress.map(|progress| ServiceProgress {
            name: service.name.clone(),
            up: progress.up as u64,
            desired: progress.desired as u64,
            state: progress.state.into(),
            activity: progress.activity,
            warnings: super::warnings(store, service),
        }));

        let conflicts = super::port_conflicts(store, service);
        let is_converged = outcome == RolloutOutcome::Converged;
        all_converged &= is_converged && conflicts.is_empty();
        others_converged &= match conflicts.is_empty() {
            true => is_converged,
            // The failure is reported once the rollback finishes.
            false => !super::awaits_port_rollback(store, service),
        };

        match outcome {
            RolloutOutcome::Failed(reasons) => failures.extend(reasons),
            RolloutOutcome::InProgress(reasons) if conflicts.is_empty() => missing.extend(reasons),
            RolloutOutcome::InProgress(_) | RolloutOutcome::Converged => missing.extend(conflicts),
        }
    }

    let (state, reasons) = match (failures.is_empty(), all_converged) {
        (false, _) => (RolloutState::Failed, failures),
        (true, true) => (RolloutState::Done, Vec::new()),
        (true, false) => (RolloutState::InProgress, missing),
    };
    status.set_state(state);
    status.reasons = reasons;
    (status, state == RolloutState::InProgress && others_converged)
}
