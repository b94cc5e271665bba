//! Runs the control loops while this manager is the leader. This module only does I/O; the logic is
//! in `shoal_core::control`.

use std::time::{Duration, Instant, SystemTime};

use shoal_core::clock_random::Context;
use shoal_core::control_loops::Control;
use shoal_core::raft_membership;
use shoal_core::store::Store;
use tokio::sync::broadcast::error::{RecvError, TryRecvError};
use tokio::sync::watch;

use crate::bootstrap::Bootstrap;
use crate::dispatcher::Dispatcher;
use crate::raft::{Commit, ProposeError, Raft};
use crate::{alerts, ca_rotation, certificates, encryption, membership, random};

/// Maximum sleep while a timer is pending, because the wall clock may be adjusted.
const MAX_SLEEP: Duration = Duration::from_secs(60);
/// Retry delay after a storage error.
const RETRY_INTERVAL: Duration = Duration::from_secs(1);
/// Delay before retrying an oversized pass with a smaller batch.
const SHRINK_RETRY_DELAY: Duration = Duration::from_millis(10);
/// Extra heartbeat grace period after a forced recovery, because nodes first try the old managers'
/// addresses.
const RECOVERY_GRACE_PERIOD: Duration = Duration::from_secs(10);
/// Delay before restarting the leader tasks.
const RESTART_DELAY: Duration = Duration::from_millis(200);
/// How long a stopping leader waits for the leadership transfer.
const TRANSFER_TIMEOUT: Duration = Duration::from_secs(1);

/// Runs the leader tasks each time this manager is elected. Returns when Raft stops.
pub(crate) async fn run(
    raft: Raft,
    dispatcher: Dispatcher,
    mut bootstrap: Option<(Bootstrap, watch::Sender<bool>)>,
) {
    while raft.elected().await {
        tracing::info!(raft.term = raft.status().term, "leading");
        tokio::select! {
            () = lead(&raft, &dispatcher, &mut bootstrap) => {}
            () = raft.deposed() => {
                tracing::info!("lost leadership");
                continue;
            }
        }
        // A task exited, either because a proposal was rejected or because leadership was lost and
        // that is not visible yet.
        tokio::time::sleep(RESTART_DELAY).await;
    }
}

/// Runs all leader tasks. If one exits, leadership has probably been lost, so the others are
/// canceled.
async fn lead(
    raft: &Raft,
    dispatcher: &Dispatcher,
    bootstrap: &mut Option<(Bootstrap, watch::Sender<bool>)>,
) {
    let mut extra_grace = Duration::ZERO;
    if let Some((pending, bootstrapped)) = bootstrap {
        if pending.force_new_cluster {
            extra_grace = RECOVERY_GRACE_PERIOD;
        }
        match pending.commit(raft).await {
            Ok(()) => {
                bootstrapped.send_replace(true);
                *bootstrap = None;
            }
            Err(error) => {
                tracing::error!(%error, "cannot bootstrap the cluster; retrying");
                return tokio::time::sleep(RETRY_INTERVAL).await;
            }
        }
    }
    tokio::select! {
        () = control(raft) => {}
        () = alerts::run(raft) => {}
        () = membership::run(raft) => {}
        () = certificates::run(raft, dispatcher) => {}
        () = ca_rotation::run(raft) => {}
        () = encryption::run(raft) => {}
        () = dispatcher.watch_nodes(extra_grace) => {}
    }
}

/// Transfers leadership to an up-to-date manager, if there is one, and waits briefly for the
/// transfer.
pub(crate) async fn hand_over(raft: &Raft) {
    if !raft.is_leader() {
        return;
    }
    let own = raft.status().id;
    let Ok(caught_up) = raft.caught_up().await else { return };
    let wanted = raft_membership::desired_members(&raft.store());
    let voters = raft.members().voters;
    let fit = |id: &&u64| **id != own && caught_up.contains(id) && wanted.contains(id);
    let Some(successor) = voters.iter().find(fit) else { return };
    raft.transfer_leadership(*successor);
    // If the transfer times out, the other managers hold an election instead.
    let _ = tokio::time::timeout(TRANSFER_TIMEOUT, raft.deposed()).await;
}

async fn control(raft: &Raft) {
    let (mut store, mut commits) = raft.commits();
    let mut control = Control::new(&store);
    let origin = Instant::now();
    loop {
        let now = SystemTime::now();
        let mut random = random::bits;
        let mut context = Context { now, random: &mut random };
        let pass = control.run(&store, origin.elapsed(), &mut context);
        let mut wake_at = pass.wake_at;
        let mut changes = pass.changes;
        while !changes.is_empty() {
            match raft.propose(changes.clone()).await {
                Ok(_) => {
                    control.committed();
                    break;
                }
                Err(ProposeError::Conflict(conflict)) => {
                    tracing::debug!(%conflict, "control pass conflicted with a newer commit; retrying");
                    let left = control.handle_conflict(&store, changes, &conflict);
                    changes = left.unwrap_or_else(|| {
                        (store, commits) = raft.commits();
                        control.resync(&store);
                        Vec::new()
                    });
                    // Observe the conflicting commits before the next pass.
                    wake_at = Some(now);
                    continue;
                }
                Err(
                    ProposeError::NotLeader { .. }
                    | ProposeError::LeaderChanged
                    | ProposeError::Stopped,
                ) => return,
                Err(ProposeError::TooLarge { .. }) => {
                    control.shrink_batch();
                    control.resync(&store);
                    // Observe other commits in the meantime, since they may shrink the pass.
                    wake_at = Some(now + SHRINK_RETRY_DELAY);
                }
                Err(error @ (ProposeError::Storage(_) | ProposeError::Members(_))) => {
                    tracing::error!(%error, "the control loops cannot commit");
                    control.resync(&store);
                    wake_at = Some(now + RETRY_INTERVAL);
                }
            }
            break;
        }
        let sleep = wake_at.map(|at| at.duration_since(SystemTime::now()).unwrap_or_default());
        let sleep = sleep.map(|sleep| sleep.min(MAX_SLEEP));
        let next = tokio::select! {
            commit = commits.recv() => Some(commit),
            () = tokio::time::sleep(sleep.unwrap_or(Duration::MAX)), if sleep.is_some() => None,
        };
        // Advance `store` only together with the events that the loops observe.
        let mut next = match next {
            None => commits.try_recv(),
            Some(Ok(commit)) => Ok(commit),
            Some(Err(RecvError::Lagged(missed))) => Err(TryRecvError::Lagged(missed)),
            Some(Err(RecvError::Closed)) => Err(TryRecvError::Closed),
        };
        loop {
            match next {
                Ok(commit) => observe_commit(&mut control, &mut store, *commit),
                Err(TryRecvError::Lagged(_)) => {
                    (store, commits) = raft.commits();
                    control.resync(&store);
                }
                Err(TryRecvError::Empty) => break,
                Err(TryRecvError::Closed) => return,
            }
            next = commits.try_recv();
        }
    }
}

fn observe_commit(control: &mut Control, store: &mut Store, commit: Commit) {
    // The initial snapshot may already include this commit.
    if commit.index <= store.version() && !commit.from_snapshot {
        return;
    }
    match commit.from_snapshot {
        true => control.resync(&commit.store),
        false => control.observe(&commit.store, &commit.events),
    }
    *store = commit.store;
}
