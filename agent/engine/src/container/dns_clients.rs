//! Makes upstream DNS queries follow the routes of namespaces in which a container has `NET_ADMIN`.

use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::time::Duration;

use futures_util::future::BoxFuture;
use shoal_network::{Engine, NetworkError};
use shoal_runtime::security::capability;
use shoal_runtime::{Namespace, Runtime, RuntimeError};

use super::runtime_request::{self, CreateParams};
use super::start::blocking;
use crate::node::Node;

/// How long unresponsive shims may delay the agent's start, and the pause before asking one again.
const SHIM_WAIT: Duration = Duration::from_secs(2);

/// Registers `netns`, the namespace of a created container, if the container can change its routes.
pub(super) async fn register(
    node: &Node,
    params: &CreateParams<'_>,
    netns: &Path,
) -> Result<(), NetworkError> {
    let capabilities = runtime_request::capabilities(params.spec);
    if !capabilities.is_ok_and(|set| capability::has(set, "NET_ADMIN")) {
        return Ok(());
    }
    let owner = match &params.sandbox.namespaces.network {
        Namespace::Host => None,
        Namespace::Private => Some(params.id.to_owned()),
        Namespace::Container(joined) => find_owner(node, joined, netns).await?,
    };
    match owner {
        Some(owner) => node.network.register_dns_client(&owner, netns).await,
        None => Ok(()),
    }
}

/// Registers the namespace of a running container before a privileged command is executed in it.
pub(crate) async fn register_running(node: &Node, id: &str) -> Result<(), RuntimeError> {
    let (runtime, container) = (node.runtime.clone(), id.to_owned());
    let netns = blocking(move || runtime.network_namespace(&container)).await?;
    let failed = |error: NetworkError| RuntimeError::Setup(error.to_string());
    let Some(owner) = find_owner(node, id, &netns.path()).await.map_err(failed)? else {
        return Ok(());
    };
    node.network.register_dns_client(&owner, &netns.path()).await.map_err(failed)
}

/// Returns the attached container that owns `netns`. The `joined` container may itself be a sidecar.
async fn find_owner(
    node: &Node,
    joined: &str,
    netns: &Path,
) -> Result<Option<String>, NetworkError> {
    let attached = node.network.containers()?;
    if attached.iter().any(|id| id == joined) {
        return Ok(Some(joined.to_owned()));
    }
    let inode = |path: &Path| path.metadata().ok().map(|metadata| metadata.ino());
    let is_owner = |id: &String| {
        node.runtime.network_namespace(id).is_ok_and(|own| inode(&own.path()) == inode(netns))
    };
    Ok(tokio::task::block_in_place(|| attached.into_iter().find(is_owner)))
}

/// Registers the network namespaces of the previous run with the DNS server again.
pub fn restore<'a>(runtime: &'a Runtime, network: &'a Engine) -> BoxFuture<'a, ()> {
    Box::pin(async move {
        let spawn = |id| shoal_spawn::task(restore_one(runtime.clone(), network.clone(), id));
        let tasks: Vec<_> = network.dns_clients().await.into_iter().map(spawn).collect();
        let deadline = tokio::time::Instant::now() + SHIM_WAIT;
        for task in tasks {
            // A slow task continues in the background.
            let _ = tokio::time::timeout_at(deadline, task).await;
        }
    })
}

async fn restore_one(runtime: Runtime, network: Engine, id: String) {
    while network.dns_clients().await.contains(&id) {
        let (runtime, container) = (runtime.clone(), id.clone());
        match blocking(move || runtime.network_namespace(&container)).await {
            Ok(netns) => {
                if let Err(error) = network.register_dns_client(&id, &netns.path()).await {
                    tracing::warn!(container.id = id, %error, "cannot restore external DNS for the container");
                }
                return;
            }
            Err(RuntimeError::Shim { .. }) => tokio::time::sleep(SHIM_WAIT).await,
            // The container has exited and is about to be detached.
            Err(_) => return,
        }
    }
}
