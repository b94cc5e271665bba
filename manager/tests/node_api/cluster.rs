//! Test fixture: a manager served over TLS as the agent serves it, with helpers for joining nodes.

use std::net::SocketAddr;
use std::num::NonZeroU64;
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use shoal_manager::ca::{ClusterCa, Credentials, NodeCertificate, NodeKey, manager_client};
use shoal_manager::raft::{BootstrapMode, DataKey};
use shoal_manager::{Bootstrap, BootstrapNode, Manager, ManagerConfig, NodeInfo};
use shoal_proto::v1::control_client::ControlClient;
use shoal_proto::v1::node_ca_client::NodeCaClient;
use shoal_proto::v1::{GetJoinTokenRequest, IssueCertificateRequest, NodeRole};
use shoal_proto::{NodeId, PROTOCOL_VERSION};
use tempfile::TempDir;
use tokio::net::TcpListener;
use tokio::task::JoinHandle;
use tokio_rustls::TlsAcceptor;
use tokio_stream::StreamExt;
use tokio_stream::wrappers::TcpListenerStream;
use tonic::transport::{Channel, ClientTlsConfig, Endpoint, Server};

const NODE: NodeId = NodeId::from_bits(1);
const ID: &str = "cluster";
const DAY: Duration = Duration::from_secs(86_400);
/// HTTP/2 stream window in bytes, which limits how much unread data a client buffers.
const WINDOW: u32 = 4096;

/// Creates a data directory, on tmpfs if possible. A manager refuses sessions while an fsync takes
/// over a second, which other tests can cause on a shared disk. Unlike agents, these tests do not
/// retry.
fn data_dir() -> TempDir {
    tempfile::tempdir_in("/dev/shm").or_else(|_| tempfile::tempdir()).unwrap()
}

pub(crate) struct Cluster {
    pub(crate) manager: Manager,
    dir: TempDir,
    certificate: NodeCertificate,
    key: DataKey,
    root: String,
    address: SocketAddr,
    serving: JoinHandle<()>,
}

impl Drop for Cluster {
    fn drop(&mut self) {
        self.serving.abort();
    }
}

impl Cluster {
    pub(crate) async fn bootstrap() -> Self {
        // Fails harmlessly if another test has already installed the provider.
        let _ = rustls::crypto::ring::default_provider().install_default();
        let dir = data_dir();
        let now = SystemTime::now();
        let ca = ClusterCa::open_or_create(&dir.path().join("ca"), ID, now).unwrap();
        let certificate = ca.issue(NODE, NodeRole::Manager, DAY, now).unwrap();
        Self::start(dir, certificate, DataKey::generate(), Some(ca)).await
    }

    /// Restarts the manager from its Raft log.
    pub(crate) async fn restart(mut self) -> Self {
        let dir = std::mem::replace(&mut self.dir, data_dir());
        self.restart_with(dir).await
    }

    /// Restarts the manager from the given data directory, such as an older backup.
    pub(crate) async fn restart_with(self, dir: TempDir) -> Self {
        self.serving.abort();
        self.manager.shutdown().await;
        Self::start(dir, self.certificate.clone(), self.key.clone(), None).await
    }

    /// Copies the current Raft log and snapshots to a new directory.
    pub(crate) fn copy_disk(&self) -> TempDir {
        let copy = data_dir();
        for dir in ["raft/log", "raft/snapshots"] {
            std::fs::create_dir_all(copy.path().join(dir)).unwrap();
            for file in std::fs::read_dir(self.dir.path().join(dir)).unwrap() {
                let path = file.unwrap().path();
                let target = copy.path().join(dir).join(path.file_name().unwrap());
                std::fs::copy(path, target).unwrap();
            }
        }
        copy
    }

    async fn start(
        dir: TempDir,
        certificate: NodeCertificate,
        key: DataKey,
        ca: Option<ClusterCa>,
    ) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap();
        let root = certificate.roots_pem().to_owned();
        let node = BootstrapNode {
            node: NODE,
            name: "m1".to_owned(),
            address: address.to_string(),
            raft_id: NonZeroU64::MIN,
        };
        let bootstrap = ca.map(|ca| Bootstrap { node, ca: Some(ca), force_new_cluster: false });
        let manager = Manager::start(ManagerConfig {
            data_dir: dir.path().to_owned(),
            node: NODE,
            info: NodeInfo::default(),
            address: tokio::sync::watch::channel(address.to_string()).1,
            seeds: Vec::new(),
            raft_id: NonZeroU64::MIN,
            bootstrap_mode: BootstrapMode::New,
            bootstrap,
            credentials: Credentials::new(certificate.clone()),
            key: key.clone(),
            election_timeout: None,
            git: None,
            loops: shoal_manager::LoopConfig::default(),
        });
        let manager = manager.await.unwrap();
        assert!(manager.wait_bootstrapped().await);
        let acceptor = TlsAcceptor::from(Arc::new(certificate.server_config().unwrap()));
        let connections = TcpListenerStream::new(listener).then(move |connection| {
            let acceptor = acceptor.clone();
            async move { acceptor.accept(connection?).await }
        });
        let routes = manager.node_routes();
        let serving = tokio::spawn(async move {
            Server::builder().serve_with_incoming(routes, connections).await.unwrap();
        });
        Self { manager, dir, certificate, key, root, address, serving }
    }

    /// Connects without a client certificate.
    pub(crate) async fn connect_anonymous(&self) -> Channel {
        self.dial(manager_client(&self.root)).await
    }

    pub(crate) async fn connect(&self, certificate: &NodeCertificate) -> Channel {
        self.dial(certificate.client_config()).await
    }

    async fn dial(&self, tls: ClientTlsConfig) -> Channel {
        let endpoint = Endpoint::from_shared(format!("https://{}", self.address)).unwrap();
        let endpoint = endpoint.tls_config(tls).unwrap().initial_stream_window_size(WINDOW);
        endpoint.connect().await.unwrap()
    }

    /// Generates a node key and the certificate request that a joining node sends.
    pub(crate) async fn join_request(
        &self,
        name: &str,
        role: NodeRole,
    ) -> (NodeKey, IssueCertificateRequest) {
        let mut control = ControlClient::new(self.manager.control_service());
        let request = GetJoinTokenRequest { rotate: false, role: role.into() };
        let token = control.get_join_token(request).await.unwrap().into_inner().token;
        let key = NodeKey::generate().unwrap();
        let request = IssueCertificateRequest {
            token,
            csr_pem: key.request_pem().to_owned(),
            node_name: name.to_owned(),
            now: None,
            protocol: PROTOCOL_VERSION,
            address: "127.0.0.1:1".to_owned(),
            readmission: None,
            lacks_wireguard: false,
        };
        (key, request)
    }

    pub(crate) async fn join(&self, name: &str, role: NodeRole) -> NodeCertificate {
        let (key, request) = self.join_request(name, role).await;
        let mut client = NodeCaClient::new(self.connect_anonymous().await);
        let response = client.issue_certificate(request).await.unwrap().into_inner();
        key.with_certificate(&response.certificate_pem, &response.root_pem, ID).unwrap()
    }
}
