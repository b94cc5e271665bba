//! Node identities, as stated by the certificates of the cluster's CA.

use http::Extensions;
use shoal_proto::v1::NodeRole;
use shoal_proto::{IdError, NodeId};
use tonic::Status;
use tonic::transport::server::{TcpConnectInfo, TlsConnectInfo};
use x509_parser::certificate::X509Certificate;
use x509_parser::error::X509Error;
use x509_parser::x509::AttributeTypeAndValue;

/// The subject of a node certificate.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct NodeIdentity {
    /// The node's ID (CN).
    pub node: NodeId,
    /// The node's role when the certificate was issued (OU).
    pub role: NodeRole,
    /// The cluster's ID (O).
    pub cluster: String,
}

/// The reason that a certificate does not identify a node. Messages continue "the certificate".
#[derive(Debug, thiserror::Error)]
pub enum IdentityError {
    /// The certificate is not valid X.509.
    #[error("cannot be parsed: {0}")]
    Malformed(X509Error),
    /// The subject lacks the named attribute.
    #[error("has no {0} in its subject")]
    MissingAttribute(&'static str),
    /// The role is neither `manager` nor `worker`.
    #[error("has an unknown role {0:?}")]
    UnknownRole(String),
    /// The common name is not a node ID.
    #[error("has an invalid node ID: {0}")]
    InvalidNodeId(IdError),
}

impl NodeIdentity {
    /// Reads the identity from a certificate's subject, without verifying the certificate.
    ///
    /// # Errors
    /// Fails if the subject lacks a valid node ID, role or cluster ID.
    pub fn from_certificate(certificate: &X509Certificate<'_>) -> Result<Self, IdentityError> {
        let subject = certificate.subject();
        let node = attribute(subject.iter_common_name().next(), "node")?;
        let role = match attribute(subject.iter_organizational_unit().next(), "role")?.as_str() {
            "manager" => NodeRole::Manager,
            "worker" => NodeRole::Worker,
            other => return Err(IdentityError::UnknownRole(other.to_owned())),
        };
        let node = node.parse().map_err(IdentityError::InvalidNodeId)?;
        let cluster = attribute(subject.iter_organization().next(), "cluster")?;
        Ok(Self { node, role, cluster })
    }

    /// Reads the identity from a DER certificate, without verifying the certificate.
    ///
    /// # Errors
    /// Fails if `der` is not a node certificate.
    pub fn from_der(der: &[u8]) -> Result<Self, IdentityError> {
        let (_, certificate) = x509_parser::parse_x509_certificate(der)
            .map_err(|error| IdentityError::Malformed(error.into()))?;
        Self::from_certificate(&certificate)
    }

    /// Identifies the sender of a request by the client certificate that the TLS handshake
    /// verified. Returns `None` if there was none. The node may have been removed since.
    ///
    /// # Errors
    /// Fails if the certificate does not identify a node of `cluster`.
    pub fn of_peer(extensions: &Extensions, cluster: &str) -> Result<Option<Self>, Status> {
        let connection = extensions.get::<TlsConnectInfo<TcpConnectInfo>>();
        let chain = connection.and_then(TlsConnectInfo::peer_certs);
        let Some(leaf) = chain.as_ref().and_then(|chain| chain.first()) else { return Ok(None) };
        let identity = Self::from_der(leaf)
            .map_err(|error| Status::unauthenticated(format!("the peer's certificate {error}")))?;
        // Several clusters can share a root CA that the operator supplied.
        if identity.cluster != cluster {
            return Err(Status::permission_denied("the certificate belongs to another cluster"));
        }
        Ok(Some(identity))
    }
}

fn attribute(
    value: Option<&AttributeTypeAndValue<'_>>,
    name: &'static str,
) -> Result<String, IdentityError> {
    let value = value.and_then(|value| value.as_str().ok());
    value.map(str::to_owned).ok_or(IdentityError::MissingAttribute(name))
}

/// Returns the DNS name that appears only in the certificate of `node`.
#[must_use]
pub fn node_name(node: NodeId) -> String {
    format!("{node}.node.shoal.internal")
}
