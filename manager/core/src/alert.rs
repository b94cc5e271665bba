//! Alerts: finds the cluster's problems, keeps one stored alert for each, and queues notifications.
//!
//! An alert and its notifications are committed together, so a leader change loses neither. To add
//! a condition, add a value to `AlertCondition` and report it in `conditions`.

pub mod archive;
mod cause;
mod conditions;
pub(crate) mod deploy_notice;
mod next_step;
pub mod notifier;
pub mod outbox;
mod planned;
pub mod protection;
pub mod sender;
pub mod silence;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use shoal_proto::api::time::{abs_diff, timestamp};
use shoal_proto::v1::{AlertCondition, Notification};
use shoal_proto::{AlertId, NodeId};

use crate::clock_random::Context;
use crate::store::{Alert, Changes, Object, Store};

pub use conditions::quorum_lost;

/// Maximum number of alerts that one pass raises or resolves, which bounds the size of a Raft entry.
const MAX_CHANGES: usize = 500;
/// Time without a recovery after which a problem no longer counts as recurring.
const FLAP_RESET_PERIOD: Duration = Duration::from_secs(2 * 3600);
/// Seconds for which the first, second, third and any later recovery is held back.
const RECOVERY_DELAYS: [u64; 4] = [0, 60, 600, 3600];

/// A condition and the ID of its subject.
type ProblemKey = (AlertCondition, String);

fn key(alert: &Alert) -> ProblemKey {
    (alert.condition, alert.subject.id.clone())
}

/// Returns whether the alert is announced again for each commit or image that its summary names.
fn is_per_version(condition: AlertCondition) -> bool {
    matches!(
        condition,
        AlertCondition::SyncFailed
            | AlertCondition::ApprovalRequired
            | AlertCondition::ImageUpdateFailed
    )
}

/// Returns whether `node` has a `host_error` alert about its agent, and no working notifier has yet
/// to receive it.
#[must_use]
pub fn has_announced_error(store: &Store, node: NodeId) -> bool {
    let wanted = (AlertCondition::HostError, node.to_string());
    let Some(alert) = store.alerts().find(|alert| key(alert) == wanted) else { return false };

    let findings = store.node(node).into_iter().flat_map(|node| node.status.findings());
    let mut urgent = findings.filter(|finding| conditions::is_urgent(finding));
    if !urgent.any(|finding| alert.facts.contains(&conditions::finding_fact(finding))) {
        return false;
    }

    let id = alert.id.to_string();
    let working = store.notifiers().filter(|notifier| notifier.outbox.error.is_empty());
    let pending = working.flat_map(|notifier| &notifier.outbox.pending);
    !pending.filter_map(|notification| notification.alert.as_ref()).any(|queued| queued.id == id)
}

/// The leader's timers. Losing them only delays a new alert or hastens a recovery message.
#[derive(Debug, Clone, Default)]
pub struct Evaluator {
    /// When each current problem was first seen, plus the time for which it was expected.
    first_seen: BTreeMap<ProblemKey, SystemTime>,
    last_pass: Option<SystemTime>,
    interruptions: planned::Interruptions,
    failed_checks: conditions::FailedChecks,
    /// How often each recent problem has ended, and when it last did.
    recoveries: BTreeMap<ProblemKey, (usize, SystemTime)>,
    /// Whether the alerts about other objects than nodes stay as they are.
    reads_only_nodes: bool,
}

impl Evaluator {
    /// Creates an evaluator that reads only nodes, so that no service or stack can stall or crash it.
    #[must_use]
    pub fn for_nodes() -> Self {
        Self { reads_only_nodes: true, ..Self::default() }
    }

    /// Returns whether a later pass can have a different result although its inputs are unchanged.
    #[must_use]
    pub fn depends_on_time(&self) -> bool {
        !self.first_seen.is_empty()
    }

    /// Raises, updates and resolves alerts. `unreachable` holds the Raft IDs of the managers that
    /// the leader cannot reach. Returns the state to continue with once `changes` are committed.
    #[must_use]
    pub fn run(
        &self,
        store: &Store,
        unreachable: &BTreeSet<u64>,
        context: &mut Context<'_>,
        changes: &mut Changes,
    ) -> Self {
        let now = context.now;
        let mut next = Self {
            first_seen: BTreeMap::new(),
            recoveries: self.recoveries.clone(),
            last_pass: Some(now),
            interruptions: planned::Interruptions::default(),
            failed_checks: conditions::FailedChecks::default(),
            reads_only_nodes: self.reads_only_nodes,
        };
        let elapsed = self.last_pass.and_then(|at| now.duration_since(at).ok()).unwrap_or_default();
        next.recoveries.retain(|_, (_, at)| abs_diff(now, *at) < FLAP_RESET_PERIOD);

        let mut active: BTreeMap<_, _> = store.alerts().map(|alert| (key(alert), alert)).collect();
        let problems = if self.reads_only_nodes {
            conditions::scan_nodes(store, &active, unreachable, now)
        } else {
            next.interruptions = self.interruptions.updated(store, now);
            next.failed_checks = self.failed_checks.updated(store, now);
            let Self { interruptions, failed_checks, .. } = &next;
            conditions::scan(store, &active, unreachable, interruptions, failed_checks, now)
        };

        let mut notifications = Vec::new();
        for (key, problem) in problems {
            let has_news = active.get(&key).is_some_and(|old| problem.has_news(old));
            let conditions::Problem { alert, grace_period, is_expected, .. } = problem;
            let excused = if is_expected { elapsed } else { Duration::ZERO };
            let since = self.first_seen.get(&key).map_or(now, |since| now.min(*since + excused));

            match active.remove(&key) {
                // The batch is full; a later pass handles this problem.
                _ if changes.as_slice().len() >= MAX_CHANGES => {}
                Some(old) => {
                    notifications.extend(refresh(store, old, alert, has_news, context, changes))
                }
                None if !is_expected && abs_diff(now, since) >= grace_period => {
                    notifications.extend(raise(store, alert, context, changes));
                }
                // The problem is expected, or still within its grace period.
                None => {}
            }
            next.first_seen.insert(key, since);
        }

        // The alerts that are left in `active` have no problem anymore, and are resolved.
        for (key, alert) in active.into_iter().take(MAX_CHANGES) {
            changes.delete(&Object::Alert(Arc::clone(alert)));
            archive::add(alert, context, changes);
            if alert.silenced {
                continue;
            }
            notifications.push(Notification {
                resolved_at: Some(context.stamp()),
                not_before: next.record_recovery(key, now).map(timestamp),
                ..outbox::raised(alert)
            });
        }

        outbox::publish(store, &notifications, context, changes);
        next
    }

    /// Counts the end of a problem. Returns when to announce it, or `None` for immediately.
    fn record_recovery(&mut self, key: ProblemKey, now: SystemTime) -> Option<SystemTime> {
        // Delaying this recovery message would hide the alert about the next commit or image.
        if is_per_version(key.0) {
            return None;
        }
        let earlier = self.recoveries.get(&key).map_or(0, |(count, _)| *count);
        self.recoveries.insert(key, (earlier + 1, now));
        let delay = RECOVERY_DELAYS[earlier.min(RECOVERY_DELAYS.len() - 1)];
        (delay > 0).then(|| now + Duration::from_secs(delay))
    }
}

/// Replaces the active alert `old` with `alert`. Returns a notification if the alert must be
/// announced now, because its silence has ended or it has something new to say.
fn refresh(
    store: &Store,
    old: &Alert,
    mut alert: Alert,
    has_news: bool,
    context: &Context<'_>,
    changes: &mut Changes,
) -> Option<Notification> {
    alert.id = old.id;
    alert.meta = old.meta.clone();
    let is_covered = silence::covers(store, &alert, context.now);
    alert.silenced = old.silenced && is_covered;

    let is_new = is_per_version(alert.condition) && alert.summary != old.summary;
    let is_due = old.silenced || is_new || has_news;
    let notification = (is_due && !is_covered).then(|| outbox::raised(&alert));

    if alert != *old {
        changes.update(context, alert);
    }
    notification
}

/// Stores a new alert. Returns its notification, unless it is silenced.
fn raise(
    store: &Store,
    mut alert: Alert,
    context: &mut Context<'_>,
    changes: &mut Changes,
) -> Option<Notification> {
    alert.id = AlertId::from_random(context.bits());
    alert.meta.created_at = context.stamp();
    alert.silenced = silence::covers(store, &alert, context.now);

    let notification = (!alert.silenced).then(|| outbox::raised(&alert));
    changes.create(context, alert);
    notification
}

#[cfg(test)]
mod tests;
