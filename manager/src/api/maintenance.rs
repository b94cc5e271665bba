//! Turns maintenance pages on and off.

use std::time::Duration;

use shoal_core::ingress::maintenance::{self, MaintenanceError};
use shoal_proto::v1::{NodeState, SetMaintenanceRequest, SetMaintenanceResponse};
use tonic::Status;

use super::Api;
use super::error::not_found;

/// How long a request waits for the nodes to apply its change.
pub(super) const APPLY_TIMEOUT: Duration = Duration::from_secs(10);

impl Api {
    pub(super) async fn change_maintenance(
        &self,
        request: &SetMaintenanceRequest,
    ) -> Result<SetMaintenanceResponse, Status> {
        let changed = self.change(|store, context, changes| {
            maintenance::set(store, request, context, changes).map_err(to_status)
        });
        let (mut response, store) = changed.await?;
        let applied = self.shared.dispatcher.applied_by_all(store.version());
        if tokio::time::timeout(APPLY_TIMEOUT, applied).await.is_err() {
            let warning = "not all nodes have applied the change yet; check the nodes (\"ctl node \
                 ls\")";
            response.warnings.push(warning.to_owned());
        }
        let store = self.shared.raft.store();
        for node in shoal_core::rules::edge::nodes(&store) {
            if node.status.state() != NodeState::Ready {
                let name = &node.spec.name;
                let warning =
                    format!("node {name} is not ready, and applies the change when it returns");
                response.warnings.push(warning);
            }
        }
        Ok(response)
    }
}

fn to_status(error: MaintenanceError) -> Status {
    let message = error.to_string();
    match error {
        MaintenanceError::Lookup(error) => not_found(error),
        MaintenanceError::UnknownHost { .. } => Status::not_found(message),
        MaintenanceError::Invalid(_)
        | MaintenanceError::SharedHost(_)
        | MaintenanceError::TooLarge => Status::invalid_argument(message),
    }
}
