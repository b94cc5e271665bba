//! Gathers the facts about a database's saved log, from which a restore chooses what to replay.

use std::time::{Duration, SystemTime};

use shoal_core::store::{Node, Store, Volume};
use shoal_proto::Timestamp;
use shoal_proto::api::time::system_time;
use shoal_proto::v1::volumes_client::VolumesClient;
use shoal_proto::v1::{ReadSnapshotsRequest, SaveWalRequest, VolumeSnapshot};
use shoal_proto::volume::wal::{self, COMMIT_DELAY};
use tonic::{Code, Status};

use super::Api;
use crate::node_client;

/// How long a restore waits for the upload of the latest log.
const SAVE_TIMEOUT: Duration = Duration::from_secs(45);

impl Api {
    /// Makes the volume's node upload its log, unless the saved log has the time `at`. If that fails,
    /// the restore names the end of what is saved.
    pub(super) async fn save_log(&self, store: &Store, volume: &Volume, at: Timestamp) {
        let Some(status) = volume.backup.wal.as_ref().filter(|wal| wal.enabled_at.is_some()) else {
            return;
        };
        let time = system_time(&at);
        let saved_until = status.chains.last().and_then(|chain| chain.saved_until);
        let is_saved = saved_until.is_some_and(|until| system_time(&until) >= time);
        let node = volume.node.and_then(|id| store.node(id)).filter(|node| node.is_connected());
        let Some(node) = node.filter(|_| !is_saved) else { return };

        // A commit of that time may not have reached the log yet.
        let settling = (time + COMMIT_DELAY).duration_since(SystemTime::now());
        tokio::time::sleep(settling.unwrap_or_default().min(COMMIT_DELAY)).await;

        let request = &SaveWalRequest { volume_id: volume.id.to_string() };
        let send =
            |channel| async move { VolumesClient::new(channel).save_wal(request.clone()).await };
        let path = "/shoal.v1.Volumes/SaveWal";
        let saved = node_client::call(&self.shared.credentials, node, path, send);
        _ = tokio::time::timeout(SAVE_TIMEOUT, saved).await;
    }

    /// Lists the repository of a volume's log. `volume` is the request for the volume's own repository.
    pub(super) async fn read_log(
        &self,
        node: &Node,
        volume: &ReadSnapshotsRequest,
    ) -> Result<Vec<VolumeSnapshot>, Status> {
        let request =
            wal::repository(&volume.location, &volume.secrets.clone().unwrap_or_default());
        match self.ask_for_snapshots(node, request).await? {
            Err(status) if status.code() == Code::NotFound => Ok(Vec::new()),
            Err(status) => Err(node_client::failed(node, &status)),
            // An unreadable snapshot may be the end of the log.
            Ok(listed) if !listed.warnings.is_empty() => {
                Err(Status::failed_precondition(listed.warnings.join("; ")))
            }
            Ok(listed) => Ok(listed.snapshots),
        }
    }
}
