//! Control API handlers for volume records.

use std::time::SystemTime;

use shoal_core::node::{self, ReclaimError};
use shoal_core::rules::lockout::lockout;
use shoal_core::rules::lookup;
use shoal_core::volume::{self, VolumeError, recovered};
use shoal_core::{mirror, view};
use shoal_proto::StatusExt;
use shoal_proto::v1::{
    AdoptVolumeRequest, ClusterVolume, ErrorReason, NodeState, ReclaimNodeRequest,
    ReclaimNodeResponse, VerifyVolumeRequest,
};
use tonic::Status;

use super::Api;
use super::error::not_found;

fn to_status(error: VolumeError) -> Status {
    let refused = Status::failed_precondition(error.to_string());
    match error {
        VolumeError::Lookup(error) => not_found(error),
        VolumeError::InUse { name, .. } => refused.with_object(ErrorReason::InUse, "volume", &name),
        VolumeError::Loss(_) => refused.with_reason(ErrorReason::DataAtRisk),
        _ => refused,
    }
}

impl Api {
    pub(super) async fn handle_adopt_volume(
        &self,
        request: AdoptVolumeRequest,
    ) -> Result<ClusterVolume, Status> {
        self.await_report(|store| {
            let node = lookup::node(store, &request.node).ok();
            request.volume.contains(['/', '@'])
                || node.is_none_or(|node| node.copy(&request.volume).is_some())
                || node
                    .zip(store.volume_by_name(&request.volume))
                    .is_some_and(|(node, volume)| volume.standby() == Some(node.id))
        })
        .await;
        let adopted = self.change(|store, context, changes| {
            let node = lookup::node(store, &request.node).map_err(not_found)?;
            let adopted = volume::adopt(store, &request.volume, node, context, changes);
            if adopted.is_ok() && !request.accept_loss {
                volume::check_adoption(store, &request.volume, node).map_err(to_status)?;
            }
            Ok(recovered(store, &adopted.map_err(to_status)?))
        });
        Ok(adopted.await?.0)
    }

    pub(super) async fn handle_verify_volume(
        &self,
        request: VerifyVolumeRequest,
    ) -> Result<ClusterVolume, Status> {
        let requested = self.change(|store, context, changes| {
            let record = match request.repair_filesystem {
                true => mirror::repair_filesystem(store, &request.volume, context, changes),
                false => mirror::verify(store, &request.volume, context, changes),
            };
            Ok(view::volume(store, &record.map_err(to_status)?))
        });
        Ok(requested.await?.0)
    }

    pub(super) async fn handle_reset_volume(&self, name: &str) -> Result<ClusterVolume, Status> {
        let reset = self.change(|store, context, changes| {
            let record = volume::reset(store, name, context, changes).map_err(to_status)?;
            Ok(recovered(store, &record))
        });
        Ok(reset.await?.0)
    }

    pub(super) async fn handle_remove_volume(&self, name: &str) -> Result<ClusterVolume, Status> {
        let removed = self
            .change(|store, _, changes| volume::remove(store, name, changes).map_err(to_status));
        Ok(removed.await?.0.without_secret())
    }

    pub(super) async fn handle_reclaim_node(
        &self,
        request: ReclaimNodeRequest,
    ) -> Result<ReclaimNodeResponse, Status> {
        self.await_report(|store| {
            let node = lookup::node(store, &request.node).ok();
            node.is_none_or(|node| {
                node.status.state() == NodeState::Ready
                    || lockout(node, SystemTime::now()).is_some()
            })
        })
        .await;
        let reclaimed = self.change(|store, context, changes| {
            let node = lookup::node(store, &request.node).map_err(not_found)?;
            node::reclaim(store, node, &request.former, context, changes).map_err(|error| {
                match error {
                    ReclaimError::NotFound(_) => Status::not_found(error.to_string()),
                    _ => Status::failed_precondition(error.to_string()),
                }
            })
        });
        Ok(reclaimed.await?.0)
    }
}
