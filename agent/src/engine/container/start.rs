//! The one way from a container's description to a running container, whoever asks for it.

use std::future::Future;
use std::path::Path;

use shoal_image::Snapshot;
use shoal_network::{AttachRequest, NetworkError};
use shoal_proto::v1::ContainerSpec;
use shoal_runtime::security::capability;
use shoal_runtime::{ContainerState, Namespace, RuntimeError};

use super::images;
use super::mounts::{provide_volumes, rootfs};
use super::runtime_request::{self, Wanted};
use crate::engine::node::{Node, disk};

/// Why it does not run; nothing has been taken apart yet.
#[derive(Debug, thiserror::Error)]
pub(crate) enum StartError {
    /// It could not be made as it was asked for.
    #[error("{0}")]
    Setup(String),
    /// It was made, and its command can't be executed. The code is Docker's: 127 for a command that
    /// is not there, 126 for another reason.
    #[error("{message}")]
    Exec { code: i32, message: String },
}

impl From<RuntimeError> for StartError {
    fn from(error: RuntimeError) -> Self {
        match error {
            RuntimeError::Exec { code, message } => Self::Exec { code, message },
            error => Self::Setup(error.to_string()),
        }
    }
}

/// A container whose command runs.
pub(crate) struct Started<T> {
    pub(crate) pid: u32,
    /// As executed.
    pub(crate) args: Vec<String>,
    /// What was done while it was there and did not run yet.
    pub(crate) held: T,
}

/// Makes the container on a writable layer, gives it its interfaces, does what is to be done before
/// its command runs (`held`), and lets it run.
pub(crate) async fn start<T>(
    node: &Node,
    wanted: &Wanted<'_>,
    snapshot: Snapshot,
    interfaces: &[AttachRequest],
    held: impl Future<Output = Result<T, impl Into<StartError>>>,
) -> Result<Started<T>, StartError> {
    let rootfs = rootfs(snapshot);
    let Wanted { id, spec, image, .. } = *wanted;
    let provided = provide_volumes(node, (id, id), spec, image, rootfs.clone(), false).await;
    provided.map_err(StartError::Setup)?;
    images::hold(node, id, spec, image).await.map_err(StartError::Setup)?;
    // It looks at the host's files, and holds mounts against each other.
    let request = tokio::task::block_in_place(|| runtime_request::build(node, wanted, rootfs));
    let request = request.map_err(StartError::Setup)?;
    let args = request.spec.process().as_ref().and_then(|process| process.args().clone());
    let (runtime, id) = (node.runtime.clone(), wanted.id.to_owned());
    let created = blocking(move || runtime.create(&id, request)).await;
    let created = created.map_err(|error| match error.into() {
        StartError::Setup(message) => {
            StartError::Setup(disk::explain_failure(&node.data_dir, message))
        }
        error @ StartError::Exec { .. } => error,
    })?;
    if wanted.place.namespaces.network == Namespace::Private {
        let attached = attach(node, wanted.id, spec, &created.netns.path(), interfaces).await;
        attached.map_err(|error| StartError::Setup(error.to_string()))?;
    }
    drop(created);
    let held = held.await.map_err(Into::into)?;
    let (runtime, id) = (node.runtime.clone(), wanted.id.to_owned());
    let pid = blocking(move || runtime.start(&id)).await?;
    Ok(Started { pid, args: args.unwrap_or_default(), held })
}

/// Gives a container these interfaces and no others. One that has `NET_ADMIN` as the host's root may route, as the gateway of a
/// VPN does: it could take the filter of its link away by itself.
pub(crate) async fn attach(
    node: &Node,
    id: &str,
    spec: &ContainerSpec,
    netns: &Path,
    interfaces: &[AttachRequest],
) -> Result<(), NetworkError> {
    let is_router = node.users.range(spec) == Ok(None)
        && runtime_request::capabilities(spec).is_ok_and(|set| capability::has(set, "NET_ADMIN"));
    let mut interfaces = interfaces.to_vec();
    interfaces.iter_mut().for_each(|one| one.settings.is_router = is_router);
    node.network.attach(id, netns, &interfaces).await
}

/// What a container does. Its shim is asked, which may hang.
///
/// # Errors
/// There is no such container, or nobody can say.
pub(crate) async fn state(node: &Node, id: &str) -> Result<ContainerState, RuntimeError> {
    let (runtime, id) = (node.runtime.clone(), id.to_owned());
    blocking(move || runtime.state(&id)).await
}

/// Whether it runs, or its shim does not say: a container can make that hang.
pub(crate) async fn may_run(node: &Node, id: &str) -> bool {
    matches!(
        state(node, id).await,
        Ok(ContainerState::Running { .. }) | Err(RuntimeError::Shim { .. })
    )
}

/// Runs what waits for a container's shim or the kernel.
pub(crate) async fn blocking<T: Send + 'static>(
    work: impl FnOnce() -> Result<T, RuntimeError> + Send + 'static,
) -> Result<T, RuntimeError> {
    tokio::task::spawn_blocking(work)
        .await
        .unwrap_or_else(|error| Err(RuntimeError::Setup(format!("the work ended early: {error}"))))
}
