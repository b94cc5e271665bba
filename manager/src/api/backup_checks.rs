//! Control API support for checks of backup repositories.

use shoal_core::volume_operation::backup::check::{self, Outcome};
use shoal_proto::v1::{CheckBackupsRequest, CheckRepositoryResponse, ListBackupChecksResponse};
use tonic::Status;

use super::Api;
use crate::backup_checks;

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
        self.repository_query(&store, &check::sources(&store, &source)[0])?;

        let outcome =
            backup_checks::run(&self.shared.credentials, &store, &source, request.read_all).await;
        let damage = match &outcome {
            Outcome::Failed(error) => return Err(Status::failed_precondition(error)),
            Outcome::Checked(damage) => damage.clone(),
            Outcome::Scheduled => String::new(),
        };

        // With either option, the result may be that of another repository.
        if source.repository.is_none() && source.node.is_empty() {
            self.change(|store, context, changes| {
                check::record(store, &source.volume, &outcome, context, changes);
                Ok(())
            })
            .await?;
        }
        Ok(CheckRepositoryResponse { damage })
    }
}
