//! Bounds the number and size of uploads. The gRPC server also limits a request to 4 MiB.

use std::sync::Arc;

use prost::Message;
use shoal_compose::Stack;
use shoal_proto::api::largest_field;
use shoal_proto::v1::ComposeProject;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tonic::Status;

/// Maximum number of uploads that are processed at once.
const MAX_ACTIVE: usize = 4;
/// Maximum number of uploads that are processed or waiting.
const MAX_ADMITTED: usize = 32;
/// Maximum number of files, variables, services, mounts, ports and other objects of each kind.
const MAX_ITEMS: usize = 1000;
/// Maximum number of top-level compose files and of profiles.
const MAX_SELECTED: usize = 32;
const MAX_PROJECT_MOUNTS: usize = 200;
const MAX_PATH_BYTES: usize = 512;
const MAX_SPEC_BYTES: usize = 4 << 20;
/// Maximum number of bytes that are read from an upload, in which a file can be used many times.
pub(super) const MAX_READ_BYTES: usize = 32 << 20;

/// The queue of uploads.
pub(super) struct Admission {
    admitted: Arc<Semaphore>,
    active: Arc<Semaphore>,
}

impl Default for Admission {
    fn default() -> Self {
        let [admitted, active] = [MAX_ADMITTED, MAX_ACTIVE].map(Semaphore::new).map(Arc::new);
        Self { admitted, active }
    }
}

impl Admission {
    /// Waits until another upload may be processed. Fails if the queue is full.
    pub(super) async fn enter(&self) -> Result<[OwnedSemaphorePermit; 2], Status> {
        let busy =
            || Status::resource_exhausted("too many projects are being processed; try again");
        let admitted = Arc::clone(&self.admitted).try_acquire_owned().map_err(|_| busy())?;
        Ok([admitted, Arc::clone(&self.active).acquire_owned().await.map_err(|_| busy())?])
    }
}

fn check(what: &str, count: usize, max: usize) -> Result<(), Status> {
    match count <= max {
        true => Ok(()),
        false => Err(Status::invalid_argument(format!(
            "the project has {count} {what}, and the maximum for an upload is {max}; deploy it \
             with ctl"
        ))),
    }
}

pub(super) fn check_path(path: &str) -> Result<(), Status> {
    check("bytes in a path", path.len(), MAX_PATH_BYTES)
}

/// Checks a project before it is parsed.
pub(crate) fn check_project(project: &ComposeProject) -> Result<(), Status> {
    check("files", project.files.len(), MAX_ITEMS)?;
    check("variables", project.variables.len(), MAX_ITEMS)?;
    check("compose files", project.compose_files.len(), MAX_SELECTED)?;
    check("env files", project.env_files.len(), MAX_SELECTED)?;
    check("profiles", project.profiles.len(), MAX_SELECTED)?;
    let mut paths = project
        .files
        .iter()
        .map(|file| &file.path)
        .chain(&project.compose_files)
        .chain(&project.env_files);
    paths.try_for_each(|path| check_path(path))
}

/// Checks the profiles, which may come from a variable.
pub(super) fn check_profiles(count: usize) -> Result<(), Status> {
    check("profiles", count, MAX_SELECTED)
}

/// Checks a parsed project. Later steps compare its objects in pairs.
pub(crate) fn check_stack(stack: &Stack) -> Result<(), Status> {
    let spec = &stack.spec;
    let services = || spec.services.iter().filter_map(|service| service.spec.as_ref());
    let containers = services().filter_map(|service| service.task.as_ref()?.container.as_ref());
    check("services", spec.services.len() + spec.inactive.len(), MAX_ITEMS)?;
    check("networks", spec.networks.len(), MAX_ITEMS)?;
    check("volumes", spec.volumes.len(), MAX_ITEMS)?;
    check("secrets and configs", spec.payloads.len(), MAX_ITEMS)?;
    check("ports", services().map(|service| service.ports.len()).sum(), MAX_ITEMS)?;
    check("mounts", containers.map(|container| container.mounts.len()).sum(), MAX_ITEMS)?;
    check("mounts of project files", stack.paths.len(), MAX_PROJECT_MOUNTS)?;
    if spec.encoded_len() > MAX_SPEC_BYTES {
        let what = format!("bytes after expansion, mostly in {}", largest_field::describe(spec));
        check(&what, spec.encoded_len(), MAX_SPEC_BYTES)?;
    }
    stack.paths.iter().try_for_each(|path| check_path(&path.path))
}
