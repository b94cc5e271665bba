//! Maps lookup and deploy errors to gRPC statuses.

use shoal_core::access::Denied;
use shoal_core::deploy::DeployError;
use shoal_core::rules::lookup::LookupError;
use shoal_proto::StatusExt;
use shoal_proto::v1::{ErrorReason, RemedyKind};
use shoal_rpc::auth::User;
use tonic::Status;

use super::{networks, secrets_configs};
use crate::raft::ProposeError;

pub(super) fn missing_field(field: &str) -> Status {
    Status::invalid_argument(format!("the request has no {field}")).with_field(field)
}

pub(super) fn shutting_down() -> Status {
    Status::unavailable("this manager is shutting down; try again")
}

/// Converts a denial to a status whose details name the missing permission.
pub(crate) fn denied_status(denied: Denied, user: &User) -> Status {
    let status = Status::permission_denied(denied.message_for(&user.author.user));
    let (kind, name) = match denied {
        Denied::Admin { .. } | Denied::Name { .. } | Denied::Owned { .. } => {
            ("role", "admin".to_owned())
        }
        Denied::Conflict(conflict) => return ProposeError::Conflict(conflict).into(),
        Denied::UnknownValue { .. } => return Status::invalid_argument(status.message()),
        Denied::Placement { constraint, .. } => ("constraint", constraint),
        Denied::OutOfScope { .. } => ("role", "viewer".to_owned()),
        Denied::Stack { stack, .. } => ("stack", stack),
        Denied::Grant { grant, .. } => ("grant", grant.to_string()),
        Denied::Grants(needs) => {
            ("grant", needs.first().map(|need| need.grant.to_string()).unwrap_or_default())
        }
    };
    status.with_object(ErrorReason::PermissionRequired, kind, &name)
}

/// Converts a failed lookup by name or ID to a gRPC status.
#[must_use]
pub fn not_found(error: LookupError) -> Status {
    match &error {
        LookupError::Missing { kind, name } => {
            Status::not_found(error.to_string()).with_object(ErrorReason::NotFound, kind, name)
        }
        LookupError::Ambiguous { .. }
        | LookupError::AmbiguousName { .. }
        | LookupError::AmbiguousVolume { .. } => Status::invalid_argument(error.to_string()),
    }
}

/// Adds the offending compose file path, such as `services/web/ports`, to a status's details.
pub(super) fn with_source_path(path: Option<String>, status: Status) -> Status {
    match path {
        Some(path) => status.with_field(&path),
        None => status,
    }
}

fn secret_conflict(message: String, names: &[String]) -> Status {
    let status = Status::failed_precondition(message);
    status.with_object(ErrorReason::SecretConflict, "secret", &names.join(", "))
}

pub(super) fn deploy_status(error: DeployError) -> Status {
    let message = error.to_string();
    match error {
        DeployError::Backup { error, .. } => {
            Status::invalid_argument(message).with_optional_remedy(error.remedy())
        }
        DeployError::Spec(_)
        | DeployError::SameName { .. }
        | DeployError::NotReplicated { .. }
        | DeployError::Immutable { .. }
        | DeployError::OnlyRevision { .. } => Status::invalid_argument(message),
        DeployError::AlreadyExists { name } => {
            Status::already_exists(message).with_object(ErrorReason::NameInUse, "service", &name)
        }
        DeployError::Reserved { reserved, .. } => Status::already_exists(message)
            .with_action(RemedyKind::ReleaseReservation, &reserved.stack),
        DeployError::Port { .. }
        | DeployError::ComposeName { .. }
        | DeployError::ContainerName { .. }
        | DeployError::NotInStack { .. }
        | DeployError::NamePendingRemoval { .. } => Status::already_exists(message),
        DeployError::ExternalNetwork { .. }
        | DeployError::ExternalVolume { .. }
        | DeployError::ExternalPayload { .. }
        | DeployError::NotReserved { .. }
        | DeployError::Revision { .. } => Status::not_found(message),
        DeployError::AwaitedOneShot { .. } => {
            Status::failed_precondition(message).with_action(RemedyKind::RollBackStack, "")
        }
        DeployError::Removing { .. }
        | DeployError::ServiceRemoving { .. }
        | DeployError::Route { .. }
        | DeployError::IngressPort { .. }
        | DeployError::AgentPort { .. }
        | DeployError::Mirror { .. }
        | DeployError::HiddenFiles { .. }
        | DeployError::SharedVolume { .. }
        | DeployError::SharedMount { .. }
        | DeployError::CloneOverride { .. }
        | DeployError::PreviewOverride { .. }
        | DeployError::VolumeCollision { .. }
        | DeployError::ReplicasUndecided { .. }
        | DeployError::ReplicasDecided { .. }
        | DeployError::PathsUndecided { .. }
        | DeployError::PathUnchecked { .. }
        | DeployError::OrphanedWriter { .. }
        | DeployError::DataOnOtherNode { .. }
        | DeployError::NetworkInUse { .. } => Status::failed_precondition(message),
        DeployError::RotatedSecrets { names } => secret_conflict(message, &names),
        DeployError::RevertedSecrets { names, revision } => {
            secret_conflict(message, &names).with_detail("revision", &revision.to_string())
        }
        DeployError::Stale { .. } => Status::aborted(message),
        DeployError::Network(error) => not_found(error),
        DeployError::Addresses(error) => networks::to_status(error),
        DeployError::Payload(error) => secrets_configs::to_status(error),
    }
}
