//! Verifies that new edge nodes can open the published ports. A private node does not bind them, so
//! a conflict shows only after the change.

use std::time::Duration;

use shoal_core::rules::edge;
use shoal_core::store::Store;
use tonic::Status;

use super::Api;

/// Time for a new edge node to open its ports and report conflicts. It does not report success.
const CONFLICT_TIMEOUT: Duration = Duration::from_secs(2);

impl Api {
    /// Waits for the conflicts of the edge nodes that `after` adds, so that the client's next change
    /// is checked against them. Returns a port that was served `before` and that no node serves now.
    pub(super) async fn await_edge_nodes(&self, before: &Store, after: &Store) -> Option<String> {
        if !edge::opens_ports(before, after) {
            return None;
        }
        let raft = &self.shared.raft;
        let is_lost = raft.store_until(|store| edge::lost_port(before, store).is_some());
        let _ = tokio::time::timeout(CONFLICT_TIMEOUT, is_lost).await;
        edge::lost_port(before, &raft.store())
    }

    /// Restores the constraints of `before` if the nodes that `after` selects cannot serve a port.
    pub(super) async fn verify_edge_nodes(
        &self,
        before: &Store,
        after: &Store,
    ) -> Result<(), Status> {
        let Some(port) = self.await_edge_nodes(before, after).await else { return Ok(()) };
        self.change_cluster(|_, state| {
            if state.edge_constraints == edge::constraints(after) {
                state.edge_constraints = edge::constraints(before).to_vec();
            }
            Ok(())
        })
        .await?;
        Err(Status::failed_precondition(format!(
            "the new edge nodes cannot serve {port}, so the previous edge nodes were restored; free \
             the port on the new nodes first, or select others"
        )))
    }
}
