//! Cluster-wide operations: settings, the unlock key, root CA rotation and backups.

use std::pin::Pin;
use std::time::SystemTime;

use shoal_core::alert::sender::{self, Sender};
use shoal_core::node::longest_validity;
use shoal_core::rules::edge::{self, EdgeError};
use shoal_core::rules::encryption::{self, EncryptionError};
use shoal_core::rules::settings::Settings;
use shoal_core::rules::template_catalog;
use shoal_core::store::{Cluster, Store};
use shoal_proto::api::time::{proto_duration, std_duration};
use shoal_proto::v1::{
    BackupPart, ClusterState, GetClusterResponse, GetUnlockKeyResponse, RootCa, RotateCaRequest,
    RotateCaResponse, RotateNetworkKeysResponse, UpdateClusterRequest, UpdateClusterResponse,
};
use tokio_stream::Stream;
use tonic::Status;

use super::{Api, alerts};
use crate::ca::ClusterCa;
use crate::keys::UnlockKey;
use crate::{ca_rotation, state_file};

/// Maximum bytes of backup data per message.
const BACKUP_CHUNK_BYTES: usize = 1 << 20;

type BackupStream = Pin<Box<dyn Stream<Item = Result<BackupPart, Status>> + Send>>;

pub(super) fn cluster(store: &Store) -> Result<&Cluster, Status> {
    let cluster = store.cluster().map(|cluster| &**cluster);
    cluster.ok_or_else(|| Status::unavailable("the cluster is being set up; try again"))
}

fn refused(error: EncryptionError) -> Status {
    Status::failed_precondition(error.to_string())
}

fn edge_status(error: EdgeError) -> Status {
    match error {
        EdgeError::Syntax(_) | EdgeError::TooLarge | EdgeError::SelfReported(_) => {
            Status::invalid_argument(error.to_string())
        }
        EdgeError::Unserved(_) | EdgeError::NoMatch(_) | EdgeError::LastNode { .. } => {
            Status::failed_precondition(error.to_string())
        }
    }
}

pub(super) fn describe(store: &Store) -> Result<GetClusterResponse, Status> {
    let Cluster { meta, state } = cluster(store)?;
    let cert = |root: &Option<RootCa>| root.clone().unwrap_or_default().cert_pem;
    Ok(GetClusterResponse {
        id: state.id.clone(),
        name: Sender::from_store(store).name,
        dashboard_url: state.dashboard_url.clone(),
        template_catalog: state.template_catalog.clone(),
        spec: Some(Settings::from_store(store).spec()),
        created_at: Some(meta.created_at),
        root_pem: cert(&state.root),
        next_root_pem: cert(&state.next_root),
        waiting_for: ca_rotation::pending_nodes(store),
        encryption: Some(encryption::setting(store)),
        edge_nodes: edge::summary(store),
        encryption_blockers: encryption::blockers(store),
    })
}

/// Streams a backup of the store in the format that `agent --restore` reads.
pub(super) fn backup(store: &Store) -> Result<BackupStream, Status> {
    let key = state_file::export_key(&cluster(store)?.state).ok_or_else(|| {
        Status::failed_precondition(
            "the cluster has no recovery key to encrypt the backup with; create it (\"ctl backup \
             key\"), and store it outside the cluster",
        )
    })?;

    let store = store.clone();
    Ok(Box::pin(async_stream::try_stream! {
        let encoded = shoal_spawn::blocking(move || state_file::export(&store)).await;
        let bytes = encoded.map_err(|error| Status::internal(error.to_string()))?;
        for part in bytes.chunks(BACKUP_CHUNK_BYTES) {
            yield BackupPart { data: part.to_vec(), key: key.into() };
        }
    }))
}

impl Api {
    /// Modifies the cluster object and commits it if it changed.
    pub(super) async fn change_cluster<T>(
        &self,
        decide: impl Fn(&Store, &mut ClusterState) -> Result<T, Status>,
    ) -> Result<(T, Store), Status> {
        self.change(|store, context, changes| {
            let old = cluster(store)?;
            let mut new = old.clone();
            let decided = decide(store, &mut new.state)?;
            if new != *old {
                changes.update(context, new);
            }
            Ok(decided)
        })
        .await
    }

    pub(super) async fn change_settings(
        &self,
        request: UpdateClusterRequest,
    ) -> Result<UpdateClusterResponse, Status> {
        let new_key = UnlockKey::generate();
        let url = request.dashboard_url.as_deref().map(alerts::dashboard_url).transpose()?;
        let before = self.shared.raft.store();

        let (unlock_key, store) = self
            .change_cluster(|store, state| {
                sender::configure(state, request.name.as_deref(), url.as_deref())
                    .map_err(alerts::to_status)?;

                if request.certificate_validity.is_some() {
                    state.former_validity = Some(proto_duration(longest_validity(store)));
                }
                let settings = updated_settings(store, &request)?;
                state.spec = Some(settings.spec());
                if request.block_cloud_metadata.is_some() {
                    state.pending_metadata_block = false;
                    state.metadata_blocked_at = None;
                }

                if let Some(selector) = &request.edge_nodes {
                    edge::check_constraints(store, &selector.constraints).map_err(edge_status)?;
                    state.edge_constraints.clone_from(&selector.constraints);
                }
                if let Some(catalog) = &request.template_catalog {
                    state.template_catalog = template_catalog::choose(catalog)
                        .map_err(|error| Status::invalid_argument(error.to_string()))?;
                }
                if let Some(on) = request.encryption {
                    state.encryption = Some(encryption::switch(store, on).map_err(refused)?);
                }
                Ok(set_autolock(state, settings.autolock, &new_key))
            })
            .await?;

        let mut warnings = edge::port_warnings(&store, store.services());
        match self.verify_edge_nodes(&before, &store).await {
            // An error would withhold the new unlock key, so report the problem as a warning.
            Err(error) if !unlock_key.is_empty() => warnings.push(error.message().to_owned()),
            verified => verified?,
        }
        Ok(UpdateClusterResponse {
            spec: Some(Settings::from_store(&store).spec()),
            unlock_key,
            edge_nodes: edge::summary(&self.shared.raft.store()),
            warnings,
        })
    }

    pub(super) async fn begin_key_rotation(&self) -> Result<RotateNetworkKeysResponse, Status> {
        let (key_generation, _) = self
            .change_cluster(|store, state| {
                let setting = encryption::rotate(store).map_err(refused)?;
                Ok(state.encryption.insert(setting).key_generation)
            })
            .await?;
        Ok(RotateNetworkKeysResponse { key_generation })
    }

    pub(super) async fn unlock_key(&self, rotate: bool) -> Result<GetUnlockKeyResponse, Status> {
        let new_key = UnlockKey::generate();
        let (key, _) = self
            .change_cluster(|_, state| {
                if rotate && !state.unlock_key.is_empty() {
                    state.unlock_key = new_key.bytes().to_vec();
                } else if rotate {
                    return Err(Status::failed_precondition(
                        "autolock is off; turn it on with \"ctl cluster update --autolock=true\"",
                    ));
                }
                Ok(UnlockKey::from_state(state).map(|key| key.to_string()).unwrap_or_default())
            })
            .await?;
        Ok(GetUnlockKeyResponse { key })
    }

    /// Starts a rotation of the root CA, or returns the next root of the rotation in progress.
    pub(super) async fn begin_rotation(
        &self,
        request: RotateCaRequest,
    ) -> Result<RotateCaResponse, Status> {
        let now = SystemTime::now();
        let custom = custom_root(request, now)?;

        let (root_pem, _) = self
            .change_cluster(|_, state| {
                if let Some(next) = &state.next_root {
                    return match &custom {
                        Some(custom) if custom != next => Err(Status::failed_precondition(
                            "a root CA rotation is already in progress; wait for it to finish \
                             (see \"ctl cluster ca\")",
                        )),
                        _ => Ok(next.cert_pem.clone()),
                    };
                }

                let next = match &custom {
                    Some(custom) => custom.clone(),
                    None => ClusterCa::generate_root(&state.id, now)
                        .map_err(|error| Status::internal(error.to_string()))?,
                };
                let root_pem = next.cert_pem.clone();
                if state.root.as_ref() == Some(&next) {
                    return Err(Status::invalid_argument(
                        "this certificate is already the cluster's root CA",
                    ));
                }

                crate::ca_rotation::keep_api_certificate(state, now)
                    .map_err(|error| Status::internal(error.to_string()))?;
                state.next_root = Some(next);
                state.next_root_issues = false;
                Ok(root_pem)
            })
            .await?;
        Ok(RotateCaResponse { root_pem })
    }
}

/// Returns the current settings with the changes of `request`, if the result is valid.
fn updated_settings(store: &Store, request: &UpdateClusterRequest) -> Result<Settings, Status> {
    let mut settings = Settings::from_store(store);
    let set = |to: &mut _, from: &Option<_>| {
        if let Some(from) = from {
            *to = std_duration(from);
        }
    };
    set(&mut settings.node_down_after, &request.node_down_after);
    set(&mut settings.certificate_validity, &request.certificate_validity);
    set(&mut settings.fencing_lease, &request.fencing_lease);
    set(&mut settings.rebalance_interval, &request.rebalance_interval);

    settings.autolock = request.autolock.unwrap_or(settings.autolock);
    settings.rebalance = request.rebalance.unwrap_or(settings.rebalance);
    settings.block_cloud_metadata =
        request.block_cloud_metadata.unwrap_or(settings.block_cloud_metadata);

    settings.check().map_err(|error| Status::invalid_argument(error.to_string()))?;
    Ok(settings)
}

/// Sets or clears the unlock key. Returns `new_key` as text if it was set, or else an empty string.
fn set_autolock(state: &mut ClusterState, autolock: bool, new_key: &UnlockKey) -> String {
    if !autolock {
        state.unlock_key.clear();
    } else if state.unlock_key.is_empty() {
        state.unlock_key = new_key.bytes().to_vec();
        return new_key.to_string();
    }
    String::new()
}

/// Validates and returns the root CA that `request` supplies, if any.
fn custom_root(request: RotateCaRequest, now: SystemTime) -> Result<Option<RootCa>, Status> {
    let root = RootCa { cert_pem: request.cert_pem, key_pem: request.key_pem };
    match (root.cert_pem.is_empty(), root.key_pem.is_empty()) {
        (true, true) => Ok(None),
        (false, false) => {
            ClusterCa::check_root(&root, now)
                .map_err(|error| Status::invalid_argument(error.to_string()))?;
            Ok(Some(root))
        }
        _ => {
            Err(Status::invalid_argument("a custom root CA requires both a certificate and a key"))
        }
    }
}
