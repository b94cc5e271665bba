//! The `Recovery` service. It gathers the facts for a plan, which the leader's loop carries out.

use std::collections::BTreeSet;
use std::time::{Duration, SystemTime};

use futures_util::{StreamExt as _, stream};
use shoal_core::restore::recovery::{self, RecoveryError, SnapshotConflict};
use shoal_core::store::Store;
use shoal_proto::v1::{
    ClusterRecovery, FormerNode, RecoveredVolume, RecoveredVolumeState, RecoveryMode,
    SnapshotChoice, StartRecoveryRequest, StartRecoveryResponse, VolumeSnapshot, recovery_server,
};
use shoal_rpc::dial::node_endpoint;
use tonic::{Request, Response, Status};

use super::Api;

/// Time within which a former node must complete a TLS handshake to count as running.
const PROBE_TIMEOUT: Duration = Duration::from_secs(5);
const MAX_CONCURRENT_PROBES: usize = 256;
const MAX_CONCURRENT_LISTINGS: usize = 4;

#[tonic::async_trait]
impl recovery_server::Recovery for Api {
    async fn start_recovery(
        &self,
        request: Request<StartRecoveryRequest>,
    ) -> Result<Response<StartRecoveryResponse>, Status> {
        let request = request.into_inner();
        let store = self.store().await?;
        let running = match request.mode() {
            RecoveryMode::Resume if store.is_paused() => self.running_former_nodes(&store).await,
            _ => BTreeSet::new(),
        };

        let plan = recovery::plan(&store, &request, &running).map_err(|error| match error {
            RecoveryError::Mode | RecoveryError::UnknownNode(_) => {
                Status::invalid_argument(error.to_string())
            }
            _ => Status::failed_precondition(error.to_string()),
        })?;
        let Some(mut plan) = plan else {
            return Ok(Response::new(StartRecoveryResponse {
                recovery: store.recovery().cloned(),
            }));
        };

        self.choose_snapshots(&store, &mut plan, &request).await?;
        self.change(|current, context, changes| {
            if current.recovery() != store.recovery() {
                return Err(Status::aborted(
                    "another drill or resume has started; see \"ctl status\"",
                ));
            }
            recovery::start(current, plan.clone(), context, changes);
            Ok(())
        })
        .await?;
        Ok(Response::new(StartRecoveryResponse { recovery: Some(plan) }))
    }
}

impl Api {
    /// Returns the IDs of the former nodes that run but have not connected to this cluster.
    async fn running_former_nodes(&self, store: &Store) -> BTreeSet<String> {
        let nodes = store.recovery().map(|recovery| recovery.nodes.clone()).unwrap_or_default();
        let probes = stream::iter(nodes).map(|former: FormerNode| async move {
            let node = store.node(former.id.parse().ok()?).filter(|node| !node.is_connected())?;
            let tls = self.shared.credentials.current().client_config();
            let endpoint = node_endpoint(&former.address, node.id, tls).ok()?;
            tokio::time::timeout(PROBE_TIMEOUT, endpoint.connect()).await.ok()?.ok()?;
            Some(former.id)
        });
        let answers: Vec<_> = probes.buffer_unordered(MAX_CONCURRENT_PROBES).collect().await;
        answers.into_iter().flatten().collect()
    }

    /// Chooses a snapshot for each pending volume. Unless forced, an unreadable repository is an
    /// error, so that the operator can repair it before anything changes.
    async fn choose_snapshots(
        &self,
        store: &Store,
        plan: &mut ClusterRecovery,
        request: &StartRecoveryRequest,
    ) -> Result<(), Status> {
        let force = request.force;
        let draft = &plan.clone();
        let ends_drill = draft.mode() == RecoveryMode::Resume
            && store.recovery().is_some_and(|old| old.mode() == RecoveryMode::Drill);

        let mut pending: Vec<_> = draft.volumes.iter().cloned().enumerate().collect();
        pending.retain(|(_, entry)| entry.state() == RecoveredVolumeState::Pending);
        let listings = stream::iter(pending).map(|(index, entry)| async move {
            (index, self.snapshots_to_recover(store, draft, &entry).await)
        });
        let mut listings = listings.buffer_unordered(MAX_CONCURRENT_LISTINGS);

        while let Some((index, listed)) = listings.next().await {
            let entry = &mut plan.volumes[index];
            let chosen = match listed {
                Ok(listed) => {
                    self.choose_data((store, draft), entry, listed, request.snapshots()).await
                }
                Err(status) => Err(status),
            };
            match chosen {
                Ok(conflict) => {
                    if !force
                        && let Some(conflict) = conflict
                        && let Some(message) =
                            conflict_message(conflict, entry, draft.mode(), ends_drill)
                    {
                        return Err(Status::failed_precondition(message));
                    }
                }
                Err(status) if force => {
                    entry.set_state(RecoveredVolumeState::Failed);
                    status.message().clone_into(&mut entry.message);
                }
                Err(status) => {
                    return Err(Status::failed_precondition(format!(
                        "cannot read the backups of {}: {}; nothing has changed, so try again, or \
                         use --force to continue without this volume",
                        entry.name,
                        status.message()
                    )));
                }
            }
        }
        Ok(())
    }

    /// Chooses a volume's snapshot among `snapshots`, and the log to replay on it.
    async fn choose_data(
        &self,
        (store, plan): (&Store, &ClusterRecovery),
        entry: &mut RecoveredVolume,
        snapshots: Vec<VolumeSnapshot>,
        choice: SnapshotChoice,
    ) -> Result<Option<SnapshotConflict>, Status> {
        let conflict =
            recovery::choose_trusted_snapshot(store, plan, entry, snapshots.clone(), choice);
        let query = recovery::replays_log(store, plan, entry, choice)
            .then(|| recovery::snapshot_query(store, plan, entry));
        let Some((node, request)) = query.flatten() else { return Ok(conflict) };

        let log = self.read_log(&node, &request).await?;
        let listings =
            recovery::Listings { location: &request.location, snapshots: &snapshots, log: &log };
        let of_log =
            recovery::choose_log(store, plan, entry, listings, choice).map_err(|error| {
                let alternative = "\"--snapshots recorded\" restores the backup without the log";
                Status::failed_precondition(format!("{error}; {alternative}"))
            })?;
        Ok(conflict.or(of_log))
    }

    async fn snapshots_to_recover(
        &self,
        store: &Store,
        plan: &ClusterRecovery,
        entry: &RecoveredVolume,
    ) -> Result<Vec<VolumeSnapshot>, Status> {
        let Some((node, request)) = recovery::snapshot_query(store, plan, entry) else {
            return Ok(Vec::new());
        };
        let location = request.location.clone();
        let mut snapshots = match self.read_unmarked_snapshots(&node, request).await {
            // The first backup creates the repository.
            Err(_) if entry.snapshot_id.is_empty() => Vec::new(),
            listed => listed?.snapshots,
        };
        recovery::mark_snapshots(store, entry, &location, &mut snapshots, SystemTime::now());
        Ok(snapshots)
    }
}

/// Explains why `conflict` stops the recovery of a volume, if it does.
fn conflict_message(
    conflict: SnapshotConflict,
    entry: &RecoveredVolume,
    mode: RecoveryMode,
    ends_drill: bool,
) -> Option<String> {
    let name = &entry.name;
    // A drill loses nothing if it runs on older data.
    let needs_choice =
        mode == RecoveryMode::Resume || entry.state() != RecoveredVolumeState::Pending;
    match conflict {
        SnapshotConflict::Unrecorded if needs_choice => Some(format!(
            "{name} has a snapshot or log that is newer than the restored state, which cannot tell \
             whether it is genuine; use \"--snapshots newest\" if no node was compromised, \
             \"--snapshots recorded\" for the older data, or --force for that data and its verified log"
        )),
        SnapshotConflict::NewerBackup if ends_drill => Some(format!(
            "{name} has a newer backup than this drill; {}, or use --force to resume with the \
             older data",
            recovery::ERASE_DRILL_HINT
        )),
        SnapshotConflict::LaterDeploy => Some(format!(
            "the newest data of {name} is from after a deploy that the backup lacks; add \
             --force to start the earlier revision on it, or use \"--snapshots recorded\" for older data"
        )),
        _ => None,
    }
}
