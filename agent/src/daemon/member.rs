//! Runs the node as a member of its cluster, either as a worker or as a manager.

use std::convert::Infallible;
use std::sync::Arc;

use anyhow::bail;
use shoal_engine::{Node, Tasks};
use shoal_manager::ca::Credentials;
use shoal_manager::keys::UnlockKey;
use tokio::sync::{mpsc, watch};
use tokio_util::task::AbortOnDropHandle;

use crate::api::UnlockAttempt;
use crate::cluster::managers::Managers;
use crate::cluster::membership::{self, LoadOutcome, Membership, MembershipReconciler, NodeDir};
use crate::cluster::role::RoleHandle;
use crate::config::Config;
use crate::host::identity::Identity;
use crate::session;

/// Loads the stored membership. A locked manager waits for its unlock key.
pub(super) async fn load_membership(
    config: &Config,
    identity: &Identity,
    address: &str,
    role: &RoleHandle,
    attempts: &mut mpsc::Receiver<UnlockAttempt>,
) -> anyhow::Result<Membership> {
    let load = |key: Option<&UnlockKey>| membership::load(config, identity, address, key);
    if let LoadOutcome::Member(membership) = load(config.unlock_key.as_ref())? {
        return Ok(*membership);
    }

    tracing::warn!("this manager is locked; unlock it with \"ctl cluster unlock\"");
    role.lock();
    loop {
        // The service lives as long as the agent.
        let Some((key, reply)) = attempts.recv().await else { std::future::pending().await };
        let message = match load(Some(&key)) {
            Ok(LoadOutcome::Member(membership)) => {
                role.unlock();
                // The client may have disconnected.
                let _ = reply.send(Ok(()));
                return Ok(*membership);
            }
            Ok(LoadOutcome::Locked) => "the manager is still locked".to_owned(),
            Err(error) => format!("{error:#}"),
        };
        let _ = reply.send(Err(message));
    }
}

/// Runs the node as a worker or a manager. Returns only on failure.
pub(super) async fn run_member(
    config: &Config,
    membership: Membership,
    node: &Node,
    tasks: Arc<shoal_spawn::sync::Mutex<Tasks>>,
    role: &RoleHandle,
    managers: &Managers,
    credentials_tx: watch::Sender<Option<Credentials>>,
) -> anyhow::Result<Infallible> {
    let Membership { certificate, managers: addresses, manager } = membership;
    let dir = NodeDir::new(&config.data_dir);
    let credentials = Credentials::new(certificate);
    managers.set_addresses(addresses);

    match manager {
        Some(state) => role.start_manager(&dir, &credentials, state).await?,
        None => role.set_worker(),
    }
    credentials_tx.send_replace(Some(credentials.clone()));
    tracing::info!(node.id = %node.id, manager = role.raft_id().is_some(), "ready");

    // The session needs a task of its own. The futures below share one, so each is delayed whenever
    // another waits for the disk or a lock, even in `block_in_place`.
    let session = AbortOnDropHandle::new(shoal_spawn::task({
        let (node, managers) = (node.clone(), managers.clone());
        let (credentials, dir) = (credentials.clone(), dir.clone());
        async move { session::run(node, tasks, &managers, &credentials, &dir).await }
    }));

    let reconciler =
        MembershipReconciler { dir: dir.clone(), credentials: credentials.clone(), managers, role };
    let has_stuck_log = || role.has_stuck_log();
    tokio::select! {
        _ = session => {}
        () = reconciler.run() => {}
        () = node.monitor(&has_stuck_log) => {}
        () = role.wait_for_failure() => {}
    }
    // Exit, so that the service manager restarts the agent.
    bail!("the manager on this node has stopped; see the log for the cause")
}
