//! Control API support for checks of backup repositories.

use shoal_core::backup::check::{self, Outcome};
use shoal_core::backup::record;
use shoal_core::store::Store;
use shoal_proto::v1::{
    BackupSource, CheckBackupsRequest, CheckRepositoryResponse, ListBackupChecksResponse,
};
use tonic::Status;

use super::Api;
use crate::{backup_checks, snapshot_records};

impl Api {
    pub(super) async fn handle_list_backup_checks(
        &self,
    ) -> Result<ListBackupChecksResponse, Status> {
        let all = check::repositories(&self.store().await?).into_iter();
        Ok(ListBackupChecksResponse {
            checks: all.map(|repository| (repository.name, repository.status)).collect(),
        })
    }

    /// A check only reads, so a paused cluster may run it too.
    pub(super) async fn handle_check_backups(
        &self,
        request: CheckBackupsRequest,
    ) -> Result<CheckRepositoryResponse, Status> {
        let store = self.store().await?;
        let source = request.source.unwrap_or_default();
        if request.acknowledge_loss {
            self.acknowledge_loss(&store, &source).await?;
            return Ok(CheckRepositoryResponse::default());
        }
        self.repository_query(&store, &check::sources(&store, &source)[0])?;

        let (credentials, raft) = (&self.shared.credentials, &self.shared.raft);
        let outcome =
            backup_checks::run(credentials, raft, &store, &source, request.read_all).await;
        let mut findings = record::losses(&self.store().await?, &source.volume);
        match &outcome {
            Outcome::Failed(error) if findings.is_empty() => {
                return Err(Status::failed_precondition(error));
            }
            Outcome::Failed(error) => {
                findings.push(error.clone());
                return Ok(CheckRepositoryResponse { damage: findings.join("; ") });
            }
            Outcome::Checked(damage) if !damage.is_empty() => findings.push(damage.clone()),
            Outcome::Checked(_) | Outcome::Scheduled => {}
        }

        // With either option, the result may be that of another repository.
        if source.repository.is_none() && source.node.is_empty() {
            self.change(|store, context, changes| {
                check::record(store, &source.volume, &outcome, context, changes);
                Ok(())
            })
            .await?;
        }
        Ok(CheckRepositoryResponse { damage: findings.join("; ") })
    }

    async fn acknowledge_loss(&self, store: &Store, source: &BackupSource) -> Result<(), Status> {
        // Include what has vanished since the last listing. The repository may be gone permanently.
        let (credentials, raft) = (&self.shared.credentials, &self.shared.raft);
        let _ = snapshot_records::audit(credentials, raft, store, source).await;

        let name = &source.volume;
        let acknowledged = self.change(|store, context, changes| {
            match record::acknowledge_loss(store, name, context, changes) {
                true => Ok(()),
                false => {
                    Err(Status::not_found(format!("{name} has no lost snapshots to acknowledge")))
                }
            }
        });
        acknowledged.await.map(drop)
    }
}
