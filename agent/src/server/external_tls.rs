//! Certificates of the ports for clients outside the cluster: the registry and the API.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use anyhow::Context as _;
use rustls::ServerConfig;
use rustls::pki_types::pem::PemObject as _;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::server::{ClientHello, ResolvesServerCert};
use rustls::sign::CertifiedKey;
use shoal_core::ingress::dashboard;
use shoal_findings::HostCheck;
use shoal_manager::ca::ClusterCa;
use shoal_proto::v1::{ClusterState, KeyPairPem, RootCa};
use shoal_rpc::client::pin_protocol;
use shoal_rpc::listener::TlsSource;
use tokio::net::TcpListener;
use tokio_rustls::TlsAcceptor;

use crate::cluster::role::{Role, RoleHandle};

/// Interval at which certificates from the cluster CA are reissued.
const REISSUE_INTERVAL: Duration = Duration::from_secs(3600);
/// Validity period of a certificate issued by the cluster CA.
const CERT_VALIDITY: Duration = Duration::from_secs(30 * 86_400);

/// The service behind an external port.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum PortKind {
    Registry,
    /// Accepts connections only while this node is a running manager.
    Api,
    /// The API on the dashboard's domain, whose connections arrive through the node port.
    Domain,
}

/// Configuration of an external listener.
#[derive(Debug, Clone)]
pub(crate) struct ListenerConfig {
    pub(crate) kind: PortKind,
    pub(crate) listen: SocketAddr,
    /// Certificate and key files, or `None` to use the cluster CA.
    pub(crate) certificate: Option<(PathBuf, PathBuf)>,
    /// Subject alternative names for a certificate from the cluster CA.
    pub(crate) names: Vec<String>,
}

impl ListenerConfig {
    /// Binds the listener. Fails if the address is unavailable or the certificate is invalid.
    pub(crate) async fn open(self, role: RoleHandle) -> anyhow::Result<(TcpListener, ExternalTls)> {
        let (name, flag) = match self.kind {
            PortKind::Registry => ("the registry", "--registry"),
            PortKind::Api | PortKind::Domain => ("the API", "--api-listen"),
        };
        let default = self.certificate.as_ref().map(|(certificate, key)| read(certificate, key));
        let default = default.transpose().with_context(|| format!("{name} has no certificate"))?;
        let listener = TcpListener::bind(self.listen).await.with_context(|| {
            format!("{name} cannot listen on {}; choose another address with {flag}", self.listen)
        })?;
        let certificates = Certificates { default, pinned: BTreeMap::new() };
        Ok((listener, ExternalTls { port: self, role, certificates, cached: None }))
    }
}

/// An external port's TLS configuration, rebuilt for the first connection after its inputs change.
/// If that fails, the previous certificate stays in use.
pub(crate) struct ExternalTls {
    port: ListenerConfig,
    role: RoleHandle,
    certificates: Certificates,
    cached: Option<(Inputs, TlsAcceptor)>,
}

#[derive(PartialEq)]
struct Inputs {
    /// The root CA, the next root CA and whether the latter signs.
    roots: Option<(Option<RootCa>, Option<RootCa>, bool)>,
    /// Inode, size and change time of the operator's files.
    files: Vec<(u64, u64, i64, i64)>,
    /// The certificate of the dashboard's domain.
    issued: Option<KeyPairPem>,
    /// Number of the current [`REISSUE_INTERVAL`].
    period: u64,
}

impl ExternalTls {
    /// Creates the configuration for the dashboard's domain. Until the domain has a certificate,
    /// it serves only the clients that pin the cluster CA or verify nothing.
    pub(crate) fn for_domain(node_port: SocketAddr, role: RoleHandle) -> Self {
        let (kind, names) = (PortKind::Domain, vec!["fallback.invalid".to_owned()]);
        let port = ListenerConfig { kind, listen: node_port, certificate: None, names };
        let certificates = Certificates { default: None, pinned: BTreeMap::new() };
        Self { port, role, certificates, cached: None }
    }

    fn inputs(&self, state: Option<&ClusterState>, issued: Option<&KeyPairPem>) -> Inputs {
        let paths = self.port.certificate.iter().flat_map(|(certificate, key)| [certificate, key]);
        let files = paths.filter_map(|path| path.metadata().ok());
        let now = SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default();
        Inputs {
            roots: state
                .map(|state| (state.root.clone(), state.next_root.clone(), state.next_root_issues)),
            files: files
                .map(|file| (file.ino(), file.size(), file.ctime(), file.ctime_nsec()))
                .collect(),
            issued: issued.cloned(),
            period: now.as_secs() / REISSUE_INTERVAL.as_secs(),
        }
    }

    /// Loads or issues the certificates. `issued` is the certificate of the dashboard's domain.
    fn reload(
        &mut self,
        state: Option<&ClusterState>,
        issued: Option<&KeyPairPem>,
    ) -> anyhow::Result<()> {
        let now = SystemTime::now();
        if let Some(state) = state.filter(|_| self.port.kind != PortKind::Registry) {
            let current = ClusterCa::from_state(state)?.issue_api_cert(now)?;
            self.certificates.pinned.clear();
            for issued in state.former_api_certificates.iter().chain([&current]) {
                let key = parse(issued.chain_pem.as_bytes(), issued.key_pem.as_bytes())?;
                let pin = pin_protocol(key.cert.get(1).context("the chain has no root CA")?);
                self.certificates.pinned.insert(pin, key);
            }
        }
        // Prefer the operator's files, then the domain's certificate, then the cluster CA.
        self.certificates.default = Some(match (&self.port.certificate, issued) {
            (Some((certificate, key)), _) => read(certificate, key)?,
            (None, Some(pem)) => parse(pem.chain.as_bytes(), pem.key.as_bytes())?,
            (None, None) => {
                let ca = ClusterCa::from_state(state.context(
                    "only managers can issue certificates from the cluster CA; set \
                     --registry-cert and --registry-key on this node",
                )?)?;
                let (chain, key) =
                    ca.issue_server_cert(self.port.names.clone(), CERT_VALIDITY, now)?;
                parse(chain.as_bytes(), key.as_bytes())?
            }
        });
        Ok(())
    }

    fn acceptor(&self) -> TlsAcceptor {
        let resolver = Arc::new(self.certificates.clone());
        let mut config = ServerConfig::builder().with_no_client_auth().with_cert_resolver(resolver);
        config.alpn_protocols = match self.port.kind {
            PortKind::Registry => vec![b"http/1.1".to_vec()],
            PortKind::Api | PortKind::Domain => vec![b"h2".to_vec(), b"http/1.1".to_vec()],
        };
        Arc::new(config).into()
    }
}

impl TlsSource for ExternalTls {
    async fn current(&mut self) -> Option<TlsAcceptor> {
        let store = match self.role.current().await {
            Role::Manager(manager) => Some(manager.store()),
            Role::Worker | Role::Locked | Role::Unknown => None,
        };
        let state = store.as_ref().and_then(|store| store.cluster()).map(|cluster| &cluster.state);
        let is_domain = self.port.kind == PortKind::Domain;
        let issued = store.as_ref().filter(|_| is_domain).and_then(dashboard::key_pair);
        if state.is_none() && self.port.kind != PortKind::Registry {
            return None;
        }
        let inputs = self.inputs(state, issued);
        if self.cached.as_ref().is_none_or(|(known, _)| *known != inputs) {
            let address = self.port.listen;
            let finding = self.reload(state, issued).err().map(|error| {
                let problem = format!("cannot load a TLS certificate for {address}: {error:#}");
                HostCheck::Agent.warning(problem, "correct the certificate and key files")
            });
            shoal_findings::set(&format!("tls {address}"), finding);
            self.cached = Some((inputs, self.acceptor()));
        }
        self.cached.as_ref().map(|(_, acceptor)| acceptor.clone())
    }
}

#[derive(Debug, Clone)]
struct Certificates {
    /// The certificate for clients that verify the host name.
    default: Option<Arc<CertifiedKey>>,
    /// Certificates for clients that pin a root CA, by [`pin_protocol`].
    pinned: BTreeMap<Vec<u8>, Arc<CertifiedKey>>,
}

impl ResolvesServerCert for Certificates {
    fn resolve(&self, hello: ClientHello<'_>) -> Option<Arc<CertifiedKey>> {
        let pinned = hello.alpn().into_iter().flatten().find_map(|entry| self.pinned.get(entry));
        pinned.or(self.default.as_ref()).cloned()
    }
}

fn read(certificate: &Path, key: &Path) -> anyhow::Result<Arc<CertifiedKey>> {
    let text = |path: &Path| {
        std::fs::read(path).with_context(|| format!("cannot read {}", path.display()))
    };
    parse(&text(certificate)?, &text(key)?)
        .with_context(|| format!("cannot use {} with {}", certificate.display(), key.display()))
}

fn parse(chain: &[u8], key: &[u8]) -> anyhow::Result<Arc<CertifiedKey>> {
    let chain = CertificateDer::pem_slice_iter(chain).collect::<Result<Vec<_>, _>>()?;
    let provider = rustls::crypto::ring::default_provider();
    Ok(Arc::new(CertifiedKey::from_der(chain, PrivateKeyDer::from_pem_slice(key)?, &provider)?))
}
