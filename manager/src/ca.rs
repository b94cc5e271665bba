//! The cluster's PKI: a root CA created with the cluster, and one certificate per node for mutual
//! TLS between nodes.
//!
//! As in Swarm, a node certificate contains the node ID (CN), role (OU) and cluster ID (O). It has
//! two DNS names. One is shared by all nodes with the role, so that clients verify the role rather
//! than an address. The other is unique to the node.

mod cluster;
mod credentials;
mod inspect;
mod node;
mod readmission;
mod token;

use std::path::PathBuf;
use std::time::Duration;

use shoal_files::atomic::FileError;
use shoal_rpc::identity::{NodeIdentity, node_name};

pub use cluster::ClusterCa;
pub use credentials::Credentials;
pub use node::{NodeCertificate, NodeKey, manager_client};
pub(crate) use readmission::{is_signed_by, session_certificate};
pub use shoal_proto::v1::RootCa;
pub(crate) use token::is_same_secret;
pub use token::{JoinToken, TokenError, ca_digests};

/// Common name of generated root CAs.
const ROOT_NAME: &str = "shoal root";
const ROOT_KEY: &str = "root.key";
const ROOT_CERT: &str = "root.crt";
/// Raft directory next to the certificate directory. If it has data, the original root CA is
/// required.
const CLUSTER_DATA: &str = "raft";
/// DNS name in every manager's certificate.
const MANAGER_NAME: &str = "manager.shoal.internal";
/// DNS name in every worker's certificate.
const WORKER_NAME: &str = "worker.shoal.internal";
const ROOT_VALIDITY: Duration = Duration::from_secs(20 * 365 * 86_400);
/// Maximum tolerated clock skew between nodes.
pub(crate) const CLOCK_SKEW: Duration = Duration::from_secs(3600);

/// Error returned when a certificate cannot be created, read or validated.
#[derive(Debug, thiserror::Error)]
pub enum CaError {
    /// An I/O error in the certificate directory.
    #[error("certificates: {0}")]
    Io(#[from] FileError),
    /// A key or certificate could not be generated.
    #[error("certificates: {0}")]
    Certificate(#[from] rcgen::Error),
    /// A file cannot be parsed as a key or certificate.
    #[error("certificates: {}: {source}; restore it from a backup", path.display())]
    Unreadable {
        /// The file path.
        path: PathBuf,
        /// The parse error.
        #[source]
        source: rcgen::Error,
    },
    /// A certificate file has invalid contents.
    #[error("certificates: {}: {what}; restore it from a backup", path.display())]
    Damaged {
        /// The file path.
        path: PathBuf,
        /// Description of the problem.
        what: String,
    },
    /// The root key or certificate of an existing cluster is missing.
    #[error(
        "certificates: {} is missing although {} exists; restore it from a backup",
        missing.display(),
        there.display()
    )]
    Missing {
        /// The missing file.
        missing: PathBuf,
        /// The existing path that shows that the cluster is not new.
        there: PathBuf,
    },
    /// A certificate does not match its private key.
    #[error("certificates: {} does not match its private key; restore both files", path.display())]
    KeyMismatch {
        /// The certificate's file.
        path: PathBuf,
    },
    /// The certificate belongs to another cluster.
    #[error("certificates: {} belongs to cluster {found}, but this is cluster {wanted}", path.display())]
    OtherCluster {
        /// The certificate's file.
        path: PathBuf,
        /// The cluster ID in the certificate.
        found: String,
        /// The expected cluster ID.
        wanted: String,
    },
    /// A root CA supplied by the operator is invalid.
    #[error("the root certificate {0}")]
    Root(String),
    /// The TLS configuration could not be built.
    #[error("certificates: TLS: {0}")]
    Tls(String),
    /// The certificate issued by a manager does not match the request.
    #[error("invalid response from the manager: {0}")]
    InvalidResponse(String),
}

#[cfg(test)]
mod tests;
