//! API for replacing an empty cluster with a backup. The state is staged in a file, from which the
//! restarted agent creates the cluster.

use std::fmt::Display;
use std::path::Path;
use std::time::SystemTime;

use shoal_core::access::oidc;
use shoal_core::backup::record;
use shoal_core::backup_policy;
use shoal_core::node::RESET_HINT;
use shoal_core::restore::{recovery, restore_point};
use shoal_core::store::Store;
use shoal_engine::{Node, StateRepository};
use shoal_manager::keys::UnlockKey;
use shoal_manager::state_file::{self, Backup, BackupError};
use shoal_proto::v1::{
    ApiToken, BackupSummary, ClusterRecovery, ReadBackupsResponse, RecoveryMode,
    RestoreClusterRequest, RestoreClusterResponse, cluster_restore_server,
};
use shoal_proto::volume::recovery_key::{CLUSTER_REPOSITORY, RecoveryKey};
use tokio::sync::Semaphore;
use tokio::task::block_in_place;
use tokio_util::sync::CancellationToken;
use tonic::{Request, Response, Status};

use crate::cluster::membership::NodeDir;
use crate::cluster::role::{Role, RoleHandle};

const AUTOLOCK_REMINDER: &str = "autolock is enabled; save the output of \"ctl cluster unlock-key\" \
     before the agent next restarts";

/// The gRPC service behind `ctl cluster restore`.
pub(crate) struct RestoreApi {
    node: Node,
    role: RoleHandle,
    dir: NodeDir,
    restart: CancellationToken,
    restore_permit: Semaphore,
}

fn failed(error: impl Display) -> Status {
    Status::failed_precondition(error.to_string())
}

fn invalid(error: impl Display) -> Status {
    Status::invalid_argument(error.to_string())
}

fn held_recovery() -> ClusterRecovery {
    ClusterRecovery { mode: RecoveryMode::Held.into(), ..ClusterRecovery::default() }
}

impl RestoreApi {
    /// Creates the service, which cancels `restart` once it has staged a backup.
    pub(crate) fn new(
        node: Node,
        role: RoleHandle,
        dir: NodeDir,
        restart: CancellationToken,
    ) -> Self {
        Self { node, role, dir, restart, restore_permit: Semaphore::new(1) }
    }

    /// Checks that replacing this node's cluster loses nothing.
    async fn check_empty(&self) -> Result<(), Status> {
        let role = self.role.current().await;
        let is_drill = matches!(&role, Role::Manager(manager)
            if manager.store().recovery().is_some_and(|from| from.mode() == RecoveryMode::Drill));
        // A cluster restored over a drill would mistake the drill's volumes for newer data.
        if is_drill || shoal_engine::has_drill_data(&self.node) {
            let hint = recovery::ERASE_DRILL_HINT;
            return Err(failed(format!("this host has the data of a drill; {hint}")));
        }

        let contents = match role {
            Role::Manager(manager) if manager.raft().is_leader() => {
                recovery::contents(&manager.store(), self.node.id)
            }
            // Until it leads, a manager may not have applied its whole log.
            Role::Manager(_) => Some("another leader, or none yet"),
            Role::Worker | Role::Unknown => Some("other nodes"),
            Role::Locked => Some("a locked state"),
        };

        contents.map_or(Ok(()), |contents| {
            Err(failed(format!(
                "this host belongs to a cluster that has {contents}; restore on an empty host, or \
                 {RESET_HINT}"
            )))
        })
    }

    /// Reads the state from a repository, and loads its images into this node.
    async fn read_repository(
        &self,
        request: RestoreClusterRequest,
    ) -> Result<(Backup, Vec<String>), Status> {
        let location = request.location.trim_end_matches('/');
        let key = self.check_repository_request(location, &request)?;
        let (earlier_keys, own_backups) =
            self.key_history(location, &key, &request.credentials).await?;
        let secrets =
            key.secrets(location, CLUSTER_REPOSITORY, &request.credentials, &earlier_keys);
        let state_location = key.repository(location, CLUSTER_REPOSITORY);
        let repository = StateRepository::new(&self.node, &state_location, &secrets);

        // An empty host has no record, so only the dates tell against a backup.
        let ReadBackupsResponse { backups: mut listed, warnings: unreadable } =
            repository.list_with_warnings().await.map_err(failed)?;
        record::drop_late_backups_of_replaced_keys(&mut listed, &own_backups);
        let snapshots =
            record::mark_backups(&Store::default(), &state_location, listed, SystemTime::now());
        let (base, mut warnings) =
            restore_point::select(&snapshots, "", request.at, &request.backup, "").map_err(
                |error| failed([&[error.to_string()], &unreadable[..]].concat().join("; ")),
            )?;
        warnings.extend(unreadable);
        let candidates = match request.backup.is_empty() {
            true => recovery::candidates(&snapshots, base, request.at),
            false => vec![base],
        };

        let open =
            |file: &[u8]| block_in_place(|| Backup::open_saved(file, &secrets)).map_err(failed);
        let mut opened = Vec::new();
        let mut states = Vec::new();
        for &candidate in &candidates {
            let file = repository.read_state(&candidate.snapshot_id).await.map_err(failed)?;
            let backup = open(&file)?;
            states.push((candidate, backup.store.clone()));
            opened.push(backup);
        }

        let sources = recovery::Sources::choose(&states);
        warnings.extend_from_slice(&sources.warnings);
        let chosen = candidates[sources.state];
        let mut backup = opened.swap_remove(sources.state);

        for candidate in &candidates[..=sources.state] {
            repository.restore_images(&candidate.snapshot_id, &[]).await.map_err(failed)?;
        }
        warnings.extend(warnings_of(&backup, &chosen.id));
        let has_current_key = own_backups.iter().any(|own| own.snapshot_id == chosen.snapshot_id);
        if key.is_replacement() && !has_current_key {
            warnings.push(format!(
                "backup {:.12} was made with a replaced recovery key, whose holders can forge it; \
                 if that key was stolen, check the restored state before you resume the cluster",
                chosen.id
            ));
        }

        let origin = ClusterRecovery {
            backup: chosen.id.clone(),
            backup_at: chosen.created_at,
            point_in_time: request.at.is_some() || !request.backup.is_empty(),
            state_snapshots: candidates.iter().map(|backup| backup.snapshot_id.clone()).collect(),
            ..held_recovery()
        };
        // The repository may have been moved, and its credentials rotated.
        backup
            .begin_recovery(origin, |state| {
                state.recovery.iter_mut().for_each(|recovery| sources.record(recovery));
                backup_policy::use_repository(state, location, secrets.credentials.clone(), &key);
                backup_policy::use_earlier_keys(state, &earlier_keys);
            })
            .map_err(failed)?;
        Ok((backup, warnings))
    }

    /// Returns the keys that `key` has replaced, and its own backups, each of which has those keys in
    /// its state. Both are empty for a cluster's first key.
    async fn key_history(
        &self,
        location: &str,
        key: &RecoveryKey,
        credentials: &[u8],
    ) -> Result<(Vec<RecoveryKey>, Vec<BackupSummary>), Status> {
        if !key.is_replacement() {
            return Ok((Vec::new(), Vec::new()));
        }
        let secrets = key.secrets(location, CLUSTER_REPOSITORY, credentials, &[]);
        let state_location = key.repository(location, CLUSTER_REPOSITORY);
        let repository = StateRepository::new(&self.node, &state_location, &secrets);

        let open =
            |file: &[u8]| block_in_place(|| Backup::open_saved(file, &secrets)).map_err(failed);
        let mut problem = failed("this key has no backup yet; use the key that it has replaced");
        let own_backups = repository.list().await.map_err(failed)?;
        for summary in &own_backups {
            let file = repository.read_state(&summary.snapshot_id).await.map_err(failed);
            match file.and_then(|file| open(&file)) {
                Ok(backup) => {
                    let config = backup_policy::config(&backup.store);
                    let current = config.and_then(|config| config.repositories.last());
                    let keys = current.map(backup_policy::earlier_keys).unwrap_or_default();
                    return Ok((keys, own_backups));
                }
                Err(status) => problem = status,
            }
        }
        Err(problem)
    }

    /// Checks the repository's `location`, and returns the request's recovery key.
    fn check_repository_request(
        &self,
        location: &str,
        request: &RestoreClusterRequest,
    ) -> Result<RecoveryKey, Status> {
        backup_policy::check_location(location).map_err(invalid)?;
        if location.starts_with('/') && !Path::new(location).exists() {
            return Err(failed(format!("{location} does not exist on node {}", self.node.name)));
        }
        if request.key.is_empty() {
            return Err(invalid(
                "a repository needs its recovery key; pass --recovery-key-file or set SHOAL_RECOVERY_KEY",
            ));
        }
        request.key.parse().map_err(invalid)
    }
}

async fn read_file(request: &RestoreClusterRequest) -> Result<Backup, Status> {
    if request.at.is_some() || !request.backup.is_empty() {
        return Err(invalid("a file holds only one backup; --at and --backup need a repository"));
    }
    let error =
        |error: &dyn Display| failed(format!("cannot restore {}: {error}", request.location));
    let file = tokio::fs::read(&request.location).await.map_err(|cause| error(&cause))?;
    let unlock_key = request.key.parse::<UnlockKey>().ok();
    let recovery_key = request.key.parse::<RecoveryKey>().ok();
    let opened =
        block_in_place(|| Backup::open_exported(&file, unlock_key.as_ref(), recovery_key.as_ref()));
    let mut backup = opened.map_err(|cause| match cause {
        BackupError::Sealed => error(&"it is encrypted; set SHOAL_UNLOCK_KEY to its unlock key"),
        cause => error(&cause),
    })?;
    backup.begin_recovery(held_recovery(), |_| {}).map_err(failed)?;
    Ok(backup)
}

#[tonic::async_trait]
impl cluster_restore_server::ClusterRestore for RestoreApi {
    async fn restore_cluster(
        &self,
        request: Request<RestoreClusterRequest>,
    ) -> Result<Response<RestoreClusterResponse>, Status> {
        let request = request.into_inner();
        let restore_permit = self.restore_permit.try_acquire();
        let restore_permit = restore_permit
            .map_err(|_| failed("a restore is in progress; see \"ctl status\" later"))?;
        self.check_empty().await?;

        let path = Path::new(&request.location);
        let should_revoke = request.revoke_access;
        let (mut backup, mut warnings) = match path.is_absolute() && path.is_file() {
            true => (read_file(&request).await?, Vec::new()),
            false => self.read_repository(request).await?,
        };

        let accounts = accounts_of(&backup);
        if should_revoke {
            backup.revoke_access().map_err(failed)?;
            warnings.extend(remaining_access(&backup));
        }
        if backup.store.cluster().is_some_and(|cluster| !cluster.state.unlock_key.is_empty()) {
            warnings.push(AUTOLOCK_REMINDER.to_owned());
        }

        // Loading the images may have taken long.
        self.check_empty().await?;

        let file = self.dir.staged_restore_file();
        let stage =
            || shoal_files::atomic::write(&file, state_file::encode_with(&backup.store, None));
        block_in_place(stage)
            .map_err(|error| failed(format!("cannot write {}: {error}", file.display())))?;
        tracing::info!("restarting as the manager of the restored cluster");
        // Keep the permit, so that no other restore begins before the restart.
        restore_permit.forget();
        self.restart.cancel();
        Ok(Response::new(RestoreClusterResponse {
            recovery: backup.store.recovery().cloned(),
            warnings,
            accounts,
        }))
    }
}

/// Returns the warnings of the backup run `run_id`.
fn warnings_of(backup: &Backup, run_id: &str) -> Vec<String> {
    let recorded = backup.store.backup_run(run_id).into_iter();
    recorded.flat_map(|record| record.run.warnings.clone()).collect()
}

/// Returns the API tokens and the users of a backup, ordered by their names in events.
fn accounts_of(backup: &Backup) -> Vec<ApiToken> {
    let records = backup.store.tokens();
    let mut accounts: Vec<ApiToken> = records
        .map(|record| ApiToken { name: record.author_name(), ..ApiToken::from(&**record) })
        .collect();
    accounts.sort_by(|first, second| first.name.cmp(&second.name));
    accounts
}

/// Returns the steps that a revocation leaves to the operator, because they involve other systems.
fn remaining_access(backup: &Backup) -> Vec<String> {
    let mut steps = Vec::new();
    if let Some(provider) = oidc::provider(&backup.store) {
        steps.push(format!(
            "users of {} can still log in; check the rules with \"ctl oidc show\"",
            provider.issuer
        ));
    }
    if backup_policy::config(&backup.store).is_some() {
        steps.push(
            "the recovery key still opens new backups; replace it with \"ctl backup policy set \
             --rotate-key\""
                .to_owned(),
        );
    }
    for source in backup.store.git_sources() {
        let stack = &source.status.stack;
        steps.push(format!(
            "the Git source of {stack} has a new webhook secret; see \"ctl stack source webhook {stack}\""
        ));
    }
    steps
}
