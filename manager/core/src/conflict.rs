//! Derives what is running on a stack from its records, and decides what a new operation does about
//! it. No lock is stored, so none can outlive its operation.
//!
//! An [`Activity`] is an operation in its current [`Stage`]. A [`Request`] concerns only the
//! activities whose [`Scope`] overlaps its own, and [`decision`] judges each such pair. A
//! [`Standing`] state, such as a cutover, is no operation, and [`restriction`] says what it blocks.
//! Reconciliation, including failover and the shutdown of a host, never asks.

pub mod admission;
mod backups;
#[cfg(test)]
mod design_page_tests;
#[cfg(test)]
mod pair_tests;
mod scope;
mod stacks;
mod standing;
mod table;
mod volumes;

use std::collections::BTreeMap;
use std::time::{Duration, SystemTime};

pub use shoal_proto::api::operation::WAIT_TIMEOUT;
use shoal_proto::api::time::{abs_diff, system_time};
use shoal_proto::v1::{Operation, OperationKind};
use shoal_proto::{BackupId, ServiceId, StackId, TaskId, Timestamp, VolumeId};

pub use scope::Scope;
pub(crate) use stacks::is_migration;
pub use standing::{Obstacle, check_standing, hold};
pub(crate) use standing::{is_changing_primary, is_stack_stopped};
pub use table::{Action, Decision, Restriction, Stage, Standing, decision, restriction};

use crate::store::{Stack, Store};

/// Interval at which a waiter asks again without a change to the store, because stages also end
/// with time.
pub const RECHECK_INTERVAL: Duration = Duration::from_secs(1);

/// An operation that is running, or a backup that is waiting.
#[derive(Debug, Clone, PartialEq)]
pub struct Activity {
    /// The column of the table.
    pub stage: Stage,
    /// The objects that the operation needs undisturbed.
    pub scope: Scope,
    /// The record that it is derived from.
    pub record: Record,
    /// The description for users. It does not say what the operation waits for.
    pub operation: Operation,
}

/// The record that holds the state of an [`Activity`].
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub enum Record {
    /// The stack's rollout.
    Rollout(StackId),
    /// The latest sync of the named stack's Git source.
    Sync(String),
    /// The task of a migration.
    Task(TaskId),
    /// The service's update or run state.
    Service(ServiceId),
    /// The stack's removal.
    Removal(StackId),
    /// The latest restore of the named stack.
    Restore(String),
    /// The volume operation with this ID.
    VolumeOperation(String),
    /// A backup run.
    BackupRun(BackupId),
    /// The backup that the volume's own schedule has made due.
    BackupSchedule(VolumeId),
}

/// An operation that is about to start, or to take a step that stops services.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Request {
    /// The row of the table.
    pub action: Action,
    /// The objects that the operation disturbs or reads.
    pub scope: Scope,
}

/// The precondition before a [`Request`] is carried out.
#[derive(Debug, Clone, PartialEq)]
#[must_use]
pub enum Turn {
    /// Nothing is in the way.
    Proceed,
    /// These activities must be canceled in the same commit.
    Replace(Vec<Activity>),
    /// This activity must first end, or reach another stage.
    Wait(Box<Activity>),
    /// This activity makes the request fail.
    Refuse(Box<Activity>),
}

impl Turn {
    /// Returns the activity that delays or refuses the request.
    #[must_use]
    pub fn blocker(self) -> Option<Activity> {
        match self {
            Self::Proceed | Self::Replace(_) => None,
            Self::Wait(activity) | Self::Refuse(activity) => Some(*activity),
        }
    }
}

/// Judges requests that are carried out together. A refusal takes precedence over a wait, and
/// nothing is replaced until no wait remains.
pub fn turn(store: &Store, requests: &[Request], now: SystemTime) -> Turn {
    let mut awaited = None;
    let mut replaced = Vec::new();
    for request in requests {
        for activity in overlapping(store, &request.scope, now) {
            match decision(request.action, activity.stage) {
                Decision::Proceed | Decision::Supersede => {}
                Decision::Replace if replaced.contains(&activity) => {}
                Decision::Replace => replaced.push(activity),
                Decision::Wait => awaited = awaited.or(Some(activity)),
                Decision::Refuse => return Turn::Refuse(Box::new(activity)),
            }
        }
    }

    match awaited {
        Some(activity) => Turn::Wait(Box::new(activity)),
        None if replaced.is_empty() => Turn::Proceed,
        None => Turn::Replace(replaced),
    }
}

/// Returns whether `stack` is being removed, and that refuses `action`.
pub(crate) fn is_refused_by_removal(action: Action, stack: &Stack) -> bool {
    stack.removing && decision(action, Stage::Removal) == Decision::Refuse
}

/// Returns the activity that delays the next step of the running operation `own`.
#[must_use]
pub fn step_blocker(
    store: &Store,
    own: &Record,
    request: &Request,
    now: SystemTime,
) -> Option<Activity> {
    overlapping(store, &request.scope, now).into_iter().find(|activity| {
        activity.record != *own && decision(request.action, activity.stage) == Decision::Wait
    })
}

/// Returns the activities that overlap `scope`, in the order of [`Stage`].
#[must_use]
pub fn overlapping(store: &Store, scope: &Scope, now: SystemTime) -> Vec<Activity> {
    let mut found = Vec::new();
    for stack in &scope.stacks {
        found.extend(stacks::of_stack(store, stack, now));
        found.extend(backups::due(store, stack, now));
    }
    found.extend(volumes::operations(store, scope.related_volumes(store).into_values()));

    found.retain(|activity| activity.scope.overlaps(scope));
    found.sort_by_key(|activity| activity.stage);
    found
}

/// Returns the activities of the whole cluster, oldest first.
#[must_use]
pub fn all(store: &Store, now: SystemTime) -> Vec<Activity> {
    let deployed = store.stacks().map(|stack| stack.spec.name.as_str());
    let synced = store.git_sources().map(|source| source.status.stack.as_str());
    let restored = store.restores().map(|restore| restore.status.stack.as_str());

    let mut found = volumes::operations(store, store.busy_volumes());
    found.extend(backups::all(store));
    for stack in std::collections::BTreeSet::from_iter(deployed.chain(synced).chain(restored)) {
        found.extend(stacks::of_stack(store, stack, now));
    }
    for service in store.services().filter(|service| service.stack.is_none()) {
        found.extend(stacks::of_service(store, service, now));
    }

    let by_age = found.into_iter().map(|activity| {
        let started_at = activity.operation.started_at.as_ref().map(system_time);
        ((started_at, activity.operation.id.clone(), activity.record.clone()), activity)
    });
    BTreeMap::from_iter(by_age).into_values().collect()
}

impl Activity {
    /// Completes `operation` with what follows from the stage and the scope.
    fn new(stage: Stage, scope: Scope, record: Record, operation: Operation) -> Self {
        let operation = Operation {
            stacks: scope.stacks.iter().cloned().collect(),
            delays_upgrade: decision(Action::Upgrade, stage) == Decision::Wait,
            ..operation
        };
        Self { stage, scope, record, operation }
    }
}

/// Describes an operation that can be canceled. `key` distinguishes it from others of its kind.
fn describe(
    kind: OperationKind,
    key: &str,
    subject: String,
    started_at: Option<Timestamp>,
) -> Operation {
    Operation {
        id: format!("{}-{key}", kind.to_string().replace(' ', "-")),
        kind: kind.into(),
        subject,
        started_at,
        cancelable: true,
        ..Operation::default()
    }
}

fn is_within(time: Option<Timestamp>, period: Duration, now: SystemTime) -> bool {
    time.is_some_and(|time| abs_diff(now, system_time(&time)) < period)
}
