//! The handlers that clone a stack and promote a clone.

use shoal_core::operation::stack_clone::{self, CloneError};
use shoal_core::restore::restore_point::Purpose;
use shoal_proto::StatusExt as _;
use shoal_proto::v1::{CloneStackRequest, CloneStackResponse, PromoteStackResponse, RemedyKind};
use tonic::Status;

use super::error::{deploy_status, not_found};
use super::volume_operations::operation_status;
use super::{Api, stacks};
use crate::raft::ProposeError;

impl Api {
    pub(super) async fn handle_clone_stack(
        &self,
        request: CloneStackRequest,
    ) -> Result<CloneStackResponse, Status> {
        let mut point = None;
        if request.from_backup || request.at.is_some() || !request.backup_id.is_empty() {
            stack_clone::check_name(&self.store().await?, &request.name).map_err(to_status)?;
            let mut found = self
                .restore_point(&request.stack, request.at, &request.backup_id, Purpose::Clone)
                .await?;
            self.restore_images(&found).await?;
            self.look_up_restored_platforms(&mut found).await;
            point = Some(found);
        }
        let point = point.as_ref();
        let created = self.change(|store, context, changes| {
            shoal_core::git_source::submit::check_unmanaged(store, &request.name)
                .map_err(|_| to_status(CloneError::Exists(request.name.clone())))?;
            stack_clone::create(store, &request, point, self.author(), context, changes)
                .map_err(to_status)
        });
        let (mut summary, store) = created.await?;
        summary.deployed.warnings.extend(point.iter().flat_map(|point| point.warnings.clone()));
        let exact_time = point.and_then(|point| Some(point.exact.as_ref()?.time));
        Ok(CloneStackResponse {
            deployed: Some(stacks::response(&store, &request.name, summary.deployed, None)?),
            shared_secrets: summary.shared_secrets.into_iter().collect(),
            operation_ids: summary.operations.into_iter().collect(),
            backup_time: exact_time.or_else(|| match &point?.backup {
                Some(backup) => backup.created_at,
                None => point?.volumes.first()?.created_at,
            }),
            exact_time,
        })
    }

    pub(super) async fn handle_promote_stack(
        &self,
        name: &str,
    ) -> Result<PromoteStackResponse, Status> {
        let promoted = self.change(|store, context, changes| {
            stack_clone::promote(store, name, self.author(), context, changes).map_err(to_status)
        });
        let (notes, _) = promoted.await?;
        Ok(PromoteStackResponse { notes })
    }
}

fn to_status(error: CloneError) -> Status {
    let message = error.to_string();
    match error {
        CloneError::Name(_) | CloneError::Prefix(..) => Status::invalid_argument(message),
        CloneError::Exists(_) | CloneError::VolumeExists(_) => Status::already_exists(message),
        CloneError::NoSnapshot(_) => {
            Status::failed_precondition(message).with_action(RemedyKind::Backups, "")
        }
        CloneError::Empty(_)
        | CloneError::SameVolume(_)
        | CloneError::NotClone(_)
        | CloneError::Preview(_)
        | CloneError::PreviewDataGone { .. }
        | CloneError::Copying(_)
        | CloneError::Unfilled(_) => Status::failed_precondition(message),
        CloneError::Lookup(error) => not_found(error),
        CloneError::Deploy(error) => deploy_status(error),
        CloneError::Operation(error) => operation_status(error),
        CloneError::Conflict(conflict) => ProposeError::Conflict(conflict).into(),
    }
}
