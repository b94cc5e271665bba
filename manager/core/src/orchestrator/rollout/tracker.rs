//! Combines the rollouts of several services into one result, which depends on elapsed time.

use std::collections::BTreeSet;
use std::time::{Duration, SystemTime};

use shoal_proto::ServiceId;
use shoal_proto::v1::{RolloutState, RolloutStatus, ServiceProgress, VolumeOperationKind};

use super::{RolloutOutcome, RolloutTarget};
use crate::ingress::health::describe_closed_moved_ports;
use crate::orchestrator::new_ports::{self, PORT_CONFLICT_TIMEOUT};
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
    /// When the current port conflicts or closed ports fail the rollout.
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
        Self { targets, ids, conversions: Vec::new(), monitor, fails_at: None, stable_at: None }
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
            Object::Revision(revision) => self.ids.contains(&revision.id.service),
            Object::Volume(volume) => self.conversions.contains(&volume.name),
            // A node going down causes rescheduling, and tasks wait for a recreated network.
            Object::Node(_) | Object::Network(_) => true,
            _ => false,
        }
    }

    /// Returns the current status.
    pub fn poll(&mut self, store: &Store, now: SystemTime, uptime: Duration) -> RolloutStatus {
        let CombinedStatus { mut status, mut waits_only_for_ports } =
            combine_services(store, &self.targets, now);
        let is_done = status.state() == RolloutState::Done;
        let closed_ports = if is_done { self.closed_ports(store) } else { Vec::new() };
        if !closed_ports.is_empty() {
            status.set_state(RolloutState::InProgress);
            status.reasons = closed_ports;
            waits_only_for_ports = true;
        }
        for name in &self.conversions {
            add_conversion(store, name, &mut status);
        }

        status.held |= status.state() == RolloutState::InProgress
            && super::own_time::is_held(store, &self.targets, &self.conversions, now);

        self.update_conflict_timer(waits_only_for_ports, uptime);
        if self.fails_at.is_some_and(|at| at <= uptime) {
            status.set_state(RolloutState::Failed);
            let hint = |target| super::port_rollback_hint(store, target);
            for hint in self.targets.iter().filter_map(hint) {
                status.reasons.push(hint.into_text(&mut status.remedies));
            }
        }

        let has_converged = status.state() == RolloutState::Done;
        self.update_monitor_timer(has_converged, store, now, uptime);
        if self.stable_at.is_some_and(|at| at > uptime) {
            status.set_state(RolloutState::InProgress);
        }
        super::holds::add(store, &self.targets, now, &mut status);
        status
    }

    /// Describes the closed ports to which routes have moved without replacing the tasks.
    fn closed_ports(&self, store: &Store) -> Vec<String> {
        let services = self.ids.iter().filter_map(|id| store.service(*id));
        services.flat_map(|service| describe_closed_moved_ports(store, service)).collect()
    }

    /// Runs the conflict timeout for as long as the rollout waits only for ports.
    fn update_conflict_timer(&mut self, waits_only_for_ports: bool, uptime: Duration) {
        if !waits_only_for_ports {
            self.fails_at = None;
        } else if self.fails_at.is_none() {
            self.fails_at = Some(uptime + PORT_CONFLICT_TIMEOUT);
        }
    }

    /// Runs the monitor period for as long as all services stay converged.
    fn update_monitor_timer(
        &mut self,
        has_converged: bool,
        store: &Store,
        now: SystemTime,
        uptime: Duration,
    ) {
        if !has_converged {
            self.stable_at = None;
        } else if self.stable_at.is_none() {
            self.stable_at = Some(uptime + self.remaining_monitor_period(store, now));
        }
    }

    /// Returns the monitor period, less the time that the tasks have already been running.
    fn remaining_monitor_period(&self, store: &Store, now: SystemTime) -> Duration {
        let up_since =
            self.targets.iter().filter_map(|target| super::up_since(store, target)).max();
        match up_since {
            Some(since) => {
                self.monitor.saturating_sub(now.duration_since(since).unwrap_or_default())
            }
            // If nothing is running, nothing can exit.
            None => Duration::ZERO,
        }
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
    let has_mirror = volume.mirror.is_some();
    let wants_mirror = volume.mirror_bytes > 0;

    if operation.is_some_and(|operation| operation.is_running()) {
        if !has_failed {
            status.set_state(RolloutState::InProgress);
            status.reasons.push(format!("{volume} is being converted"));
        }
    } else if has_mirror != wants_mirror {
        if !has_failed {
            status.set_state(RolloutState::Failed);
            status.reasons.clear();
        }
        let error = operation.map(|operation| format!(": {}", operation.error)).unwrap_or_default();
        status.reasons.push(format!("{volume} was not converted, and keeps its data{error}"));
    }
}

/// The rollout status of all services together.
struct CombinedStatus {
    status: RolloutStatus,
    /// Whether the rollout is in progress only because of port conflicts that no rollback will end.
    waits_only_for_ports: bool,
}

/// Keeps a converged service in progress until the leader has confirmed its new ports, or a node has
/// reported `conflicts`.
fn with_port_confirmation(
    store: &Store,
    target: &RolloutTarget,
    outcome: RolloutOutcome,
    conflicts: &[String],
    now: SystemTime,
) -> RolloutOutcome {
    let is_unconfirmed = || {
        let service = store.service(target.service);
        service.is_some_and(|service| new_ports::awaits_confirmation(store, service, now))
    };
    if outcome == RolloutOutcome::Converged && conflicts.is_empty() && is_unconfirmed() {
        let reason = format!("{}: waiting for the nodes to open its new ports", target.name);
        return RolloutOutcome::InProgress(vec![reason]);
    }
    outcome
}

/// Evaluates the rollout of each service, and combines the outcomes.
fn combine_services(store: &Store, awaited: &[RolloutTarget], now: SystemTime) -> CombinedStatus {
    let mut status = RolloutStatus::default();
    let mut failures = Vec::new();
    let mut missing = Vec::new();
    let mut all_converged = true;
    let mut only_conflicts_remain = true;

    for service in awaited {
        let (outcome, progress) = super::evaluate(store, service, now);
        let update = store.service(service.service).map(|found| &found.update);
        let traffic = update.and_then(|update| update.traffic);
        status.services.extend(progress.map(|progress| ServiceProgress {
            name: service.name.clone(),
            up: progress.up as u64,
            running: progress.running as u64,
            next_start_at: progress.next_start_at,
            desired: progress.desired as u64,
            state: progress.state.into(),
            activity: progress.activity,
            warnings: super::warnings(store, service),
            hold: update.and_then(|update| update.hold),
            traffic: traffic.filter(|traffic| traffic.spec_version == service.spec_version),
        }));

        let conflicts = super::port_conflicts(store, service);
        let outcome = with_port_confirmation(store, service, outcome, &conflicts, now);
        let is_converged = outcome == RolloutOutcome::Converged;
        all_converged &= is_converged && conflicts.is_empty();
        only_conflicts_remain &= match conflicts.is_empty() {
            true => is_converged,
            // The failure is reported once the rollback finishes.
            false => !super::awaits_port_rollback(store, service),
        };

        if let Some(found) = store.service(service.service).filter(|_| !is_converged) {
            for remedy in super::remedies(store, found) {
                remedy.add_to(&mut status.remedies);
            }
        }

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
    status.killed_tasks = super::kills::killed_tasks(store, awaited);
    let waits_only_for_ports = state == RolloutState::InProgress && only_conflicts_remain;
    CombinedStatus { status, waits_only_for_ports }
}
