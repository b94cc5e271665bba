//! Rotates the cluster's root CA without downtime.
//!
//! First all nodes trust both CAs, then all get certificates from the new CA, and finally the old
//! CA is dropped. Each phase starts once every node has completed the previous one. A node that is
//! down blocks the rotation until it returns or is removed.

use std::time::SystemTime;

use shoal_core::store::{Changes, Cluster, Object, Store};
use shoal_proto::v1::ClusterState;

use crate::ca::{CaError, ClusterCa, ca_digests};
use crate::loops::{Loop, Now, Step};
use crate::raft::Commit;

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
    let state = &store.cluster()?.state;
    if state.next_root.is_none() || !pending_nodes(store).is_empty() {
        return None;
    }
    let mut state = state.clone();
    if state.next_root_issues {
        state.root = state.next_root.take();
        state.next_root_issues = false;
    } else {
        state.next_root_issues = true;
    }
    Some(state)
}

/// Advances root CA rotations.
#[derive(Default)]
pub(crate) struct RotationLoop {
    /// Whether the last proposed phase completes the rotation.
    is_done: bool,
}

impl Loop for RotationLoop {
    fn step(&mut self, store: &Store, now: &mut Now<'_>) -> Step {
        let mut changes = Changes::default();
        if let Some((cluster, state)) = store.cluster().zip(next_phase(store)) {
            self.is_done = state.next_root.is_none();
            changes.update(&now.context, Cluster { state, ..(**cluster).clone() });
        }
        Step::new(changes, None)
    }

    fn observe(&mut self, commit: &Commit) -> bool {
        commit.touches(|object| matches!(object, Object::Node(_) | Object::Cluster(_)))
    }

    fn committed(&mut self, commit: Option<&Commit>) {
        if commit.is_some() {
            tracing::info!(done = self.is_done, "root CA rotation advanced");
        }
    }
}
