//! Joins an existing cluster by exchanging a token for a node certificate, and renews that
//! certificate.

use std::num::NonZeroU64;
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use anyhow::{Context, bail};
use hyper_util::rt::TokioIo;
use rustls::ClientConfig;
use rustls::crypto::CryptoProvider;
use rustls::pki_types::ServerName;
use shoal_manager::ca::{JoinToken, NodeCertificate, NodeKey, manager_client};
use shoal_manager::keys;
use shoal_manager::raft::DataKey;
use shoal_proto::PROTOCOL_VERSION;
use shoal_proto::api::time::timestamp;
use shoal_proto::v1::node_ca_client::NodeCaClient;
use shoal_proto::v1::{GetRootRequest, IssueCertificateRequest, NodeRole, WireguardKind};
use shoal_rpc::dial::{Channel, Dialer, Endpoint};
use shoal_rpc::unverified_tls::AcceptAnyCertificate;
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;
use tonic::transport::{ClientTlsConfig, Uri};

use super::NodeDir;
use crate::cluster::is_removed;
use crate::config::Config;
use crate::host;
use crate::host::identity::Identity;

const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);

/// Tries the managers in order until one admits this node.
pub(super) async fn join(
    config: &Config,
    dir: &NodeDir,
    addresses: &[String],
    token: &str,
    own_address: &str,
) -> anyhow::Result<Identity> {
    let token: JoinToken = token.parse()?;
    let name = config.name.clone().unwrap_or_else(host::name);
    let mut errors = Vec::new();
    for address in addresses {
        match join_via(address, &name, own_address, &token).await {
            Ok(issued) => {
                let identity = Identity {
                    node: issued.certificate.identity().node,
                    cluster: issued.certificate.identity().cluster.clone(),
                };
                issued.save(dir, None)?;
                dir.save_managers(addresses)?;
                // Write the identity last, so that an interrupted join has no effect.
                identity.save(&config.data_dir)?;
                tracing::info!(node.id = %identity.node, cluster = identity.cluster, "joined");
                return Ok(identity);
            }
            Err(error) => errors.push(format!("{address}: {error:#}")),
        }
    }
    bail!("cannot join the cluster: {}", errors.join("; "))
}

/// A certificate issued by a manager.
pub(super) struct IssuedCertificate {
    pub(super) certificate: NodeCertificate,
    /// Raft ID, if the node is a manager.
    pub(super) raft_id: Option<NonZeroU64>,
    /// Cluster epoch of the issuing manager.
    pub(super) epoch: u64,
}

/// The managers report that this node was removed from the cluster.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub(super) struct RemovedError(String);

impl IssuedCertificate {
    /// Saves the certificate and the state for its role, removing state from the previous role.
    /// `key` is the existing data key of a manager whose Raft ID changed.
    pub(super) fn save(&self, dir: &NodeDir, key: Option<&DataKey>) -> anyhow::Result<()> {
        let Some(raft_id) = self.raft_id else {
            self.certificate.store(dir.path(), None)?;
            return dir.remove_manager_state();
        };
        dir.become_manager(raft_id)?;
        let key = match key {
            Some(key) => key.clone(),
            None => keys::load_or_create(dir.path(), None)?,
        };
        Ok(self.certificate.store(dir.path(), Some(&key))?)
    }
}

async fn join_via(
    address: &str,
    name: &str,
    own_address: &str,
    token: &JoinToken,
) -> anyhow::Result<IssuedCertificate> {
    // The root CA is not known yet, so skip verification and send nothing secret.
    let unverified = connect_unverified(address).await?;
    let root =
        NodeCaClient::new(unverified).get_root(GetRootRequest {}).await.map_err(status_error)?;
    // The token pins the root CA by its digest. Only that certificate is taken from the response.
    let root = token.root(&root.into_inner().root_pem)?;

    // From here on, the manager must have a certificate from the verified root CA.
    let channel = connect(address, manager_client(&root)).await?;
    let token_text = token.to_string();
    let applicant = Applicant { token: &token_text, name, address: own_address, locked_out: None };
    let issued = request(channel, applicant, None).await?;
    check_pinned_root(token, &issued.certificate)?;
    Ok(issued)
}

/// Fails unless the root CAs that came with `certificate` include the one that `token` pins.
fn check_pinned_root(token: &JoinToken, certificate: &NodeCertificate) -> anyhow::Result<()> {
    let _pinned_root = token.root(certificate.roots_pem())?;
    Ok(())
}

/// The details with which a new node requests its first certificate.
struct Applicant<'a> {
    token: &'a str,
    name: &'a str,
    /// The node's advertised address.
    address: &'a str,
    /// The certificate of a worker that asks to be readmitted. Its key signs the request.
    locked_out: Option<&'a NodeCertificate>,
}

impl Applicant<'_> {
    /// A renewal has no details, because the current certificate identifies the node.
    const RENEWAL: Self = Self { token: "", name: "", address: "", locked_out: None };
}

/// Requests a certificate. If `cluster` is set, the certificate must belong to that cluster.
async fn request(
    channel: Channel,
    applicant: Applicant<'_>,
    cluster: Option<&str>,
) -> anyhow::Result<IssuedCertificate> {
    let key = NodeKey::generate()?;
    let proof = applicant.locked_out.map(|certificate| certificate.readmission_proof(&key));
    let is_joining = !applicant.token.is_empty();
    let request = IssueCertificateRequest {
        token: applicant.token.to_owned(),
        csr_pem: key.request_pem().to_owned(),
        node_name: applicant.name.to_owned(),
        now: Some(timestamp(SystemTime::now())),
        protocol: PROTOCOL_VERSION,
        address: applicant.address.to_owned(),
        readmission: proof.transpose()?,
        lacks_wireguard: is_joining && shoal_network::wireguard_kind() == WireguardKind::None,
    };
    let response =
        NodeCaClient::new(channel).issue_certificate(request).await.map_err(status_error)?;
    let response = response.into_inner();
    let cluster = cluster.unwrap_or(&response.cluster_id);
    let certificate =
        key.with_certificate(&response.certificate_pem, &response.root_pem, cluster)?;
    let raft_id = match certificate.identity().role {
        NodeRole::Worker => None,
        NodeRole::Manager => {
            Some(NonZeroU64::new(response.raft_id).context("the manager returned no Raft ID")?)
        }
    };
    Ok(IssuedCertificate { certificate, raft_id, epoch: response.epoch })
}

/// Requests a new certificate, authenticating with the current one. If that is not valid, a worker
/// asks to be readmitted, which needs an admin's permission.
pub(super) async fn renew(
    address: &str,
    certificate: &NodeCertificate,
) -> anyhow::Result<IssuedCertificate> {
    let cluster = Some(certificate.identity().cluster.as_str());

    // Only the manager's clock decides whether the certificate is valid, so always try it first.
    let renewed = match connect(address, certificate.client_config()).await {
        Ok(channel) => request(channel, Applicant::RENEWAL, cluster).await,
        Err(error) => Err(error),
    };
    let is_answered = renewed.as_ref().err().is_none_or(|error| error.is::<RemovedError>());
    if is_answered || !certificate.needs_readmission(SystemTime::now()) {
        return renewed;
    }

    let channel = connect(address, manager_client(certificate.roots_pem())).await?;
    let applicant = Applicant { locked_out: Some(certificate), ..Applicant::RENEWAL };
    request(channel, applicant, cluster).await
}

/// Converts a gRPC status to an error without the status code prefix.
fn status_error(status: tonic::Status) -> anyhow::Error {
    let message = status.message().to_owned();
    match is_removed(&status) {
        true => RemovedError(message).into(),
        false => anyhow::anyhow!(message),
    }
}

async fn connect(address: &str, tls: ClientTlsConfig) -> anyhow::Result<Channel> {
    let endpoint =
        Dialer::with_timeout(REQUEST_TIMEOUT).endpoint(address, tls)?.timeout(REQUEST_TIMEOUT);
    endpoint.connect().await.context("cannot connect to a manager of this cluster")
}

async fn connect_unverified(address: &str) -> anyhow::Result<Channel> {
    let provider =
        CryptoProvider::get_default().context("no TLS crypto provider is installed")?.clone();
    let mut config = ClientConfig::builder()
        .dangerous()
        .with_custom_certificate_verifier(Arc::new(AcceptAnyCertificate(provider)))
        .with_no_client_auth();
    config.alpn_protocols = vec![b"h2".to_vec()];
    let connector = TlsConnector::from(Arc::new(config));
    let target = address.to_owned();
    let dial = tower::service_fn(move |_: Uri| {
        let (connector, target) = (connector.clone(), target.clone());
        async move {
            let stream = TcpStream::connect(&target).await?;
            let name =
                ServerName::try_from("manager.shoal.internal").map_err(std::io::Error::other)?;
            Ok::<_, std::io::Error>(TokioIo::new(connector.connect(name, stream).await?))
        }
    });
    Endpoint::without_tls(address, REQUEST_TIMEOUT)
        .with_context(|| format!("{address:?} is not of the form ADDR:PORT"))?
        .timeout(REQUEST_TIMEOUT)
        .connect_with_connector(dial)
        .await
        .context("cannot connect; check that this is a manager's --advertise address and port")
}
