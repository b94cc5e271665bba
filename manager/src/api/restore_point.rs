//! Reads a stack's restore point from the repositories. The decisions are in [`restore_point`].

use std::time::SystemTime;

use shoal_core::backup::record::wal_signers;
use shoal_core::backup::run::contents;
use shoal_core::backup_policy;
use shoal_core::restore::replay::Archive;
use shoal_core::restore::restore_point::{self, PointError, Purpose, RestorePoint, VolumePoint};
use shoal_core::store::{Node, Store};
use shoal_proto::v1::{
    BackupSummary, ClusterRepositoryRequest, NodeState, ReadSnapshotsRequest, RemedyKind,
};
use shoal_proto::{StatusExt as _, Timestamp};
use tonic::Status;

use super::Api;
use crate::state_backups;

impl Api {
    /// Returns `stack` as of the backup with the ID prefix `id`, or else as of `at`. That is an exact time
    /// if the log of a database has it, and otherwise selects the latest backup.
    pub(super) async fn restore_point(
        &self,
        stack: &str,
        at: Option<Timestamp>,
        id: &str,
        purpose: Purpose,
    ) -> Result<RestorePoint, Status> {
        if stack.is_empty() {
            return Err(Status::invalid_argument("the stack name is empty"));
        }
        if at.is_some() && !id.is_empty() {
            return Err(point_status(PointError::IdAndTime));
        }

        let store = self.store().await?;
        let mut point = match id {
            "" => self.point_in_time(&store, stack, at, purpose).await?,
            _ => self.find_point(&store, stack, at, id).await?,
        };
        for index in 0..point.volumes.len() {
            if point.volumes[index].job.snapshot.is_empty() {
                let (node, request) =
                    self.repository_of(&store, &point.store, &point.volumes[index])?;
                let listed = self.read_snapshots(&store, node, request).await?.snapshots;
                point.choose(index, listed, at, id).map_err(point_status)?;
            }
        }
        Ok(point)
    }

    /// Returns the point for a time, or the latest, with the logs that it replays. The stack's own history
    /// knows the revision of any recent time. A removed stack has only those of its backups.
    async fn point_in_time(
        &self,
        store: &Store,
        stack: &str,
        at: Option<Timestamp>,
        purpose: Purpose,
    ) -> Result<RestorePoint, Status> {
        if let Some(mut point) = RestorePoint::from_history(store, stack, at) {
            self.choose_logs(store, &mut point, at, purpose).await?;
            if point.exact.is_some() {
                return self.with_image_backup(store, point).await;
            }
        }

        let mut point = self.find_point(store, stack, at, "").await?;
        self.choose_logs(store, &mut point, at, purpose).await?;
        Ok(point)
    }

    async fn choose_logs(
        &self,
        store: &Store,
        point: &mut RestorePoint,
        at: Option<Timestamp>,
        purpose: Purpose,
    ) -> Result<(), Status> {
        for index in point.databases(store, at, purpose) {
            let database = &point.volumes[index];
            if let Some((volume, at)) = database.current_record(store).zip(at) {
                self.save_log(store, volume, at).await;
            }

            // The record is read first, so the listings have all that it names.
            let store = &self.store().await?;
            let (node, request) = self.repository_of(store, &point.store, database)?;
            let (listed, log) = tokio::try_join!(
                self.read_snapshots(store, node, request.clone()),
                self.read_log(node, &request)
            )?;
            let volume = (database.volume.name.as_str(), database.current_record(store));
            let signers = wal_signers(store, &request.location, &listed.snapshots);
            let archive = Archive::new(volume, store, listed.snapshots, (&log, &signers));
            point.choose_log(index, archive, at, SystemTime::now()).map_err(point_status)?;
        }
        point.make_exact(store, at, purpose);
        Ok(())
    }

    /// Names the latest backup as the source of an exact point's images, if a node has taken one with it.
    async fn with_image_backup(
        &self,
        store: &Store,
        mut point: RestorePoint,
    ) -> Result<RestorePoint, Status> {
        let has_all_images = self.check_unsaved_images(store, &point, &[]).is_ok();
        if !has_all_images
            && contents::repository(store).is_some()
            && let Some(exact) = &mut point.exact
        {
            let (backups, _) = self.backups(store).await?;
            let stack = &point.revision.snapshot.name;
            let latest = restore_point::select(&backups, stack, None, "", store.instance());
            exact.image_backup = latest.ok().map(|(backup, _)| backup.clone());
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

    /// Returns what opens a volume's repository on its current node, or else on this manager.
    fn repository_of<'a>(
        &self,
        store: &'a Store,
        archived: &Store,
        point: &VolumePoint,
    ) -> Result<(&'a Node, ReadSnapshotsRequest), Status> {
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
        Ok((node, ReadSnapshotsRequest { location: repository.location, secrets: Some(secrets) }))
    }

    /// Stores the images of `point` on this manager, from which the other nodes pull them.
    /// Returns the names of those that it lacked and that the backup has.
    pub(super) async fn restore_images(&self, point: &RestorePoint) -> Result<Vec<String>, Status> {
        let backup = point.backup.as_ref().or_else(|| point.exact.as_ref()?.image_backup.as_ref());
        let Some(backup) = backup.filter(|_| !point.images.is_empty()) else {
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
        PointError::NoBackup(_) => {
            Status::failed_precondition(error.to_string()).with_action(RemedyKind::Backups, "")
        }
        _ => Status::failed_precondition(error.to_string()),
    }
}
