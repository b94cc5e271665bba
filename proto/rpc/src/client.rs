//! Clients of the user API, and the transports that connect them to an agent.

mod connect;
mod connection;
mod early_prefix;
mod error;
mod failover;
mod host;
mod networks;
mod paging;
mod ssh;
mod tls;
mod transport;
mod wait;

use std::ops::ControlFlow;

use shoal_proto::PROTOCOL_VERSION;
use shoal_proto::api::consequence::{ACCEPT_KEY, Consent};
use shoal_proto::api::operation::WAIT_KEY;
use shoal_proto::v1::alerts_client::AlertsClient;
use shoal_proto::v1::builds_client::BuildsClient;
use shoal_proto::v1::configs_client::ConfigsClient;
use shoal_proto::v1::containers_client::ContainersClient;
use shoal_proto::v1::control_client::ControlClient;
use shoal_proto::v1::images_client::ImagesClient;
use shoal_proto::v1::ingress_client::IngressClient;
use shoal_proto::v1::lock_client::LockClient;
use shoal_proto::v1::secrets_client::SecretsClient;
use shoal_proto::v1::stacks_client::StacksClient;
use shoal_proto::v1::stats_client::StatsClient;
use shoal_proto::v1::tokens_client::TokensClient;
use shoal_proto::v1::users_client::UsersClient;
use shoal_proto::v1::volumes_client::VolumesClient;
use tonic::{Request, Status};

pub use self::connect::{Target, connect};
pub use self::connection::open_socket;
pub use self::error::ConnectError;
pub use self::failover::FailoverHook;
pub use self::host::{DEFAULT_HOST, Host};
pub use self::paging::PagedRequest;
pub use self::ssh::{InvalidSshUrl, SshTarget};
pub use self::tls::{API_SERVER_NAME, pin_protocol};
pub use self::transport::Transport;
pub use self::wait::{Presence, Wait};
use crate::newer_client::PROTOCOL_KEY;

/// Metadata key that selects, by name or ID, the node that serves a per-node call.
pub const TARGET_NODE_KEY: &str = "shoal-target-node";
/// Metadata key that makes container names resolve as in Docker: only on the serving node, and
/// never by the name of a service.
pub const EXACT_CONTAINER_KEY: &str = "shoal-exact-container";
/// Metadata key that keeps a manager from searching other nodes for a standalone container.
pub const NO_SEARCH_KEY: &str = "shoal-no-search";
/// Object kind of a `NotFound` error for a container that exists only on other nodes.
pub const LOCAL_CONTAINER_KIND: &str = "local container";
/// Value of a request's `node` field that selects every node.
pub const ALL_NODES: &str = "*";
/// Maximum response size in bytes, sized for listings of a large cluster.
pub const MAX_MESSAGE: usize = 256 << 20;

/// gRPC clients for an agent's services.
#[derive(Clone)]
pub struct Client {
    transport: Transport,
    /// Whether calls are served by anything but the agent behind a local Unix socket. Such a node
    /// shares neither files nor processes with this client.
    pub is_remote: bool,
    /// Whether the connected agent proxies per-node calls to another node, which may be untrusted.
    pub is_proxied: bool,
    /// Cluster-wide objects: nodes, stacks, services and networks.
    pub control: ControlClient<Transport>,
    /// Unlocks a locked manager.
    pub lock: LockClient<Transport>,
    /// Stack plans, history and rollback.
    pub stacks: StacksClient<Transport>,
    /// The cluster's secrets.
    pub secrets: SecretsClient<Transport>,
    /// The cluster's configs.
    pub configs: ConfigsClient<Transport>,
    /// The image API.
    pub images: ImagesClient<Transport>,
    /// Routes and certificates of the HTTP(S) ingress.
    pub ingress: IngressClient<Transport>,
    /// The node's containers.
    pub containers: ContainersClient<Transport>,
    /// The node's volumes.
    pub volumes: VolumesClient<Transport>,
    /// Resource usage and route traffic.
    pub stats: StatsClient<Transport>,
    /// The gRPC service for builds on this node.
    pub builds: BuildsClient<Transport>,
    /// The cluster's status, its notifiers, and past alerts and runs.
    pub alerts: AlertsClient<Transport>,
    /// API tokens.
    pub tokens: TokensClient<Transport>,
    /// Users, their sessions and single sign-on.
    pub users: UsersClient<Transport>,
}

impl Client {
    /// Creates clients that send their calls through `transport`.
    #[must_use]
    pub fn new(transport: Transport) -> Self {
        let transport = transport.with_metadata(PROTOCOL_KEY, &PROTOCOL_VERSION.to_string());
        let decoded = transport.for_decoding();
        macro_rules! client {
            ($service:ident) => {
                $service::new(decoded.clone()).max_decoding_message_size(MAX_MESSAGE)
            };
        }
        Self {
            is_remote: true,
            is_proxied: false,
            control: client!(ControlClient),
            lock: client!(LockClient),
            stacks: client!(StacksClient),
            secrets: client!(SecretsClient),
            configs: client!(ConfigsClient),
            images: client!(ImagesClient),
            ingress: client!(IngressClient),
            containers: client!(ContainersClient),
            volumes: client!(VolumesClient),
            stats: client!(StatsClient),
            builds: client!(BuildsClient),
            alerts: client!(AlertsClient),
            tokens: client!(TokensClient),
            users: client!(UsersClient),
            transport,
        }
    }

    /// Returns an in-process client with the permissions, consent and wait ticket of the sender of
    /// `request`.
    ///
    /// # Errors
    /// Fails if the request came from another node instead of directly from a user.
    pub fn of_caller<T>(request: &Request<T>) -> Result<Self, Status> {
        let transport = request.extensions().get::<Transport>().cloned();
        let mut transport = transport.ok_or_else(|| {
            Status::failed_precondition("this call cannot be forwarded between nodes")
        })?;

        if let Some(ticket) = request.metadata().get(WAIT_KEY) {
            let ticket = String::from_utf8_lossy(ticket.as_bytes());
            transport = transport.with_metadata(WAIT_KEY, &ticket);
        }

        let values = request.metadata().get_all(ACCEPT_KEY);
        let lists: Vec<_> =
            values.iter().map(|value| String::from_utf8_lossy(value.as_bytes())).collect();
        if lists.is_empty() {
            return Ok(Self::new(transport));
        }
        Ok(Self::new(transport.with_metadata(ACCEPT_KEY, &lists.join(","))))
    }

    /// Returns a client whose calls accept the consequences in `consent`, and no others.
    #[must_use]
    pub fn accepting(&self, consent: Consent) -> Self {
        let transport = self.transport.with_metadata(ACCEPT_KEY, &consent.to_string());
        Self { is_remote: self.is_remote, is_proxied: self.is_proxied, ..Self::new(transport) }
    }

    /// Returns a client whose calls wait for conflicting operations, for as long as the leader
    /// allows. Other clients' calls fail after a minute.
    ///
    /// `callback` runs between two attempts, at least every few seconds. If it breaks, the call fails
    /// with a timeout, without having changed anything.
    #[must_use]
    pub fn on_wait(
        &self,
        callback: impl Fn(Wait<'_>) -> ControlFlow<()> + Send + Sync + 'static,
    ) -> Self {
        let transport = self.transport.on_wait(callback);
        Self { is_remote: self.is_remote, is_proxied: self.is_proxied, ..Self::new(transport) }
    }

    /// Returns an image's configuration as JSON, or `None` if it cannot be inspected.
    pub async fn image_config(&self, image: String) -> Option<String> {
        let request = shoal_proto::v1::InspectImageRequest { image };
        Some(self.images.clone().inspect_image(request).await.ok()?.into_inner().config)
    }

    /// Returns the transport, for building clients of other services. Such a client accepts responses
    /// of only 4 MiB, unless it is given [`MAX_MESSAGE`].
    #[must_use]
    pub fn transport(&self) -> Transport {
        self.transport.clone()
    }

    /// Returns a client for the images, containers, volumes and builds of the node with the given
    /// name or ID. The connected agent, which must be a manager, proxies the calls.
    #[must_use]
    pub fn for_node(&self, node: &str) -> Self {
        Self { is_proxied: true, ..Self::new(self.transport.with_metadata(TARGET_NODE_KEY, node)) }
    }
}

/// The read consistency of a client's requests.
#[derive(Debug, Clone, Copy)]
pub struct ReadConsistency {
    /// Whether to accept a manager's local state even if it is partitioned from the other managers.
    pub stale: bool,
}

impl ReadConsistency {
    fn apply(self, transport: Transport) -> Transport {
        if self.stale { transport.with_metadata("shoal-read", "stale") } else { transport }
    }
}
