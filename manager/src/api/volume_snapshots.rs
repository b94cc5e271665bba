//! Lists a volume's snapshots through a node, so that the repository's secrets never reach a client.

use shoal_core::volume_operation::backup;
use shoal_proto::v1::volumes_client::VolumesClient;
use shoal_proto::v1::{BackupSource, VolumeSnapshots};
use shoal_rpc::dial::{node_endpoint, root_cause};
use shoal_rpc::limit::decode::checked_response;
use tonic::Status;
use tonic::body::Body;
use tower::util::MapResponse;

use super::Api;
use super::volume_operations::operation_status;

impl Api {
    pub(super) async fn volume_snapshots(
        &self,
        source: &BackupSource,
    ) -> Result<VolumeSnapshots, Status> {
        let store = self.store().await?;
        let (node, request) = backup::snapshot_query(&store, source).map_err(operation_status)?;
        let (name, address) = (&node.spec.name, &node.status.address);
        let unreachable = |error: tonic::transport::Error| {
            let cause = root_cause(&error);
            Status::failed_precondition(format!(
                "node {name} cannot be reached at {address}: {cause}"
            ))
        };
        let tls = self.shared.credentials.current().client_config();
        let endpoint = node_endpoint(address, node.id, tls).map_err(unreachable)?;
        let channel = endpoint.connect().await.map_err(unreachable)?;
        let channel = MapResponse::new(channel, |response: http::Response<Body>| {
            response.map(|body| checked_response("/shoal.v1.Volumes/ReadSnapshots", body))
        });
        match VolumesClient::new(channel).read_snapshots(request).await {
            Ok(listed) => Ok(listed.into_inner()),
            Err(status) => {
                Err(Status::failed_precondition(format!("node {name}: {}", status.message())))
            }
        }
    }
}
