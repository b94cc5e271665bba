//! Errors that stop a deploy.

use shoal_compose::{Diagnostic, Errors};
use tonic::Status;

/// The reason why a project cannot be loaded or deployed.
#[derive(Debug, thiserror::Error)]
pub enum DeployError {
    /// The compose files are invalid, or refer to files that cannot be used.
    #[error("cannot use the compose file\n{errors}")]
    InvalidProject {
        /// The problems, with their source locations.
        errors: Errors,
    },
    /// A Dockerfile, build context or build secret cannot be opened.
    #[error("cannot build the images\n{}", .errors)]
    InvalidBuild {
        /// The problems, with their source locations.
        errors: Errors,
    },
    /// A stack builds an image, but only another stack's build of it exists.
    #[error(
        "image {image} was built for stack {builder}, and stack {stack} has no build of its own; run \
         \"ctl stack build -p {stack}\", or share that build with \"ctl tag {image} {image}\""
    )]
    OtherStacksBuild {
        /// The image's name and tag.
        image: String,
        /// The name of the stack that needs the image.
        stack: String,
        /// The name of the other stack.
        builder: String,
    },
    /// The caller selected a service that the project does not define.
    #[error("the compose file has no service {name:?}")]
    UnknownService {
        /// The name as given.
        name: String,
    },
    /// The caller chose to keep or overwrite a path that no service mounts.
    #[error("no service mounts {path:?}; expected a path relative to the project directory")]
    NotMounted {
        /// The path as given.
        path: String,
    },
    /// `COMPOSE_PARALLEL_LIMIT` is not an integer.
    #[error("COMPOSE_PARALLEL_LIMIT is {0:?}; expected a number")]
    InvalidParallelLimit(String),
    /// The project files to copy to the nodes do not fit in one request.
    #[error("the mounted project files total {size} MiB; the maximum is {max} MiB")]
    MountsTooLarge {
        /// The total size in MiB.
        size: usize,
        /// The limit in MiB.
        max: usize,
    },
    /// The stack and its source do not fit in one request.
    #[error("the stack has {size}, and the limit is {max} MiB; shorten {field}")]
    RequestTooLarge {
        /// The size of the request.
        size: shoal_proto::ByteSize,
        /// The limit in MiB.
        max: usize,
        /// The largest field, with its size.
        field: String,
    },
    /// The managers rejected a specific part of the compose file.
    #[error("the cluster rejected the compose file\n{shown}")]
    Rejected {
        /// The managers' reason, with its source location.
        shown: Box<Diagnostic>,
        /// The managers' response, with its details.
        status: Box<tonic::Status>,
    },
    /// A project path could not be copied into its volume.
    #[error("cannot copy {path} to volume {volume}: {reason}; the stack was not changed")]
    Seed {
        /// The absolute path.
        path: String,
        /// The volume's name.
        volume: String,
        /// Description of the failure.
        reason: String,
    },
    /// A call to the agent failed.
    #[error(transparent)]
    Rpc(#[from] Status),
}
