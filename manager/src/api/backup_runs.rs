//! The `BackupRuns` service, and access to the repository of the cluster state.

use std::time::SystemTime;

use shoal_core::backup::record::{awaits_record, mark_backups};
use shoal_core::backup::run::{self, RunError, contents};
use shoal_core::store::Store;
use shoal_proto::StatusExt as _;
use shoal_proto::v1::backup_runs_server::BackupRuns;
use shoal_proto::v1::{self, BackupRun, BackupSecrets, BackupSummary, ClusterRepositoryRequest};
use tonic::{Code, Request, Response, Status};

use super::Api;
use super::error::not_found;
use crate::state_backups;

impl Api {
    /// Checks whether the repository at `location` exists, and whether `secrets` open it.
    pub(super) async fn probe_repository(
        &self,
        location: &str,
        secrets: BackupSecrets,
    ) -> Result<v1::ProbeRepositoryResponse, Status> {
        let location = location.to_owned();
        let secrets = Some(secrets);
        let request = ClusterRepositoryRequest { location, secrets, ..Default::default() };
        let mut client = state_backups::client(&self.shared.credentials, &self.store().await?)?;
        Ok(client.probe_repository(request).await?.into_inner())
    }

    /// Lists the backups in the policy's repository, oldest first, with the node's warnings.
    pub(super) async fn backups(
        &self,
        store: &Store,
    ) -> Result<(Vec<BackupSummary>, Vec<String>), Status> {
        let request = contents::repository(store).ok_or_else(|| run_status(RunError::NoPolicy))?;
        let mut client = state_backups::client(&self.shared.credentials, store)?;
        let location = request.location.clone();
        let v1::ReadBackupsResponse { mut backups, warnings } =
            match client.read_backups(request).await {
                // The first run creates the repository.
                Err(status) if status.code() == Code::NotFound && run::running(store).is_some() => {
                    v1::ReadBackupsResponse::default()
                }
                listed => listed?.into_inner(),
            };
        backups.iter_mut().for_each(|backup| backup.foreign = backup.instance != store.instance());
        Ok((mark_backups(store, &location, backups, SystemTime::now()), warnings))
    }
}

#[tonic::async_trait]
impl BackupRuns for Api {
    async fn start_backup_run(
        &self,
        request: Request<v1::StartBackupRunRequest>,
    ) -> Result<Response<v1::StartBackupRunResponse>, Status> {
        let stack = request.into_inner().stack;
        let started = self.change(|store, context, changes| {
            run::start(store, &stack, context, changes).map_err(run_status)
        });
        Ok(Response::new(v1::StartBackupRunResponse { id: started.await?.0 }))
    }

    async fn get_backup_run(
        &self,
        request: Request<v1::GetBackupRunRequest>,
    ) -> Result<Response<v1::GetBackupRunResponse>, Status> {
        let store = self.store().await?;
        let record = store.backup_run(&request.get_ref().id).ok_or_else(|| {
            Status::not_found("no such backup run; newer runs or a new location have replaced it")
        })?;
        Ok(Response::new(v1::GetBackupRunResponse { run: Some(record.run.clone()) }))
    }

    async fn list_backups(
        &self,
        request: Request<v1::ListBackupsRequest>,
    ) -> Result<Response<v1::ListBackupsResponse>, Status> {
        let stack = request.into_inner().stack;
        let store = self.store().await?;
        let (mut backups, _) = self.backups(&store).await?;
        backups.retain(|backup| !awaits_record(&store, backup.doubt(), &backup.id));
        if !stack.is_empty() {
            backups.retain(|backup| backup.contains(&stack));
            for backup in &mut backups {
                backup.stacks.retain(|name| *name == stack);
                backup.incomplete_stacks.retain(|name| *name == stack);
                backup.undecided_stacks.retain(|name| *name == stack);
                backup.reasons.retain(|name, _| *name == stack);
                backup.incomplete = backup.lacks_part_of(&stack);
            }
        }

        let running = run::unfinished(&store)
            .map(|record| BackupRun {
                volumes: Vec::new(),
                warnings: Vec::new(),
                partly_migrated_stacks: Vec::new(),
                omissions: Vec::new(),
                ..record.run.clone()
            })
            .filter(|run| stack.is_empty() || run.stack.is_empty() || run.stack == stack)
            .filter(|run| backups.iter().all(|backup| backup.id != run.id))
            .collect();
        Ok(Response::new(v1::ListBackupsResponse { backups, running }))
    }
}

fn run_status(error: RunError) -> Status {
    match error {
        RunError::Lookup(error) => not_found(error),
        RunError::NoPolicy => Status::failed_precondition(error.to_string())
            .with_remedy(&v1::RemedyKind::SetBackupPolicy.of("")),
        other => Status::failed_precondition(other.to_string()),
    }
}
