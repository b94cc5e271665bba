//! Deploys a compose project to a cluster.
//!
//! 1. [`load`] parses the compose files, and [`read_files`] adds the contents of secrets and
//!    configs. Neither needs an agent.
//! 2. [`build::plan`] selects the images to build, [`build::run`] builds them in dependency order,
//!    and [`build::pin`] makes the services use the results.
//! 3. [`deploy`] resolves image tags to digests, has the leader admit the deploy, distributes
//!    mounted project files and submits the stack. [`plan`] only reports what that would change.
//!
//! [`upload`] takes these steps for a project that arrives through the API, and [`checkout`] for a
//! commit of a Git source.
//!
//! Files, variables, credentials and build contexts come only from a [`ProjectSource`], never from
//! this process's disk or environment. The crate neither prints nor prompts: it emits [`Event`]s
//! and returns [`DeployError`]s.

mod admission;
pub mod build;
pub mod checkout;
pub mod default_files;
#[cfg(test)]
mod encoding_tests;
mod error;
mod event;
mod kept;
mod known_notices;
pub mod pin_images;
mod project;
mod project_mounts;
mod project_source;
mod request_size;
mod stored_source;
mod submit;
#[cfg(test)]
mod tests;
pub mod upload;

pub use error::DeployError;
pub use event::{Event, EventSink, KeepReason, MountNotice};
pub use kept::Kept;
pub use known_notices::new_warnings;
pub use project::{load, read_files};
pub use project_mounts::tree_digest;
pub use project_source::{
    ArchiveWriter, CredentialLookup, FileVisitor, FileWalker, MAX_TREE_SIZE, ProjectEntry,
    ProjectSource, SourceError, TREE_ENTRY_OVERHEAD, TreeError,
};
pub use stored_source::{absolute, relative, shorten_paths};
pub use submit::{DeployOptions, DeployState, credentials_to_send, deploy, plan};
