//! Control API support for starting and canceling volume operations.

use shoal_core::clock_random::Context;
use shoal_core::store::{Changes, Store};
use shoal_core::volume_operation::{self, OperationError};
use shoal_proto::StatusExt as _;
use shoal_proto::v1::{RemedyKind, VolumeOperationStatus};
use tonic::{Response, Status};

use super::Api;
use super::error::not_found;

impl Api {
    /// Commits the changes of `decide` and describes the operation whose ID it returns.
    pub(super) async fn change_operation(
        &self,
        decide: impl Fn(&Store, &mut Context<'_>, &mut Changes) -> Result<String, OperationError>,
    ) -> Result<Response<VolumeOperationStatus>, Status> {
        let ((id, warnings), store) = self
            .change_with_warnings(None, |store, context, changes| {
                decide(store, context, changes).map_err(operation_status)
            })
            .await?;

        let mut response = describe(&store, &id)?;
        response.get_mut().warnings = warnings;
        Ok(response)
    }
}

pub(super) fn describe(store: &Store, id: &str) -> Result<Response<VolumeOperationStatus>, Status> {
    volume_operation::status(store, id).map(Response::new).map_err(operation_status)
}

pub(super) fn operation_status(error: OperationError) -> Status {
    let message = error.to_string();
    match error {
        OperationError::Lookup(error) => not_found(error),
        OperationError::Unknown => Status::not_found(message),
        OperationError::Name(_) | OperationError::HostPath(_) => Status::invalid_argument(message),
        OperationError::Exists(_) => Status::already_exists(message),
        OperationError::Busy(_) => {
            Status::failed_precondition(message).with_action(RemedyKind::CancelOperation, "")
        }
        OperationError::NoData(name) => {
            Status::failed_precondition(message).with_action(RemedyKind::Volume, &name)
        }
        OperationError::Stuck { name, .. } => {
            Status::failed_precondition(message).with_action(RemedyKind::RestoreVolume, &name)
        }
        OperationError::Backup(error) => {
            Status::failed_precondition(message).with_optional_remedy(error.remedy())
        }
        _ => Status::failed_precondition(message),
    }
}
