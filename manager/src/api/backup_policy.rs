//! The `BackupPolicies` service: the cluster's backup policy and its recovery key.

use std::time::{Duration, SystemTime};

use shoal_core::backup::{self, run};
use shoal_core::backup_policy::{self, PolicyError, PolicyUpdate};
use shoal_core::rules::lookup::{self, LookupError};
use shoal_core::store::Store;
use shoal_proto::StatusExt as _;
use shoal_proto::v1::backup_policies_server::BackupPolicies;
use shoal_proto::v1::{self, BackupCoverage, RecoveryMode};
use shoal_proto::volume::recovery_key::{CLUSTER_REPOSITORY, RecoveryKey, VOLUME_REPOSITORIES};
use shoal_seal::DataKey;
use tonic::{Request, Response, Status};

use super::Api;
use super::cluster::cluster;
use super::error::not_found;
use crate::bucket;
use crate::state_file::RECOVERY_KEY_FILES;

/// Time after which a directory, which may be a stalled network mount, counts as unreachable.
const DIRECTORY_TIMEOUT: Duration = Duration::from_secs(30);
/// The `statfs(2)` types of NFS, CIFS, SMB2, Ceph, 9P, GFS2, OCFS2, Lustre and FUSE.
const NETWORK_FILESYSTEMS: [u32; 9] = [
    0x6969,
    0xff53_4d42,
    0xfe53_4d42,
    0x00c3_6400,
    0x0102_1997,
    0x0116_1970,
    0x7461_636f,
    0x0bd0_0bd0,
    0x6573_5546,
];

#[tonic::async_trait]
impl BackupPolicies for Api {
    async fn set_backup_policy(
        &self,
        request: Request<v1::SetBackupPolicyRequest>,
    ) -> Result<Response<v1::SetBackupPolicyResponse>, Status> {
        let before = self.store().await?;
        let rotates_key = request.get_ref().rotate_key;
        let random = *DataKey::generate().bytes();
        let file_key = backup_policy::current_key(&cluster(&before)?.state)
            .filter(|_| backup_policy::config(&before).is_none());
        let new_key = match rotates_key {
            true => RecoveryKey::replacement(random),
            // The first policy adopts the key of the backup files, so that there is only one.
            false => file_key.unwrap_or_else(|| RecoveryKey::from_random(random)),
        };
        let update = PolicyUpdate::new(&before, request.get_ref(), &new_key, SystemTime::now());
        let may_be_paused = rotates_key
            && update.as_ref().is_ok_and(|update| is_held_at(&before, &update.location));
        if !may_be_paused {
            before.check_not_paused().map_err(refused)?;
        }
        let mut update = update.map_err(to_status)?;

        update.network_directory =
            update.location.starts_with('/') && test_directory(&update.location).await?;
        let is_empty = self.test_location(&update).await?;
        let may_have_backups = !is_empty || update.has_earlier_keys();
        let keeps_all = may_have_backups && update.drop_default_retention();

        let ((), store) = self
            .change(|store, context, changes| {
                if backup_policy::config(store) != backup_policy::config(&before) {
                    return Err(refused(
                        "another request has changed the backup policy; try again",
                    ));
                }

                let mut cluster = cluster(store)?.clone();
                let former =
                    backup_policy::config(store).and_then(|config| config.repositories.last());
                if former.is_some_and(|former| former.location != update.location) {
                    run::leave_location(store, &mut cluster.state, changes);
                }

                update.apply(&mut cluster.state, context);
                changes.update(context, cluster);
                Ok(())
            })
            .await?;

        // From here on, problems become warnings, because an error would withhold the recovery key.
        let mut response = v1::SetBackupPolicyResponse {
            coverage: Some(coverage_with_bucket(&store).await),
            ..Default::default()
        };
        if update.key == new_key {
            new_key.expose().clone_into(&mut response.recovery_key);
        }
        if keeps_all {
            let text = "the repository already has backups, so all are kept until you set how \
                 many to keep (--keep)";
            response.warnings.push(text.to_owned());
        }

        // In a location with backups, the user may want to restore first.
        if is_empty && !store.is_paused() {
            match self.start_first_backup().await {
                Ok(()) => response.started = true,
                Err(status) => response
                    .warnings
                    .push(format!("cannot start the first backup: {}", status.message())),
            }
        }
        Ok(Response::new(response))
    }

    async fn get_backup_policy(
        &self,
        request: Request<v1::GetBackupPolicyRequest>,
    ) -> Result<Response<v1::GetBackupPolicyResponse>, Status> {
        let store = self.store_for(&request).await?;
        let coverage = match request.get_ref().inspect_bucket {
            true => coverage_with_bucket(&store).await,
            false => backup::coverage(&store),
        };
        Ok(Response::new(v1::GetBackupPolicyResponse { coverage: Some(coverage) }))
    }

    async fn remove_backup_policy(
        &self,
        _: Request<v1::RemoveBackupPolicyRequest>,
    ) -> Result<Response<v1::RemoveBackupPolicyResponse>, Status> {
        self.change_cluster(|_, state| {
            let removed = state.backup.as_mut().and_then(|config| config.policy.take());
            removed.ok_or_else(|| Status::not_found("the cluster has no backup policy"))
        })
        .await?;
        Ok(Response::new(v1::RemoveBackupPolicyResponse {}))
    }

    async fn get_backup_key(
        &self,
        request: Request<v1::GetBackupKeyRequest>,
    ) -> Result<Response<v1::GetBackupKeyResponse>, Status> {
        let store = self.store().await?;
        let request = request.get_ref();
        if backup_policy::config(&store).is_none() && *request == v1::GetBackupKeyRequest::default()
        {
            let key = self.key_without_policy().await?.expose().to_owned();
            return Ok(Response::new(v1::GetBackupKeyResponse { key, location: String::new() }));
        }
        find_key(&store, request).map(Response::new)
    }
}

impl Api {
    /// Returns the recovery key of a cluster that has had no policy, and creates it if necessary.
    async fn key_without_policy(&self) -> Result<RecoveryKey, Status> {
        let new_key = RecoveryKey::from_random(*DataKey::generate().bytes());
        let changed = self.change_cluster(|store, state| {
            if let Some(key) = backup_policy::current_key(state) {
                return Ok(key);
            }
            RECOVERY_KEY_FILES.require(store).map_err(refused)?;
            new_key.expose().clone_into(&mut state.recovery_key);
            state.plaintext_backups = false;
            Ok(new_key.clone())
        });
        Ok(changed.await?.0)
    }

    async fn start_first_backup(&self) -> Result<(), Status> {
        let started = self.change(|store, context, changes| {
            let whole_cluster = "";
            run::start(store, whole_cluster, context, changes).map_err(refused)
        });
        started.await.map(drop)
    }

    /// Checks that the location is reachable and has no other key. Returns whether it is empty.
    async fn test_location(&self, update: &PolicyUpdate) -> Result<bool, Status> {
        let location = &update.location;
        let repository = update.key.repository(location, CLUSTER_REPOSITORY);
        let secrets = update.key.secrets(location, CLUSTER_REPOSITORY, &update.credentials, &[]);
        let probe = self.probe_repository(&repository, secrets).await?;

        // In a directory, volumes are backed up before the cluster's repository is created.
        let has_old_volume_backups =
            probe.missing && update.replaces_key && location.starts_with('/');
        if probe.wrong_password || has_old_volume_backups {
            return Err(refused(format!(
                "{location} has backups with another recovery key; provide that key \
                 (--recovery-key-file), or choose another location"
            )));
        }
        Ok(probe.missing)
    }
}

/// Returns whether the cluster was restored from `location` and waits for its resume. It may replace
/// its key, so that not even its first backup has a key that was stolen from the original.
fn is_held_at(store: &Store, location: &str) -> bool {
    let current = backup_policy::config(store).and_then(|config| config.repositories.last());
    store.recovery().is_some_and(|recovery| recovery.mode() == RecoveryMode::Held)
        && current.is_some_and(|current| current.location == location)
}

async fn coverage_with_bucket(store: &Store) -> BackupCoverage {
    let mut coverage = backup::coverage(store);
    let current = backup_policy::config(store).and_then(|config| config.repositories.last());
    if let Some(current) = current.filter(|_| coverage.policy.is_some()) {
        coverage.bucket = bucket::inspect(&current.location, &current.credentials).await;
    }
    coverage
}

/// Checks that `location` is a writable directory. Returns whether it is on a network filesystem.
async fn test_directory(location: &str) -> Result<bool, Status> {
    let path = format!("{location}/");
    let check = shoal_spawn::blocking(move || {
        rustix::fs::access(path.as_str(), rustix::fs::Access::WRITE_OK)?;
        // The type of `f_type` depends on the architecture.
        rustix::fs::statfs(path.as_str()).map(|found| i128::from(found.f_type) & 0xffff_ffff)
    });
    let problem = match tokio::time::timeout(DIRECTORY_TIMEOUT, check).await {
        Ok(Ok(Ok(kind))) => return Ok(NETWORK_FILESYSTEMS.map(i128::from).contains(&kind)),
        Ok(Ok(Err(rustix::io::Errno::NOENT))) => {
            "does not exist; create or mount it on every node".to_owned()
        }
        Ok(Ok(Err(error))) => format!("is not writable: {error}"),
        _ => "does not respond; check its mount".to_owned(),
    };
    Err(refused(format!("the directory {location} on the leader {problem}")))
}

fn find_key(
    store: &Store,
    request: &v1::GetBackupKeyRequest,
) -> Result<v1::GetBackupKeyResponse, Status> {
    let known = &backup_policy::config(store)
        .ok_or_else(|| to_status(PolicyError::NoClusterPolicy))?
        .repositories;
    let location = request.location.trim_end_matches('/');
    let Some(found) =
        known.iter().rfind(|repository| location.is_empty() || repository.location == location)
    else {
        let all: Vec<_> = known.iter().map(|repository| repository.location.as_str()).collect();
        return Err(Status::not_found(format!(
            "unknown repository; the policy has used {}",
            all.join(", ")
        )));
    };
    let location = found.location.clone();
    let key = found.recovery_key.clone();
    if request.volume.is_empty() {
        return Ok(v1::GetBackupKeyResponse { location, key });
    }

    let name = match lookup::volume(store, &request.volume) {
        Ok(volume)
            if backup_policy::declared_for(store, volume)
                .is_some_and(|(_, declared)| declared.repository.is_some()) =>
        {
            return Err(refused(format!(
                "{volume} has its own repository, which its password_secret opens"
            )));
        }
        Ok(volume) => backup_policy::repository_name(volume),
        // The backups outlive the volume.
        Err(LookupError::Missing { .. }) => shoal_proto::volume::file_name(&request.volume),
        Err(error) => return Err(not_found(error)),
    };

    let key_name = format!("{VOLUME_REPOSITORIES}/{name}");
    let key = key.parse::<RecoveryKey>().map_err(refused)?;
    Ok(v1::GetBackupKeyResponse {
        location: key.repository(&location, &key_name),
        key: key.password(&key_name),
    })
}

fn refused(error: impl ToString) -> Status {
    Status::failed_precondition(error.to_string())
}

fn to_status(error: PolicyError) -> Status {
    let status = match &error {
        PolicyError::NoClusterPolicy => refused(&error),
        _ => Status::invalid_argument(error.to_string()),
    };
    status.with_optional_remedy(error.remedy())
}
