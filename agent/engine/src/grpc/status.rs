//! Maps engine errors to gRPC status codes and machine-readable reasons.

use std::io::ErrorKind;

use shoal_image::build::BuildError;
use shoal_image::{ImageError, RegistryError};
use shoal_proto::StatusExt;
use shoal_proto::v1::ErrorReason::{InUse, NameInUse, NotFound, NotRunning, Paused};
use shoal_runtime::{ArchiveError, RuntimeError};
use tonic::Status;

use crate::ops::OpError;
use crate::standalone::StandaloneError;
use crate::volume::VolumeError;

impl From<OpError> for Status {
    fn from(error: OpError) -> Self {
        let message = error.to_string();
        match error {
            OpError::Container(error) => container(&error, message),
            OpError::Volume(error) => volume(&error, message),
            OpError::Image(error) => image(&error, message),
            OpError::Build(error) => build(&error, message),
            OpError::Archive(error) => archive(&error, message),
            OpError::Input { source, .. } => Self::from_error(source),
            OpError::NetworkExists(name) => {
                Self::already_exists(message).with_object(NameInUse, "network", &name)
            }
            OpError::NetworkInUse { name, .. } => {
                Self::failed_precondition(message).with_object(InUse, "network", &name)
            }
            OpError::NetworkNotFound(name) => {
                Self::not_found(message).with_object(NotFound, "network", &name)
            }
            OpError::ExecNotFound(id) => {
                Self::not_found(message).with_object(NotFound, "exec", &id)
            }
            OpError::Isolated => Self::failed_precondition(message),
            OpError::NotRunning | OpError::TaskNotRunning(_) => {
                Self::failed_precondition(message).with_object(NotRunning, "container", "")
            }
            OpError::Paused => {
                Self::failed_precondition(message).with_object(Paused, "container", "")
            }
            // A client that follows a log retries on UNAVAILABLE, which is futile after a disk
            // error.
            OpError::LogRead { error } if error.kind() == ErrorKind::ResourceBusy => {
                Self::unavailable(error.to_string())
            }
            OpError::LogRead { .. } | OpError::RootfsGone | OpError::Conflict(_) => {
                Self::failed_precondition(message)
            }
            OpError::Invalid(_)
            | OpError::Reference(_)
            | OpError::Runtime(RuntimeError::Invalid(_)) => Self::invalid_argument(message),
            OpError::RemovedDuringRead => Self::aborted(message),
            OpError::LogTruncated => Self::resource_exhausted(message),
            OpError::ConsoleLost => Self::data_loss(message),
            OpError::Cancelled(_) => Self::cancelled(message),
            OpError::Runtime(_) | OpError::Failed(_) => Self::unknown(message),
            OpError::Internal(_) | OpError::Join(_) | OpError::Panicked(_) => {
                Self::internal(message)
            }
        }
    }
}

impl From<StandaloneError> for Status {
    fn from(error: StandaloneError) -> Self {
        OpError::from(error).into()
    }
}

fn container(error: &StandaloneError, message: String) -> Status {
    match error {
        StandaloneError::Missing(name) => {
            Status::not_found(message).with_object(NotFound, "container", name)
        }
        StandaloneError::NetworkNotFound(name) => {
            Status::invalid_argument(message).with_object(NotFound, "network", name)
        }
        StandaloneError::ImageNotFound { name, .. } => {
            Status::unknown(message).with_object(NotFound, "image", name)
        }
        StandaloneError::NameInUse { name, id, .. } => Status::failed_precondition(message)
            .with_object(NameInUse, "container", name)
            .with_detail("id", id),
        StandaloneError::NotRunning(name) => {
            Status::failed_precondition(message).with_object(NotRunning, "container", name)
        }
        StandaloneError::Invalid(_) | StandaloneError::Mode(_) => Status::invalid_argument(message),
        StandaloneError::Conflict(_) => Status::failed_precondition(message),
        StandaloneError::Failed(_) => Status::unknown(message),
    }
}

fn volume(error: &VolumeError, message: String) -> Status {
    match error {
        VolumeError::Name(_) | VolumeError::Options { .. } => Status::invalid_argument(message),
        VolumeError::Missing(name) | VolumeError::External(name) => {
            Status::not_found(message).with_object(NotFound, "volume", name)
        }
        VolumeError::InUse { name, .. } => {
            Status::failed_precondition(message).with_object(InUse, "volume", name)
        }
        VolumeError::OptionsDiffer(_)
        | VolumeError::Held { .. }
        | VolumeError::Standby { .. }
        | VolumeError::Unmounted { .. }
        | VolumeError::Retired(_)
        | VolumeError::Suspended(_)
        | VolumeError::HasOptions(_)
        | VolumeError::HasFiles { .. }
        | VolumeError::DirInUse { .. }
        | VolumeError::Copy(_)
        | VolumeError::Changed(_) => Status::failed_precondition(message),
        VolumeError::Exists(_) => Status::already_exists(message),
        VolumeError::Files { .. } | VolumeError::HostCopy(_) | VolumeError::Mount { .. } => {
            Status::unknown(message)
        }
    }
}

fn image(error: &ImageError, message: String) -> Status {
    match error {
        ImageError::NotFound(name) => {
            Status::not_found(message).with_object(NotFound, "image", name)
        }
        ImageError::Reference(_)
        | ImageError::Instruction(_)
        | ImageError::TagRequired(_)
        | ImageError::Load(_) => Status::invalid_argument(message),
        ImageError::InUse { image, .. } => {
            Status::failed_precondition(message).with_object(InUse, "image", image)
        }
        ImageError::Registry(error) | ImageError::Unavailable(error) => match error {
            RegistryError::NotFound { .. } => Status::not_found(message),
            RegistryError::Denied { .. }
            | RegistryError::BadCredentials { .. }
            | RegistryError::LoginRefused { .. } => Status::permission_denied(message),
            _ => Status::unknown(message),
        }
        .with_optional_remedy(error.remedy()),
        ImageError::OtherStack { grant, .. } => Status::permission_denied(message).with_object(
            shoal_proto::v1::ErrorReason::PermissionRequired,
            "grant",
            &format!("image={grant}"),
        ),
        ImageError::NoManager | ImageError::SeveralNames { .. } => {
            Status::failed_precondition(message)
        }
        _ => Status::unknown(message),
    }
}

fn build(error: &BuildError, message: String) -> Status {
    match error {
        BuildError::ContextNotLocal(_) => Status::failed_precondition(message),
        BuildError::Dockerfile(_) | BuildError::Request(_) => Status::invalid_argument(message),
        BuildError::RegistryUnavailable(_) => Status::unavailable(message),
        BuildError::Temporary(_) => {
            Status::unknown(message).with_reason(shoal_proto::v1::ErrorReason::Temporary)
        }
        BuildError::Stopped => Status::cancelled(message),
        BuildError::Panicked(_) => Status::internal(message),
        BuildError::Step(_)
        | BuildError::Command { .. }
        | BuildError::Image(_)
        | BuildError::Cache { .. }
        | BuildError::Context(_) => Status::unknown(message),
    }
}

fn archive(error: &ArchiveError, message: String) -> Status {
    match error {
        ArchiveError::Missing(_) | ArchiveError::MissingDir(_) => Status::not_found(message),
        ArchiveError::NotADir(_) | ArchiveError::Dir(_) | ArchiveError::Archive(_) => {
            Status::invalid_argument(message)
        }
        ArchiveError::Aborted => Status::aborted(message),
        ArchiveError::File { .. }
        | ArchiveError::Unreachable(_)
        | ArchiveError::HelperFailed(_) => Status::unknown(message),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn errors_carry_their_reason_and_object() {
        let name = || "web".to_owned();
        let cases: [(OpError, _, _); 5] = [
            (StandaloneError::Missing(name()).into(), NotFound, "container"),
            (StandaloneError::NotRunning(name()).into(), NotRunning, "container"),
            (
                StandaloneError::NameInUse { name: name(), id: name(), message: String::new() }
                    .into(),
                NameInUse,
                "container",
            ),
            (VolumeError::InUse { name: name(), users: Vec::new() }.into(), InUse, "volume"),
            (ImageError::NotFound(name()).into(), NotFound, "image"),
        ];
        for (error, reason, kind) in cases {
            let info = Status::from(error).error_info().unwrap();
            assert_eq!((info.reason, &*info.kind, &*info.name), (reason, kind, "web"));
        }
    }
}
