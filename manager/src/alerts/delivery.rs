//! Empties the notifiers' queues. Each message is a job, so a dead endpoint delays no other.
//!
//! A heartbeat is an empty message that is always due. The next heartbeat waits until the last
//! is recorded, so a leader that cannot commit stops sending them.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use shoal_core::alert::notifier::heartbeat_interval;
use shoal_core::alert::outbox::{self, Batch};
use shoal_core::store::{Changes, Notifier, Object, Store};
use shoal_proto::NotifierId;
use shoal_proto::backoff::doubled;

use super::email::EmailError;
use crate::loops::{Environment, Jobs, Loop, NotifyError, Now, Step};
use crate::raft::Commit;

/// How long a notification waits for others to share its message.
const GROUP_INTERVAL: Duration = Duration::from_secs(2);
/// Maximum delay between attempts. The delay doubles after each failure.
const MAX_RETRY_INTERVAL: Duration = Duration::from_secs(60);
/// That maximum after a mail server's permanent refusal. Frequent failed logins lock an account.
const MAX_REFUSAL_INTERVAL: Duration = Duration::from_secs(15 * 60);

pub(crate) struct DeliveryLoop {
    env: Arc<dyn Environment>,
    /// The notifiers that have queued notifications or a message in flight.
    queues: BTreeMap<NotifierId, Queue>,
    messages: Jobs<(NotifierId, Batch, Result<(), NotifyError>)>,
}

struct Queue {
    delay: Duration,
    heartbeat_interval: Option<Duration>,
    /// Uptime of the next attempt, or `None` until the result of the current one is recorded.
    send_at: Option<Duration>,
}

impl DeliveryLoop {
    pub(crate) fn new(env: &Arc<dyn Environment>) -> Self {
        Self { env: Arc::clone(env), queues: BTreeMap::new(), messages: Jobs::new() }
    }

    /// Stores the results of deliveries, except those that repeat the previous failure.
    fn record(&self, store: &Store, now: &Now<'_>) -> Step {
        let mut changes = Changes::default();
        for (id, batch, result) in &self.messages.finished {
            let Some(old) = store.notifier(*id) else { continue };
            let mut new = Notifier::clone(old);
            if is_delivered(result) {
                outbox::acknowledge(&mut new.outbox, batch, now.context.now);
            }
            if let Err(error) = result {
                new.outbox.error = error.to_string();
            }
            if new != **old {
                changes.update(&now.context, new);
            }
        }
        Step::new(changes, Some(now.uptime))
    }
}

/// Returns whether anyone has received the message. Repeating it for the recipients that an email
/// has missed would flood the others.
fn is_delivered(result: &Result<(), NotifyError>) -> bool {
    let Err(error) = result else { return true };
    matches!(error.downcast_ref(), Some(EmailError::Partial { .. }))
}

/// Returns the delay before the attempt that follows one with this `result` and `delay`.
fn next_delay(result: &Result<(), NotifyError>, delay: Duration) -> Duration {
    match result {
        Err(error) if error.downcast_ref().is_some_and(EmailError::is_permanent) => {
            doubled(delay, 2, MAX_REFUSAL_INTERVAL)
        }
        _ if is_delivered(result) => GROUP_INTERVAL,
        _ => doubled(delay, 1, MAX_RETRY_INTERVAL),
    }
}

impl Loop for DeliveryLoop {
    fn step(&mut self, store: &Store, now: &mut Now<'_>) -> Step {
        if !self.messages.finished.is_empty() {
            return self.record(store, now);
        }

        let has_work = |notifier: &Notifier| {
            !notifier.outbox.pending.is_empty() || heartbeat_interval(notifier).is_some()
        };
        self.queues.retain(|id, queue| {
            queue.send_at.is_none()
                || store.notifier(*id).is_some_and(|notifier| has_work(notifier))
        });

        for notifier in store.notifiers().filter(|notifier| has_work(notifier)) {
            let new = Queue {
                delay: GROUP_INTERVAL,
                heartbeat_interval: heartbeat_interval(notifier),
                send_at: Some(now.uptime + GROUP_INTERVAL),
            };
            let queue = self.queues.entry(notifier.id).or_insert(new);
            let is_due = queue.send_at.is_some_and(|at| at <= now.uptime);
            if !is_due {
                continue;
            }
            queue.send_at = None;

            let heartbeat = queue.heartbeat_interval.map(|_| Batch::default());
            let Some(batch) = outbox::due(&notifier.outbox, now.context.now).or(heartbeat) else {
                queue.send_at = Some(now.uptime + queue.delay);
                continue;
            };
            let env = Arc::clone(&self.env);
            let notifier = Arc::clone(notifier);
            self.messages.start(async move {
                let result = env.notify(&notifier, &batch).await;
                (notifier.id, batch, result)
            });
        }

        let next = self.queues.values().filter_map(|queue| queue.send_at).min();
        next.map(Step::sleep_until).unwrap_or_default()
    }

    fn observe(&mut self, commit: &Commit) -> bool {
        commit.touches(|object| matches!(object, Object::Notifier(_)))
    }

    fn committed(&mut self, _: Option<&Commit>) {
        for (id, _, result) in self.messages.finished.drain(..) {
            let Some(queue) = self.queues.get_mut(&id) else { continue };
            queue.delay = next_delay(&result, queue.delay);
            let pause = match queue.heartbeat_interval {
                Some(interval) if result.is_ok() => interval,
                Some(interval) => interval.min(queue.delay),
                None => queue.delay,
            };
            queue.send_at = Some(self.env.uptime() + pause);
        }
    }

    fn poll_jobs(&mut self, context: &mut Context<'_>) -> Poll<()> {
        self.messages.poll(context)
    }
}
