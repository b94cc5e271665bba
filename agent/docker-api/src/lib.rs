//! The Docker Engine API, translated to Shoal's gRPC API.
//!
//! Handlers act only through a [`Transport`](shoal_rpc::client::Transport), so the native API
//! authorizes and routes every call. Only `buildkit` keeps state between requests. This crate may
//! depend on the crates in `proto` and `compose`.

mod build;
mod buildkit;
mod cancellation;
mod containers;
mod error;
mod files;
#[cfg(test)]
mod fuzz;
mod images;
mod logs;
mod networks;
mod request;
mod response;
mod router;
mod server;
mod stats;
mod stdio;
mod swarm;
mod system;
mod version;
mod volumes;

use shoal_proto::v1::{ContainerSpec, ContainerSummary, InspectContainerRequest};

pub use self::router::DockerApi;
pub use self::server::serve;

/// State that every handler receives. Each request has its own clone.
#[derive(Clone)]
pub(crate) struct Api {
    /// The native API, with the permissions of the socket.
    pub(crate) client: shoal_rpc::client::Client,
}

impl Api {
    /// Looks up a container of this node by name, ID or ID prefix.
    async fn container(&mut self, name: &str) -> error::Result<(ContainerSummary, ContainerSpec)> {
        let request = InspectContainerRequest { container: name.to_owned(), sizes: false };
        let found = self.client.containers.inspect_container(request).await?.into_inner();
        let spec = found.config.and_then(|config| config.spec);
        Ok((found.summary.unwrap_or_default(), spec.unwrap_or_default()))
    }
}
