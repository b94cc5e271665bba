//! Reports the loss of quorum. Nothing can be committed then, so each manager that has no leader
//! posts directly to the notifiers in its copy of the store.

use std::time::{Duration, SystemTime};

use futures_util::future::join_all;
use shoal_core::alert::outbox::{self, Batch};
use shoal_core::alert::{quorum_lost, silence};
use shoal_core::rules::node_shutdown;
use shoal_core::store::{Alert, Notifier};
use shoal_proto::AlertId;
use shoal_proto::api::time::timestamp;
use shoal_proto::v1::{NodeRole, Notification};
use tokio::time::{sleep, timeout};

use super::send;
use crate::linearizable_read::no_leader;
use crate::raft::{Leadership, Raft};
use crate::random;

/// How long a manager must lack a leader before it reports that.
const GRACE_PERIOD: Duration = Duration::from_secs(15);
const RETRY_INTERVAL: Duration = Duration::from_secs(10);
/// Number of attempts to send the recovery message.
const MAX_RECOVERY_ATTEMPTS: u32 = 6;

fn has_leader(leadership: Leadership) -> bool {
    !matches!(leadership, Leadership::Follower { leader: None })
}

/// Returns how long to wait for a leader, which is longer if host shutdowns explain its absence.
fn grace_period(raft: &Raft) -> Duration {
    let store = raft.store();
    let local_id = raft.status().id;
    let node = store.nodes().find(|node| node.raft_id.is_some_and(|id| id.get() == local_id));
    // The first manager that shut down has not seen the announcements of the others.
    let is_planned =
        node.is_some_and(|node| node.is_shutting_down()) || node_shutdown::suspends_quorum(&store);
    if is_planned { node_shutdown::RETURN_TIMEOUT } else { GRACE_PERIOD }
}

/// Returns this manager's alert, or `None` if it is joining or leaving and so has no vote.
pub(crate) fn alert(raft: &Raft, since: SystemTime) -> Option<Alert> {
    let store = raft.store();
    let local_id = raft.status().id;
    let node = store.nodes().find(|node| node.raft_id.is_some_and(|id| id.get() == local_id))?;
    let is_voter =
        node.spec.role() == NodeRole::Manager && raft.members().voters.contains(&local_id);
    let id = AlertId::from_random(random::bits());
    is_voter.then(|| quorum_lost(id, node, no_leader(raft).message(), since))
}

/// Reports each period without a leader. Returns when Raft stops.
pub(crate) async fn watch(raft: Raft) {
    while raft.leadership_until(|leadership| !has_leader(leadership)).await {
        let since = SystemTime::now();
        let overdue = async {
            // After a start, the store is still being loaded from the log.
            sleep(GRACE_PERIOD).await;
            sleep(grace_period(&raft).saturating_sub(GRACE_PERIOD)).await;
        };
        tokio::select! {
            is_running = raft.leadership_until(has_leader) => match is_running {
                true => continue,
                false => return,
            },
            () = overdue => {}
        }

        let Some(alert) = alert(&raft, since) else { continue };
        if silence::covers(&raft.store(), &alert, SystemTime::now()) {
            continue;
        }
        let mut notifiers: Vec<_> = raft.store().notifiers().cloned().collect();
        notifiers.retain(|notifier| outbox::is_wanted(notifier, &outbox::raised(&alert)));
        let mut reports = Vec::new();
        for notifier in &notifiers {
            reports.push(report(&raft, notifier, &alert));
        }
        join_all(reports).await;
    }
}

/// Sends the alert and, if it was delivered during the outage, the recovery.
async fn report(raft: &Raft, notifier: &Notifier, alert: &Alert) {
    let batch = |resolved_at| Batch {
        notifications: vec![Notification { resolved_at, ..outbox::raised(alert) }],
        omitted: 0,
    };
    while send(raft, notifier, &batch(None)).await.is_err() {
        if timeout(RETRY_INTERVAL, raft.leadership_until(has_leader)).await.is_ok() {
            return;
        }
    }
    if !raft.leadership_until(has_leader).await {
        return;
    }
    let recovery = batch(Some(timestamp(SystemTime::now())));
    for _ in 0..MAX_RECOVERY_ATTEMPTS {
        if send(raft, notifier, &recovery).await.is_ok() {
            return;
        }
        sleep(RETRY_INTERVAL).await;
    }
}
