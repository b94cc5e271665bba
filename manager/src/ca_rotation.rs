//! Rotates the cluster's root CA without downtime.
//!
//! First all nodes trust both CAs, then all get certificates from the new CA, and finally the old
//! CA is dropped. Each phase starts once every node has completed the previous one. A node that is
//! down blocks the rotation until it returns or is removed.

use std::time::{Duration, SystemTime};

use shoal_core::store::{Cluster, Object, Store};
use shoal_proto::v1::ClusterState;
use tokio::sync::broadcast::error::RecvError;

use crate::ca::{CaError, ClusterCa, ca_digests};
use crate::raft::{ProposeError, Raft};
use crate::transaction;

/// Delay before retrying a phase change that failed to commit.
const RETRY_DELAY: Duration = Duration::from_secs(1);
/// Number of rotations that an API token survives.
const MAX_FORMER_API_CERTIFICATES: usize = 16;

/// Stores an API certificate from the root CA that is about to be replaced, for the clients whose
/// tokens pin that root.
pub(crate) fn keep_api_certificate(
    state: &mut ClusterState,
    now: SystemTime,
) -> Result<(), CaError> {
    let certificate = ClusterCa::from_state(state)?.issue_api_cert(now)?;
    let former = &mut state.former_api_certificates;
    former.push(certificate);
    former.drain(..former.len().saturating_sub(MAX_FORMER_API_CERTIFICATES));
    Ok(())
}

/// Returns the names of the nodes that have not completed the current phase. Empty if no rotation
/// is in progress.
pub(crate) fn pending_nodes(store: &Store) -> Vec<String> {
    let Some(cluster) = store.cluster() else { return Vec::new() };
    if cluster.state.next_root.is_none() {
        return Vec::new();
    }
    let expected = ClusterCa::from_state(&cluster.state).map(|ca| ca_digests(ca.roots_pem()));
    let expected = expected.unwrap_or_default();
    let behind = store.nodes().filter(|node| node.description.trusted_roots != expected);
    behind.map(|node| node.spec.name.clone()).collect()
}

/// Returns the cluster state for the next phase, if all nodes have completed the current one.
fn next_phase(store: &Store) -> Option<ClusterState> {
    let mut state = store.cluster()?.state.clone();
    if state.next_root.is_none() || !pending_nodes(store).is_empty() {
        return None;
    }
    if state.next_root_issues {
        state.root = state.next_root.take();
        state.next_root_issues = false;
    } else {
        state.next_root_issues = true;
    }
    Some(state)
}

/// Advances root CA rotations until this manager loses leadership.
pub(crate) async fn run(raft: &Raft) {
    let mut commits = raft.commits().1;
    loop {
        let step = transaction::commit(raft, raft.store(), |store, context, changes| {
            let Some((cluster, state)) = store.cluster().zip(next_phase(store)) else {
                return Ok(None);
            };
            let done = state.next_root.is_none();
            changes.update(context, Cluster { state, ..(**cluster).clone() });
            Ok(Some(done))
        });
        match step.await {
            Ok((Some(done), _)) => {
                tracing::info!(done, "root CA rotation advanced");
                continue;
            }
            Ok((None, _)) => {}
            Err(ProposeError::Conflict(_) | ProposeError::Storage(_)) => {
                tokio::time::sleep(RETRY_DELAY).await;
                continue;
            }
            Err(_) => return,
        }
        loop {
            match commits.recv().await {
                Ok(commit) if !commit.touches(affects_rotation) => {}
                Ok(_) | Err(RecvError::Lagged(_)) => break,
                Err(RecvError::Closed) => return,
            }
        }
    }
}

fn affects_rotation(object: &Object) -> bool {
    matches!(object, Object::Node(_) | Object::Cluster(_))
}
