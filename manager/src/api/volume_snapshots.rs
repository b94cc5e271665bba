//! Lists and deletes snapshots through a node, so that a repository's secrets never reach a client.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::SystemTime;

use futures_util::future::join_all;
use shoal_core::backup::{check, record};
use shoal_core::backup_policy;
use shoal_core::rules::lookup;
use shoal_core::store::{Node, Store};
use shoal_proto::v1::volumes_client::VolumesClient;
use shoal_proto::v1::{
    BackupSource, DeleteSnapshotsRequest, DeleteSnapshotsResponse, ForgetSnapshotsRequest,
    ReadSnapshotsRequest, VolumeSnapshot, VolumeSnapshots,
};
use shoal_proto::volume::recovery_key::VOLUME_REPOSITORIES;
use shoal_proto::volume::snapshot::CLUSTER_REPOSITORY;
use shoal_rpc::client::MAX_MESSAGE;
use tonic::Status;

use super::Api;
use super::volume_operations::operation_status;
use crate::node_client;

impl Api {
    /// Returns the node that opens the repository of `source`, and what it needs for that.
    pub(super) fn repository_query<'a>(
        &self,
        store: &'a Store,
        source: &BackupSource,
    ) -> Result<(&'a Arc<Node>, ReadSnapshotsRequest), Status> {
        if source.volume == CLUSTER_REPOSITORY {
            if self.is_deployer() {
                return Err(Status::permission_denied("the cluster's backups need the admin role"));
            }
            if source.repository.is_some() || !source.node.is_empty() {
                return Err(Status::invalid_argument(
                    "--repository and --node apply only to volumes",
                ));
            }
        }
        check::query(store, source, self.shared.node).map_err(operation_status)
    }

    /// Lists the snapshots in one repository, oldest first, and marks those that are not trusted.
    pub(super) async fn read_snapshots(
        &self,
        store: &Store,
        node: &Node,
        request: ReadSnapshotsRequest,
    ) -> Result<VolumeSnapshots, Status> {
        let location = request.location.clone();
        let mut listed = self.read_unmarked_snapshots(node, request).await?;
        record::mark_snapshots(store, &location, &mut listed.snapshots, SystemTime::now());
        Ok(listed)
    }

    /// Lists the snapshots in one repository as a node reports them.
    pub(super) async fn read_unmarked_snapshots(
        &self,
        node: &Node,
        request: ReadSnapshotsRequest,
    ) -> Result<VolumeSnapshots, Status> {
        let answer = self.ask_for_snapshots(node, request).await?;
        answer.map_err(|status| node_client::failed(node, &status))
    }

    /// Returns a node's own answer to the request for a listing. Fails if the node is unreachable.
    pub(super) async fn ask_for_snapshots(
        &self,
        node: &Node,
        request: ReadSnapshotsRequest,
    ) -> Result<Result<VolumeSnapshots, Status>, Status> {
        let path = "/shoal.v1.Volumes/ReadSnapshots";
        let channel = node_client::connect(&self.shared.credentials, node, path).await?;
        let mut client = VolumesClient::new(channel).max_decoding_message_size(MAX_MESSAGE);
        Ok(client.read_snapshots(request).await.map(tonic::Response::into_inner))
    }

    async fn snapshots_in(
        &self,
        store: &Store,
        source: &BackupSource,
    ) -> Result<VolumeSnapshots, Status> {
        let (node, request) = self.repository_query(store, source)?;
        let shared = backup_policy::keyed_repository(store, VOLUME_REPOSITORIES);
        let is_shared =
            shared.is_some_and(|repository| request.location.starts_with(&repository.location));
        let mut listed = self.read_snapshots(store, node, request).await?;
        let snapshots = &mut listed.snapshots;
        snapshots
            .retain(|snapshot| !record::awaits_record(store, snapshot.doubt(), &snapshot.attempt));

        // A deleted volume of the same name may have belonged to another stack.
        if is_shared && self.is_deployer() && !snapshots.is_empty() {
            let volume = lookup::volume(store, &source.volume).ok();
            snapshots.retain(|snapshot| volume.is_some_and(|volume| volume.is_source_of(snapshot)));
            if snapshots.is_empty() {
                return Err(Status::permission_denied(
                    "the snapshots of a deleted volume need the admin role; to get your stack's \
                     data back, restore the stack (\"ctl stack restore\")",
                ));
            }
        }
        Ok(listed)
    }

    pub(super) fn is_deployer(&self) -> bool {
        self.user.as_ref().is_some_and(|user| !user.is_admin())
    }

    /// Lists a volume's snapshots, including those of manual backups to other repositories. Fails
    /// only if none of the repositories can be read.
    pub(super) async fn volume_snapshots(
        &self,
        source: &BackupSource,
    ) -> Result<VolumeSnapshots, Status> {
        let store = self.store().await?;
        let sources = check::sources(&store, source);
        let reads = Vec::from_iter(sources.iter().map(|from| self.snapshots_in(&store, from)));
        let results = join_all(reads).await;

        let mut snapshots = Vec::new();
        let mut errors = Vec::new();
        let mut warnings = Vec::new();
        let mut seen = BTreeSet::new();
        for (from, result) in sources.iter().zip(results) {
            let repository = from.repository.as_ref().filter(|_| source.repository.is_none());
            match result {
                Ok(listed) => {
                    warnings.extend(listed.warnings);
                    let listed = listed.snapshots.into_iter();
                    let new = listed.filter(|snapshot| seen.insert(snapshot.id.clone()));
                    snapshots.extend(new.map(|snapshot| VolumeSnapshot {
                        repository: repository.cloned(),
                        ..snapshot
                    }));
                }
                Err(status) => errors.push(status),
            }
        }

        if errors.len() == sources.len() {
            return Err(errors.remove(0));
        }
        warnings.extend(errors.iter().map(|status| status.message().to_owned()));
        snapshots.sort_by_key(|snapshot: &VolumeSnapshot| {
            snapshot.created_at.map(|at| (at.seconds, at.nanos))
        });
        let volume = lookup::volume(&store, &source.volume);
        Ok(VolumeSnapshots {
            snapshots,
            instance: store.instance().to_owned(),
            history: match source.volume.as_str() {
                CLUSTER_REPOSITORY => store.instance().to_owned(),
                _ => volume.map(|volume| volume.history().to_owned()).unwrap_or_default(),
            },
            warnings,
        })
    }

    pub(super) async fn handle_forget_snapshots(
        &self,
        request: ForgetSnapshotsRequest,
    ) -> Result<DeleteSnapshotsResponse, Status> {
        let store = self.store().await?;
        let source = request.source.unwrap_or_default();
        store.check_not_paused().map_err(|error| Status::failed_precondition(error.to_string()))?;
        let (node, repository) = self.repository_query(&store, &source)?;
        self.change(|store, context, changes| {
            record::release(store, &repository.location, &request.ids, context, changes);
            Ok(())
        })
        .await?;

        let path = "/shoal.v1.Volumes/DeleteSnapshots";
        let channel = node_client::connect(&self.shared.credentials, node, path).await?;
        let request = DeleteSnapshotsRequest { repository: Some(repository), ids: request.ids };
        let deleted = VolumesClient::new(channel).delete_snapshots(request).await;
        Ok(deleted.map_err(|status| node_client::failed(node, &status))?.into_inner())
    }
}
