//! Lists repositories through the nodes, and commits the result to their records. The rules are in
//! [`record`].

use std::time::Duration;

use shoal_core::backup::check;
use shoal_core::backup::record::{self, Listing};
use shoal_core::backup_policy;
use shoal_core::store::{Node, Store};
use shoal_proto::api::time::std_duration;
use shoal_proto::v1::volumes_client::VolumesClient;
use shoal_proto::v1::{
    BackupPolicy, BackupSource, DeleteSnapshotsRequest, ReadSnapshotsRequest, SavedState,
    VolumeSnapshot, VolumeSnapshots,
};
use shoal_proto::volume::snapshot::CLUSTER_REPOSITORY;
use shoal_rpc::client::MAX_MESSAGE;
use tonic::{Code, Response, Status};

use crate::ca::Credentials;
use crate::raft::Raft;
use crate::{node_client, transaction};

/// How long a deletion may take if the policy has no timeout.
const DEFAULT_TIMEOUT: Duration = Duration::from_secs(12 * 3600);

/// Compares the repository of `source` with its record. `store` must be up to date.
pub(crate) async fn audit(
    credentials: &Credentials,
    raft: &Raft,
    store: &Store,
    source: &BackupSource,
) -> Result<(), Status> {
    if !record::can_audit(store) {
        return Ok(());
    }

    let (node, request) = query(credentials, store, &check::sources(store, source)[0])?;
    let snapshots = list(credentials, store, node, &request).await?;
    let listing = Listing {
        name: &source.volume,
        location: &request.location,
        node: node.id,
        snapshots: &snapshots,
    };

    let committed = transaction::commit(raft, raft.store(), |current, context, changes| {
        record::audit(current, store, &listing, context, changes);
        Ok::<_, Status>(())
    });
    committed.await.map(drop)
}

/// Records the snapshot of the cluster state that `saved` describes, deletes the backups that it
/// makes expire, and completes `saved`.
pub(crate) async fn record_state(
    credentials: &Credentials,
    raft: &Raft,
    store: &Store,
    saved: &mut SavedState,
) -> Result<(), Status> {
    let source = BackupSource { volume: CLUSTER_REPOSITORY.to_owned(), ..BackupSource::default() };
    let (node, request) = query(credentials, store, &source)?;
    let snapshots = list(credentials, store, node, &request).await?;
    let listing = Listing {
        name: CLUSTER_REPOSITORY,
        location: &request.location,
        node: node.id,
        snapshots: &snapshots,
    };

    let policy = backup_policy::cluster_policy(store).cloned().unwrap_or_default();
    let result = saved.result.get_or_insert_default();
    let printed_id = result.snapshot_id.clone();
    let committed = transaction::commit(raft, raft.store(), |current, context, changes| {
        record::record_state_snapshot(current, &listing, &printed_id, &policy, context, changes)
            .map_err(|error| Status::failed_precondition(error.to_string()))
    });
    let ((full_id, expiry), _) = committed.await?;
    result.snapshot_id = full_id;

    match delete(credentials, node, &request, &expiry.expired, &policy).await {
        Ok(()) => result.deleted = backup_ids(&expiry.expired),
        Err(status) => result
            .warnings
            .push(format!("cannot finish deleting expired snapshots: {}", status.message())),
    }
    if !policy.keep.is_empty() {
        saved.retained = backup_ids(&expiry.retained);
    }
    Ok(())
}

/// Returns the IDs of the backups whose states are in the trusted `snapshots`.
fn backup_ids(snapshots: &[VolumeSnapshot]) -> Vec<String> {
    let trusted = snapshots.iter().filter(|snapshot| snapshot.is_trusted());
    trusted.map(|snapshot| snapshot.run_id.clone()).collect()
}

fn query<'a>(
    credentials: &Credentials,
    store: &'a Store,
    source: &BackupSource,
) -> Result<(&'a Node, ReadSnapshotsRequest), Status> {
    match check::query(store, source, credentials.current().identity().node) {
        Ok((node, request)) => Ok((&**node, request)),
        Err(error) => Err(Status::failed_precondition(error.to_string())),
    }
}

/// Lists a repository. One that was deleted, or replaced by that of another key, has no snapshots.
async fn list(
    credentials: &Credentials,
    store: &Store,
    node: &Node,
    request: &ReadSnapshotsRequest,
) -> Result<Vec<VolumeSnapshot>, Status> {
    let is_keyed = record::is_keyed(store, &request.location);
    let send = |channel| async move {
        let mut client = VolumesClient::new(channel).max_decoding_message_size(MAX_MESSAGE);
        match client.read_snapshots(request.clone()).await {
            Err(status) if is_gone(&status, is_keyed) => {
                Ok(Response::new(VolumeSnapshots::default()))
            }
            listed => listed,
        }
    };
    let listed = node_client::call(credentials, node, "/shoal.v1.Volumes/ReadSnapshots", send);
    Ok(listed.await?.snapshots)
}

/// Interprets a node's error. `DataLoss` means a wrong password, which may also be a user's mistake.
fn is_gone(status: &Status, is_keyed: bool) -> bool {
    status.code() == Code::NotFound || (is_keyed && status.code() == Code::DataLoss)
}

async fn delete(
    credentials: &Credentials,
    node: &Node,
    repository: &ReadSnapshotsRequest,
    snapshots: &[VolumeSnapshot],
    policy: &BackupPolicy,
) -> Result<(), Status> {
    if snapshots.is_empty() {
        return Ok(());
    }

    let ids = snapshots.iter().map(|snapshot| snapshot.id.clone()).collect();
    let request = &DeleteSnapshotsRequest { repository: Some(repository.clone()), ids };
    let send = |channel| async move {
        VolumesClient::new(channel).delete_snapshots(request.clone()).await
    };
    let deleted = node_client::call(credentials, node, "/shoal.v1.Volumes/DeleteSnapshots", send);

    let limit = policy.timeout.as_ref().map_or(DEFAULT_TIMEOUT, std_duration);
    let timed_out = |_| Status::deadline_exceeded(format!("timed out after {limit:?}"));
    tokio::time::timeout(limit, deleted).await.map_err(timed_out)?.map(drop)
}
