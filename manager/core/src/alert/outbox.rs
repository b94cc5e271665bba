//! The queue of a notifier's undelivered notifications.
//!
//! A notification is removed only after its delivery, so each is sent at least once. The recovery
//! of a recurring problem is held back, and is withdrawn if the problem returns in the meantime.
//! That bounds the messages about a flapping service without ever delaying bad news.

use std::time::SystemTime;

use shoal_proto::NotifierId;
use shoal_proto::api::time::{system_time, timestamp};
use shoal_proto::v1::{AlertSeverity, Notification, NotifierKind, NotifierOptions, Outbox};

use crate::clock_random::Context;
use crate::store::{Alert, Changes, Notifier, Store};

/// Maximum length of the queue. Beyond it, the oldest deploys and then alerts are only counted.
const MAX_PENDING: usize = 100;

/// The notifications that are sent as one message.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct Batch {
    /// The notifications, oldest first.
    pub notifications: Vec<Notification>,
    /// The number of further notifications that did not fit into the queue.
    pub omitted: u64,
}

/// Returns the notification that announces `alert`.
#[must_use]
pub fn raised(alert: &Alert) -> Notification {
    Notification { alert: Some(alert.view()), ..Notification::default() }
}

fn is_held(notification: &Notification, now: SystemTime) -> bool {
    notification.not_before.as_ref().is_some_and(|at| system_time(at) > now)
}

fn problem(notification: &Notification) -> Option<(i32, &str)> {
    let alert = notification.alert.as_ref()?;
    Some((alert.condition, &alert.subject.as_ref()?.id))
}

/// Returns whether `options` select the messages about `stack`. An empty name stands for what belongs
/// to no stack, such as a node.
pub(super) fn follows(options: &NotifierOptions, stack: &str) -> bool {
    let is_included = stack.is_empty() && options.include_cluster;
    is_included || options.stacks.is_empty() || options.stacks.iter().any(|name| name == stack)
}

/// Returns whether a notification passes the notifier's filters.
#[must_use]
pub fn is_wanted(notifier: &Notifier, notification: &Notification) -> bool {
    if notifier.kind == NotifierKind::Heartbeat {
        return false;
    }

    let options = &notifier.options;
    let has_stack = |stack: &String| follows(options, stack);
    match (&notification.alert, &notification.deploy) {
        (Some(alert), _) => {
            alert.severity() >= options.min_severity()
                && alert.subject.as_ref().is_some_and(|subject| has_stack(&subject.stack))
        }
        (None, Some(deploy)) => options.deploys && has_stack(&deploy.stack),
        (None, None) => {
            options.min_severity() < AlertSeverity::Critical
                && notification.image.as_ref().is_some_and(|image| has_stack(&image.stack))
        }
    }
}

/// Queues notifications for every notifier that wants them. Call it once per change set.
pub(crate) fn publish(
    store: &Store,
    notifications: &[Notification],
    context: &Context<'_>,
    changes: &mut Changes,
) {
    for old in store
        .notifiers()
        .filter(|notifier| notifications.iter().any(|new| is_wanted(notifier, new)))
    {
        let mut notifier = Notifier::clone(old);
        enqueue(&mut notifier, notifications, context.now);
        changes.update(context, notifier);
    }
}

/// Queues the wanted notifications, without their details unless the notifier has asked for them.
pub(super) fn enqueue(notifier: &mut Notifier, notifications: &[Notification], now: SystemTime) {
    for mut new in notifications.iter().cloned() {
        if !is_wanted(notifier, &new) {
            continue;
        }

        let outbox = &mut notifier.outbox;
        if !notifier.include_output
            && let Some(deploy) = &mut new.deploy
        {
            deploy.detail.clear();
        }
        if !notifier.include_output
            && let Some(alert) = &mut new.alert
        {
            alert.detail.clear();
        }

        // A recovery that is already due may be in flight, so it cannot be withdrawn.
        let is_withdrawn = |old: &Notification| is_held(old, now) && problem(old) == problem(&new);
        match outbox.pending.iter().position(is_withdrawn) {
            Some(index) => drop(outbox.pending.remove(index)),
            None => outbox.pending.push(new),
        }
        if outbox.pending.len() > MAX_PENDING {
            let deploy = outbox.pending.iter().position(|old| old.alert.is_none());
            outbox.pending.remove(deploy.unwrap_or(0));
            outbox.omitted += 1;
        }
    }
}

/// Returns the notifications to send now, if there are any.
#[must_use]
pub fn due(outbox: &Outbox, now: SystemTime) -> Option<Batch> {
    let due = outbox.pending.iter().filter(|notification| !is_held(notification, now));
    let batch = Batch { notifications: due.cloned().collect(), omitted: outbox.omitted };
    (batch != Batch::default()).then_some(batch)
}

/// Removes a delivered batch from the queue.
pub fn acknowledge(outbox: &mut Outbox, batch: &Batch, now: SystemTime) {
    outbox.pending.retain(|notification| !batch.notifications.contains(notification));
    outbox.omitted = outbox.omitted.saturating_sub(batch.omitted);
    outbox.delivered_at = Some(timestamp(now));
    outbox.error.clear();
}

/// Records the result of a test message like that of any delivery. `error` says why it has failed.
pub fn record_test(
    store: &Store,
    id: NotifierId,
    error: Option<&String>,
    context: &Context<'_>,
    changes: &mut Changes,
) {
    // A paused cluster sends nothing, which says nothing about the notifier.
    let Some(old) = store.notifier(id).filter(|_| !store.is_paused()) else { return };

    let mut notifier = Notifier::clone(old);
    match error {
        Some(error) => notifier.outbox.error.clone_from(error),
        None => acknowledge(&mut notifier.outbox, &Batch::default(), context.now),
    }
    changes.update(context, notifier);
}
