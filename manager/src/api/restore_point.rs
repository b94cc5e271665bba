//! Reads a stack's restore point from the repositories. The decisions are in [`restore_point`].

use shoal_core::backup::run::contents;
use shoal_core::backup_policy;
use shoal_core::restore::restore_point::{self, PointError, RestorePoint, VolumePoint};
use shoal_core::store::Store;
use shoal_proto::Timestamp;
use shoal_proto::v1::{
    BackupSummary, ClusterRepositoryRequest, NodeState, ReadSnapshotsRequest, VolumeSnapshot,
};
use tonic::Status;

use super::Api;
use crate::state_backups;

impl Api {
    /// Returns `stack` as of the backup with the ID prefix `id`, or else of the latest by `at`.
    pub(super) async fn restore_point(
        &self,
        stack: &str,
        at: Option<Timestamp>,
        id: &str,
    ) -> Result<RestorePoint, Status> {
        if stack.is_empty() {
            return Err(Status::invalid_argument("the stack name is empty"));
        }
        if at.is_some() && !id.is_empty() {
            return Err(point_status(PointError::IdAndTime));
        }
        let store = self.store().await?;
        let mut point = self.find_point(&store, stack, at, id).await?;
        for index in 0..point.volumes.len() {
            if point.volumes[index].job.snapshot.is_empty() {
                let listed = self.snapshots_of(&store, &point.store, &point.volumes[index]).await?;
                point.choose(index, listed, at, id).map_err(point_status)?;
            }
        }
        Ok(point)
    }

    /// Works like [`Self::restore_point`], but chooses no snapshots.
    pub(super) async fn find_point(
        &self,
        store: &Store,
        stack: &str,
        at: Option<Timestamp>,
        id: &str,
    ) -> Result<RestorePoint, Status> {
        let has_policy = backup_policy::cluster_policy(store).is_some();
        let own = RestorePoint::from_volumes(store, stack).map_err(point_status);
        // The backups of a removed policy are older than those that the stack's volumes still get.
        let prefers_own = !has_policy && own.is_ok();
        if contents::repository(store).is_none() || prefers_own && id.is_empty() {
            return own;
        }
        let (backups, unreadable) = self.backups(store).await?;
        let (backup, warnings) =
            match restore_point::select(&backups, stack, at, id, store.instance()) {
                Err(_) if prefers_own => return own,
                selected => selected.map_err(point_status)?,
            };
        let client = state_backups::client(&self.shared.credentials, store)?;
        let archived = state_backups::read(client, snapshot_request(store, backup)).await?;
        let mut point =
            RestorePoint::from_backup(store, &archived, backup, stack).map_err(point_status)?;
        point.warnings.extend(warnings.into_iter().chain(unreadable));
        Ok(point)
    }

    /// Lists a volume's snapshots on its current node, or else on this manager.
    async fn snapshots_of(
        &self,
        store: &Store,
        archived: &Store,
        point: &VolumePoint,
    ) -> Result<Vec<VolumeSnapshot>, Status> {
        let repository =
            point.job.policy.clone().unwrap_or_default().repository.unwrap_or_default();
        let mut secrets = backup_policy::secrets(store, &repository);
        if secrets.password.is_empty() {
            // The secrets were removed with the stack.
            secrets = backup_policy::secrets(archived, &repository);
        }
        let holder = store.volume(point.volume.id).map_or(point.volume.node, |volume| volume.node);
        let node = match holder.and_then(|id| store.node(id)) {
            Some(node) if node.status.state() == NodeState::Ready => node,
            _ => state_backups::own_node(&self.shared.credentials, store)?,
        };
        let request =
            ReadSnapshotsRequest { location: repository.location, secrets: Some(secrets) };
        Ok(self.read_snapshots(store, node, request).await?.snapshots)
    }

    /// Stores the images of `point` on this manager, from which the other nodes pull them.
    /// Returns the names of those that it lacked and that the backup has.
    pub(super) async fn restore_images(&self, point: &RestorePoint) -> Result<Vec<String>, Status> {
        let Some(backup) = point.backup.as_ref().filter(|_| !point.images.is_empty()) else {
            return Ok(Vec::new());
        };
        let (store, images) = (self.store().await?, point.images.clone());
        let request = ClusterRepositoryRequest { images, ..snapshot_request(&store, backup) };
        let mut client = state_backups::client(&self.shared.credentials, &store)?;
        Ok(client.restore_images(request).await?.into_inner().images)
    }
}

fn snapshot_request(store: &Store, backup: &BackupSummary) -> ClusterRepositoryRequest {
    let snapshot_id = backup.snapshot_id.clone();
    ClusterRepositoryRequest { snapshot_id, ..contents::repository(store).unwrap_or_default() }
}

fn point_status(error: PointError) -> Status {
    match error {
        PointError::IdAndTime => Status::invalid_argument(error.to_string()),
        _ => Status::failed_precondition(error.to_string()),
    }
}
