//! Creates and starts containers. Shared by tasks, standalone containers and builds.

use std::future::Future;
use std::path::Path;

use shoal_image::Snapshot;
use shoal_network::{AttachRequest, NetworkError};
use shoal_proto::v1::ContainerSpec;
use shoal_runtime::security::capability;
use shoal_runtime::{ContainerState, CreateRequest, Namespace, Runtime, RuntimeError};
use tokio::sync::oneshot;

use super::mounts::{prepare_volumes, rootfs};
use super::runtime_request::{self, CreateParams};
use super::{dns_clients, duplicate_service, image_mounts};
use crate::node::{Node, disk};
use crate::span;

/// An error from starting a container. The caller must clean up.
#[derive(Debug, thiserror::Error)]
pub(crate) enum StartError {
    /// The container could not be created as specified.
    #[error("{0}")]
    Setup(String),
    /// The command could not be executed. As in Docker, the code is 127 if it was not found and 126
    /// otherwise.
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

impl From<anyhow::Error> for StartError {
    fn from(error: anyhow::Error) -> Self {
        Self::Setup(error.to_string())
    }
}

/// A started container.
pub(crate) struct Started<T> {
    pub(crate) pid: u32,
    /// The executed command line.
    pub(crate) args: Vec<String>,
    /// Output of the future that ran between creation and start.
    pub(crate) prepared: T,
}

/// Creates the container on `snapshot`, attaches its interfaces, awaits `prepared` and then starts
/// its command.
pub(crate) async fn start<T>(
    node: &Node,
    params: &CreateParams<'_>,
    snapshot: Snapshot,
    interfaces: &[AttachRequest],
    prepared: impl Future<Output = Result<T, impl Into<StartError>>>,
) -> Result<Started<T>, StartError> {
    let rootfs = rootfs(snapshot);
    let CreateParams { id, spec, image, .. } = *params;
    super::drill::check(node, spec)?;
    let holder = id;
    let is_new = false;
    prepare_volumes(node, id, holder, spec, image, rootfs.clone(), is_new).await?;
    image_mounts::pin(node, id, spec, image, &params.sandbox.image_limits).await?;

    // This blocks on host filesystem access and pairwise mount checks.
    let request = tokio::task::block_in_place(|| runtime_request::build(node, params, rootfs))?;
    duplicate_service::refuse(node, params).await?;
    let args = request.spec.process().as_ref().and_then(|process| process.args().clone());

    create(node, params, request, interfaces).await?;
    super::mirror_fence::watch(node, id, spec).await?;
    let prepared = prepared.await.map_err(Into::into)?;

    let runtime = node.runtime.clone();
    let id = id.to_owned();
    let pid = blocking(move || runtime.start(&id)).await?;
    tracing::debug!(pid, "started");
    Ok(Started { pid, args: args.unwrap_or_default(), prepared })
}

/// Creates the container and connects it to its networks, without starting its command.
async fn create(
    node: &Node,
    params: &CreateParams<'_>,
    request: CreateRequest,
    interfaces: &[AttachRequest],
) -> Result<(), StartError> {
    let CreateParams { spec, image, .. } = *params;
    let has_socket = request.held_socket.is_some();

    let runtime = node.runtime.clone();
    let id = params.id.to_owned();
    let (on_network, network) = oneshot::channel();
    let creating =
        blocking(move || runtime.create_with(&id, request, |netns| drop(on_network.send(netns))));
    // Add the interfaces while the mounts are set up, unless they must inherit the spec's sysctls.
    let attaching = async {
        let netns = network.await.ok().filter(|_| spec.sysctls.is_empty())?;
        Some(attach(node, params.id, spec, &netns.path(), interfaces).await)
    };
    let (created, attached) = tokio::join!(creating, attaching);
    let created = created.map_err(|error| creation_error(node, error))?;
    tracing::debug!("container created");

    let image_signal = image.config().as_ref().and_then(|config| config.stop_signal().as_deref());
    let signal = super::stop_signal(spec, image_signal);
    node.runtime.save_stop_settings(params.id, signal, spec.grace_period())?;
    if has_socket {
        // If the agent is stopping, its successor finds the socket.
        let _ = node.docker_sockets.created.send(params.id.to_owned());
    }

    if params.sandbox.namespaces.network == Namespace::Private {
        let attached = match attached {
            Some(attached) => attached,
            None => attach(node, params.id, spec, &created.netns.path(), interfaces).await,
        };
        attached.map_err(|error| StartError::Setup(error.to_string()))?;
    }
    let registered = dns_clients::register(node, params, &created.netns.path()).await;
    registered.map_err(|error| StartError::Setup(error.to_string()))
}

/// Converts the runtime's error, and adds an explanation if the disk is the likely cause.
fn creation_error(node: &Node, error: RuntimeError) -> StartError {
    match StartError::from(error) {
        StartError::Setup(message) => {
            StartError::Setup(disk::explain_failure(&node.data_dir, message))
        }
        error @ StartError::Exec { .. } => error,
    }
}

/// Reconciles a container's interfaces. A container with `NET_ADMIN` outside a user namespace may
/// act as a router, such as a VPN gateway, since it could remove the anti-spoofing filter anyway.
pub(crate) async fn attach(
    node: &Node,
    id: &str,
    spec: &ContainerSpec,
    netns: &Path,
    interfaces: &[AttachRequest],
) -> Result<(), NetworkError> {
    let is_router = matches!(node.userns.range(spec), Ok(None))
        && runtime_request::capabilities(spec).is_ok_and(|set| capability::has(set, "NET_ADMIN"));

    let mut interfaces = interfaces.to_vec();
    // A drill gets no LAN interface. It would bypass the firewall, and have the same address as the
    // container in the original cluster.
    interfaces
        .retain(|interface| interface.network.lan.is_none() || !super::drill::is_active(node));
    interfaces.iter_mut().for_each(|interface| interface.settings.is_router = is_router);
    node.network.attach(id, netns, &interfaces).await
}

/// Queries a container's state from its shim, which may hang.
///
/// # Errors
///
/// Returns an error if the container does not exist or its shim does not respond.
pub(crate) async fn state(runtime: &Runtime, id: &str) -> Result<ContainerState, RuntimeError> {
    let runtime = runtime.clone();
    let id = id.to_owned();
    blocking(move || runtime.state(&id)).await
}

/// Returns whether the container is running or its shim is unresponsive, which a container can
/// cause.
pub(crate) async fn may_run(runtime: &Runtime, id: &str) -> bool {
    matches!(
        state(runtime, id).await,
        Ok(ContainerState::Running { .. }) | Err(RuntimeError::Shim { .. })
    )
}

/// Runs a runtime call on a blocking thread.
pub(crate) async fn blocking<T: Send + 'static>(
    work: impl FnOnce() -> Result<T, RuntimeError> + Send + 'static,
) -> Result<T, RuntimeError> {
    span::spawn_blocking(work).await.unwrap_or_else(|error| {
        Err(RuntimeError::Setup(format!("the runtime call failed unexpectedly: {error}")))
    })
}
