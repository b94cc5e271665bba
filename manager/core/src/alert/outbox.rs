//! The queue of a notifier's undelivered notifications.
//!
//! A notification is removed only after its delivery, so each is sent at least once. The recovery
//! of a recurring problem is held back, and is withdrawn if the problem returns in the meantime.
//! That bounds the messages about a flapping service without ever delaying bad news.

use std::time::SystemTime;

use shoal_proto::api::time::{system_time, timestamp};
use shoal_proto::v1::{Notification, Outbox};

use crate::store::{Alert, Notifier};

/// Maximum length of the queue. The oldest notifications beyond it are only counted.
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
    Notification { alert: Some(alert.into()), resolved_at: None, not_before: None }
}

fn is_held(notification: &Notification, now: SystemTime) -> bool {
    notification.not_before.as_ref().is_some_and(|at| system_time(at) > now)
}

fn problem(notification: &Notification) -> Option<(i32, &str)> {
    let alert = notification.alert.as_ref()?;
    Some((alert.condition, &alert.subject.as_ref()?.id))
}

/// Queues notifications, without the alerts' details unless the notifier has asked for them.
pub(super) fn enqueue(notifier: &mut Notifier, notifications: &[Notification], now: SystemTime) {
    let outbox = &mut notifier.outbox;
    for mut new in notifications.iter().cloned() {
        if let Some(alert) = new.alert.as_mut().filter(|_| !notifier.include_output) {
            alert.detail.clear();
        }
        // A recovery that is already due may be in flight, so it cannot be withdrawn.
        let is_withdrawn = |old: &Notification| is_held(old, now) && problem(old) == problem(&new);
        match outbox.pending.iter().position(is_withdrawn) {
            Some(index) => drop(outbox.pending.remove(index)),
            None => outbox.pending.push(new),
        }
        if outbox.pending.len() > MAX_PENDING {
            outbox.pending.remove(0);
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
