//! Empties the notifiers' queues. Each notifier has its own task, so a dead endpoint delays no
//! other.

use std::collections::BTreeSet;
use std::time::{Duration, SystemTime};

use shoal_core::alert::outbox::{self, Batch};
use shoal_core::store::{Notifier, Store};
use shoal_proto::NotifierId;
use tokio::task::JoinSet;
use tokio::time::sleep;

use super::webhook::{self, WebhookError};
use crate::raft::{ProposeError, Raft};
use crate::transaction;

/// How long a notification waits for others to share its message.
const GROUP_INTERVAL: Duration = Duration::from_secs(2);
/// Maximum delay between attempts. The delay doubles after each failure.
const MAX_RETRY_INTERVAL: Duration = Duration::from_secs(60);

/// Starts a task for each notifier. Returns when Raft stops.
pub(super) async fn run(raft: Raft) {
    let ids = |store: &Store| store.notifiers().map(|notifier| notifier.id).collect();
    let (mut tasks, mut started) = (JoinSet::new(), BTreeSet::new());
    loop {
        let current: BTreeSet<NotifierId> = ids(&raft.store());
        for id in current.difference(&started) {
            tasks.spawn(deliver(raft.clone(), *id));
        }
        started = current;
        while tasks.try_join_next().is_some() {}
        if !raft.store_until(|store| ids(store) != started).await {
            return;
        }
    }
}

/// Delivers a notifier's queue until the notifier is removed.
async fn deliver(raft: Raft, id: NotifierId) {
    let has_work = |store: &Store| {
        store.notifier(id).is_none_or(|notifier| !notifier.outbox.pending.is_empty())
    };
    let mut delay = GROUP_INTERVAL;
    while raft.store_until(has_work).await {
        sleep(delay).await;
        let Some(notifier) = raft.store().notifier(id).cloned() else { return };
        let Some(batch) = outbox::due(&notifier.outbox, SystemTime::now()) else { continue };
        let result = webhook::send(&raft, &notifier, &batch).await;
        delay = if result.is_ok() { GROUP_INTERVAL } else { MAX_RETRY_INTERVAL.min(delay * 2) };
        // Without the record, the next round would send the same message again.
        while record(&raft, id, &batch, &result).await.is_err() {
            sleep(GROUP_INTERVAL).await;
        }
    }
}

/// Stores the result of a delivery, unless it repeats the previous failure.
async fn record(
    raft: &Raft,
    id: NotifierId,
    batch: &Batch,
    result: &Result<(), WebhookError>,
) -> Result<(), ProposeError> {
    let committed = transaction::commit(raft, raft.store(), |store, context, changes| {
        let Some(old) = store.notifier(id) else { return Ok(()) };
        let mut new = Notifier::clone(old);
        match result {
            Ok(()) => outbox::acknowledge(&mut new.outbox, batch, context.now),
            Err(error) => new.outbox.error = error.to_string(),
        }
        if new != **old {
            changes.update(context, new);
        }
        Ok(())
    });
    committed.await.map(drop)
}
