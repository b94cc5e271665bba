//! The connection to an agent's socket.

use std::io::ErrorKind;
use std::path::PathBuf;

use anyhow::{Context, bail};
use hyper_util::rt::TokioIo;
use shoal_proto::MAX_HEADERS;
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

/// An agent's services.
pub(crate) struct Client {
    /// Its socket.
    path: PathBuf,
    freshness: Freshness,
    /// It asks another node, which may be somebody else's.
    pub(crate) is_elsewhere: bool,
    pub(crate) control: ControlClient<InterceptedService<Channel, Freshness>>,
    pub(crate) lock: LockClient<Channel>,
    pub(crate) images: ImagesClient<Channel>,
    pub(crate) containers: ContainersClient<Channel>,
    pub(crate) volumes: VolumesClient<Channel>,
    pub(crate) builds: BuildsClient<Channel>,
}

impl Client {
    /// The same agent, a manager, for what another node has: images, containers, volumes, builds.
    pub(crate) async fn at(&self, node: &str) -> anyhow::Result<Self> {
        let client =
            open(self.path.clone(), None, format!("http://{node}.node"), self.freshness).await?;
        Ok(Self { is_elsewhere: true, ..client })
    }
}

/// How fresh answers have to be.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Freshness {
    /// What the manager knows will do, even when it is cut off from the others.
    pub(crate) stale: bool,
}

impl Interceptor for Freshness {
    fn call(&mut self, mut request: Request<()>) -> Result<Request<()>, Status> {
        if self.stale {
            request.metadata_mut().insert("shoal-read", MetadataValue::from_static("stale"));
        }
        Ok(request)
    }
}

/// Messages may be as large as the largest listing of a large cluster.
const MAX_MESSAGE: usize = 256 << 20;

pub(crate) async fn connect(host: &str, freshness: Freshness) -> anyhow::Result<Client> {
    let Some(path) = host.strip_prefix("unix://") else {
        bail!("the host {host:?} is not a socket; write it as unix:///run/shoal/shoal.sock");
    };
    let path = PathBuf::from(path);
    // By hand, for a message that says what to do.
    let stream = match UnixStream::connect(&path).await {
        Ok(stream) => stream,
        Err(error) => match error.kind() {
            ErrorKind::NotFound | ErrorKind::ConnectionRefused => bail!(
                "no agent answers at {host}; is it running? start it with \"agent\" as root, or \
                 \"systemctl start shoal\""
            ),
            ErrorKind::PermissionDenied => bail!(
                "you may not use {host}; be root, or a member of the socket's group \
                 (agent --group)"
            ),
            _ => return Err(error).with_context(|| format!("can't connect to {host}")),
        },
    };
    open(path, Some(stream), "http://agent".to_owned(), freshness).await
}

/// The address means nothing on the way, but may tell the agent whom a request is for. `first`: one that is connected.
async fn open(
    path: PathBuf,
    mut first: Option<UnixStream>,
    address: String,
    freshness: Freshness,
) -> anyhow::Result<Client> {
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
    let endpoint = Endpoint::from_shared(address)?.http2_max_header_list_size(MAX_HEADERS);
    let channel = endpoint.connect_with_connector(connector).await?;
    Ok(Client {
        is_elsewhere: false,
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
