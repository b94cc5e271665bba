//! The Docker Engine API, translated to Shoal's gRPC API.
//!
//! Handlers act only through a [`Transport`](shoal_rpc::client::Transport), so the native API
//! authorizes and routes every call, and this crate keeps no state between requests. Of Shoal's
//! crates it may depend on `shoal-proto`, `shoal-rpc` and `shoal-docker`.

mod build;
mod containers;
mod error;
mod images;
mod networks;
mod request;
mod response;
mod router;
mod server;
mod swarm;
mod version;
mod volumes;

pub use self::router::DockerApi;
pub use self::server::serve;

/// State that every handler receives. Each request has its own clone.
#[derive(Clone)]
pub(crate) struct Api {
    /// The native API, with the permissions of the socket.
    pub(crate) client: shoal_rpc::client::Client,
}
