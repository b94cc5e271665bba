//! Connects to an agent's Unix socket.

use std::io::ErrorKind;
use std::path::PathBuf;

use hyper_util::rt::TokioIo;
use shoal_proto::MAX_HEADER_BYTES;
use shoal_proto::v1::builds_client::BuildsClient;
use shoal_proto::v1::containers_client::ContainersClient;
use shoal_proto::v1::control_client::ControlClient;
use shoal_proto::v1::images_client::ImagesClient;
use shoal_proto::v1::lock_client::LockClient;
use shoal_proto::v1::volumes_client::VolumesClient;
use tokio::net::UnixStream;
use tonic::metadata::MetadataValue;
use tonic::service::Interceptor;
use tonic::service::interceptor::InterceptedService;
use tonic::transport::{Channel, Endpoint, Uri};
use tonic::{Request, Status};

/// Failure to connect to an agent.
#[derive(Debug, thiserror::Error)]
pub enum ConnectError {
    /// The host is not a `unix://` URL.
    #[error("invalid host {host:?}: expected a Unix socket such as unix:///run/shoal/shoal.sock")]
    InvalidHost {
        /// The host as given.
        host: String,
    },
    /// No process listens on the socket.
    #[error(
        "cannot connect to the agent at {host}; is it running? start it with \"agent\" as root, \
         or \"systemctl start shoal\""
    )]
    NotRunning {
        /// The socket's URL.
        host: String,
    },
    /// The user may not open the socket.
    #[error(
        "permission denied while connecting to {host}; run as root or join the socket's group \
         (agent --group)"
    )]
    PermissionDenied {
        /// The socket's URL.
        host: String,
    },
    /// Connecting failed for another reason.
    #[error("cannot connect to {host}")]
    Io {
        /// The socket's URL.
        host: String,
        /// The error from `connect(2)`.
        source: std::io::Error,
    },
    /// The HTTP/2 connection could not be established.
    #[error(transparent)]
    Transport(#[from] tonic::transport::Error),
}

/// gRPC clients for an agent's services.
#[derive(Clone)]
pub struct Client {
    /// Path of the agent socket.
    path: PathBuf,
    freshness: ReadConsistency,
    /// Whether requests go to another node, which may be untrusted.
    pub is_remote: bool,
    /// Cluster-wide objects: nodes, stacks, services and networks.
    pub control: ControlClient<InterceptedService<Channel, ReadConsistency>>,
    /// Unlocks a locked manager.
    pub lock: LockClient<Channel>,
    /// The image API.
    pub images: ImagesClient<Channel>,
    /// The node's containers.
    pub containers: ContainersClient<Channel>,
    /// The node's volumes.
    pub volumes: VolumesClient<Channel>,
    /// The gRPC service for builds on this node.
    pub builds: BuildsClient<Channel>,
}

impl Client {
    /// Returns a client for the images, containers, volumes and builds of the node with ID `node`.
    /// The local agent, which must be a manager, proxies the calls.
    ///
    /// # Errors
    /// Fails if the local agent's socket cannot be reached.
    pub async fn for_node(&self, node: &str) -> Result<Self, ConnectError> {
        let client =
            open(self.path.clone(), None, format!("http://{node}.node"), self.freshness).await?;
        Ok(Self { is_remote: true, ..client })
    }
}

/// Interceptor that sets the read consistency of requests.
#[derive(Debug, Clone, Copy)]
pub struct ReadConsistency {
    /// Whether to accept a manager's local state even if it is partitioned from the other managers.
    pub stale: bool,
}

impl Interceptor for ReadConsistency {
    fn call(&mut self, mut request: Request<()>) -> Result<Request<()>, Status> {
        if self.stale {
            request.metadata_mut().insert("shoal-read", MetadataValue::from_static("stale"));
        }
        Ok(request)
    }
}

/// Maximum response size in bytes, sized for listings of a large cluster.
const MAX_MESSAGE: usize = 256 << 20;

/// Connects to the agent at `host`, a `unix://` URL.
///
/// # Errors
/// Fails if `host` is not a Unix socket URL or the socket cannot be reached.
pub async fn connect(host: &str, freshness: ReadConsistency) -> Result<Client, ConnectError> {
    let host = host.to_owned();
    let Some(path) = host.strip_prefix("unix://").map(PathBuf::from) else {
        return Err(ConnectError::InvalidHost { host });
    };
    // Connect directly so that errors can include a remedy.
    let stream = UnixStream::connect(&path).await.map_err(|source| match source.kind() {
        ErrorKind::NotFound | ErrorKind::ConnectionRefused => ConnectError::NotRunning { host },
        ErrorKind::PermissionDenied => ConnectError::PermissionDenied { host },
        _ => ConnectError::Io { host, source },
    })?;
    open(path, Some(stream), "http://agent".to_owned(), freshness).await
}

/// Opens a gRPC channel to the socket at `path`, reusing the connected stream `first` if given.
/// `address` is not dialed; it only identifies the target node to the agent.
async fn open(
    path: PathBuf,
    mut first: Option<UnixStream>,
    address: String,
    freshness: ReadConsistency,
) -> Result<Client, ConnectError> {
    let socket = path.clone();
    let connector = tower::service_fn(move |_: Uri| {
        let (first, socket) = (first.take(), socket.clone());
        async move {
            let stream = match first {
                Some(stream) => stream,
                None => UnixStream::connect(socket).await?,
            };
            Ok::<_, std::io::Error>(TokioIo::new(stream))
        }
    });
    let endpoint = Endpoint::from_shared(address)?.http2_max_header_list_size(MAX_HEADER_BYTES);
    let channel = endpoint.connect_with_connector(connector).await?;
    Ok(Client {
        is_remote: false,
        path,
        freshness,
        control: ControlClient::with_interceptor(channel.clone(), freshness)
            .max_decoding_message_size(MAX_MESSAGE),
        lock: LockClient::new(channel.clone()),
        images: ImagesClient::new(channel.clone()).max_decoding_message_size(MAX_MESSAGE),
        containers: ContainersClient::new(channel.clone()).max_decoding_message_size(MAX_MESSAGE),
        volumes: VolumesClient::new(channel.clone()).max_decoding_message_size(MAX_MESSAGE),
        builds: BuildsClient::new(channel).max_decoding_message_size(MAX_MESSAGE),
    })
}
