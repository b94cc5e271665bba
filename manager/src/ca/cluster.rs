//! The cluster's certificate authority. It is generated at bootstrap and then kept in the store.

use std::path::Path;
use std::time::{Duration, SystemTime};

use rcgen::{
    BasicConstraints, CertificateParams, CertificateSigningRequestParams, DistinguishedName,
    DnType, ExtendedKeyUsagePurpose, IsCa, Issuer, KeyPair, KeyUsagePurpose,
};
use shoal_files::atomic;
use shoal_proto::NodeId;
use shoal_proto::v1::{ClusterState, NodeRole, RootCa, ServerCertificate};
use shoal_rpc::client::API_SERVER_NAME;
use time::OffsetDateTime;

use super::{
    CLOCK_SKEW, CLUSTER_DATA, CaError, MANAGER_NAME, NodeCertificate, NodeIdentity, ROOT_CERT,
    ROOT_KEY, ROOT_NAME, ROOT_VALIDITY, WORKER_NAME, inspect, node_name,
};

/// The cluster's root key and certificate.
pub struct ClusterCa {
    issuer: Issuer<'static, KeyPair>,
    /// The issuing root.
    root: RootCa,
    /// PEM bundle of all trusted roots, with the issuing root last.
    pub(super) roots_pem: String,
    cluster: String,
}

impl ClusterCa {
    /// Loads the root CA from `dir`. Generates a new root only for a new cluster, meaning that
    /// `dir` is missing or empty and there is no Raft data next to it.
    ///
    /// # Errors
    ///
    /// Returns an error if `dir` is inaccessible, or if the key or certificate is invalid,
    /// mismatched, from another cluster or missing from an existing cluster.
    pub fn open_or_create(dir: &Path, cluster: &str, now: SystemTime) -> Result<Self, CaError> {
        let key_path = dir.join(ROOT_KEY);
        let cert_path = dir.join(ROOT_CERT);
        match (atomic::read(&key_path)?, atomic::read(&cert_path)?) {
            (Some(key_pem), Some(cert_pem)) => {
                let key = KeyPair::from_pem(&key_pem)
                    .map_err(|source| CaError::Unreadable { path: key_path, source })?;
                inspect::check_root(&cert_path, &cert_pem, &key, cluster)?;
                Self::new(RootCa { cert_pem: cert_pem.clone(), key_pem }, cert_pem, cluster)
            }
            (Some(_), None) => Err(CaError::Missing { missing: cert_path, there: key_path }),
            (None, Some(_)) => Err(CaError::Missing { missing: key_path, there: cert_path }),
            (None, None) => {
                for there in [dir.to_owned(), dir.with_file_name(CLUSTER_DATA)] {
                    if atomic::is_non_empty(&there)? {
                        return Err(CaError::Missing { missing: key_path, there });
                    }
                }
                Self::create(dir, cluster, now)
            }
        }
    }

    /// Initializes the CA with a root supplied by the operator.
    ///
    /// # Errors
    ///
    /// Returns an error if the root is invalid or `dir` cannot be written.
    pub fn adopt(
        dir: &Path,
        root: RootCa,
        cluster: &str,
        now: SystemTime,
    ) -> Result<Self, CaError> {
        Self::check_root(&root, now)?;
        if !atomic::is_non_empty(dir)? {
            atomic::create_dir_with_files(
                dir,
                [(ROOT_CERT, &root.cert_pem), (ROOT_KEY, &root.key_pem)],
            )?;
        }
        Self::new(root.clone(), root.cert_pem, cluster)
    }

    fn create(dir: &Path, cluster: &str, now: SystemTime) -> Result<Self, CaError> {
        let root = Self::generate_root(cluster, now)?;
        atomic::create_dir_with_files(
            dir,
            [(ROOT_CERT, &root.cert_pem), (ROOT_KEY, &root.key_pem)],
        )?;
        Self::new(root.clone(), root.cert_pem, cluster)
    }

    /// Generates a self-signed root CA for a new cluster or a rotation.
    ///
    /// # Errors
    ///
    /// Returns an error if key generation fails.
    pub fn generate_root(cluster: &str, now: SystemTime) -> Result<RootCa, CaError> {
        let key = KeyPair::generate()?;
        let mut params = CertificateParams::new(Vec::new())?;
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        params.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
        params.distinguished_name = name(ROOT_NAME, None, cluster);
        set_validity(&mut params, now, ROOT_VALIDITY);
        let cert_pem = params.self_signed(&key)?.pem();
        Ok(RootCa { cert_pem, key_pem: key.serialize_pem() })
    }

    /// Validates a root CA supplied by the operator.
    ///
    /// # Errors
    ///
    /// Returns an error if it is not a CA certificate, has expired or does not match its key.
    pub fn check_root(root: &RootCa, now: SystemTime) -> Result<(), CaError> {
        let key = KeyPair::from_pem(&root.key_pem)
            .map_err(|error| CaError::Root(format!("has a key that cannot be read: {error}")))?;
        inspect::check_authority(&root.cert_pem, &key, now)
    }

    /// Loads the CA from the cluster state, taking any rotation in progress into account.
    ///
    /// # Errors
    ///
    /// Returns an error if the root is missing or cannot be parsed.
    pub fn from_state(state: &ClusterState) -> Result<Self, CaError> {
        let root = state.root.clone().unwrap_or_default();
        let (root, roots_pem) = match (&state.next_root, state.next_root_issues) {
            (None, _) => (root.clone(), root.cert_pem),
            (Some(next), false) => (root.clone(), bundle(&next.cert_pem, &root.cert_pem)),
            (Some(next), true) => (next.clone(), bundle(&root.cert_pem, &next.cert_pem)),
        };
        Self::new(root, roots_pem, &state.id)
    }

    fn new(root: RootCa, roots_pem: String, cluster: &str) -> Result<Self, CaError> {
        let issuer = Issuer::from_ca_cert_pem(&root.cert_pem, KeyPair::from_pem(&root.key_pem)?)?;
        Ok(Self { issuer, root, roots_pem, cluster: cluster.to_owned() })
    }

    /// Generates a key and certificate for a node. The certificate expires after `validity` and is
    /// backdated by `validity` or one hour, whichever is longer.
    ///
    /// # Errors
    ///
    /// Returns an error if key generation fails.
    pub fn issue(
        &self,
        node: NodeId,
        role: NodeRole,
        validity: Duration,
        now: SystemTime,
    ) -> Result<NodeCertificate, CaError> {
        let key = KeyPair::generate()?;
        let params = self.params(node, role, validity, now)?;
        let certificate = params.signed_by(&key, &self.issuer)?;
        Ok(NodeCertificate {
            cert_pem: certificate.pem(),
            key_pem: key.serialize_pem(),
            roots_pem: self.roots_pem.clone(),
            identity: NodeIdentity { node, role, cluster: self.cluster.clone() },
            issued_at: now,
            expires_at: now + validity,
        })
    }
}

impl ClusterCa {
    /// Issues a TLS server certificate for the given host names and addresses, and returns the
    /// certificate and key as PEM. It cannot be used to authenticate as a node.
    ///
    /// # Errors
    ///
    /// Returns an error if a name is invalid or key generation fails.
    pub fn issue_server_cert(
        &self,
        mut names: Vec<String>,
        validity: Duration,
        now: SystemTime,
    ) -> Result<(String, String), CaError> {
        // These names are reserved for node authentication.
        names.retain(|name| !name.to_ascii_lowercase().ends_with(".shoal.internal"));
        self.server_cert(names, validity, now)
    }

    /// Issues the certificate for API clients whose token pins the issuing root. It is as long-lived
    /// as a root, because it cannot be renewed after a rotation.
    ///
    /// # Errors
    ///
    /// Returns an error if key generation fails.
    pub fn issue_api_cert(&self, now: SystemTime) -> Result<ServerCertificate, CaError> {
        let names = vec![API_SERVER_NAME.to_owned()];
        let (cert_pem, key_pem) = self.server_cert(names, ROOT_VALIDITY, now)?;
        Ok(ServerCertificate { chain_pem: bundle(&cert_pem, &self.root.cert_pem), key_pem })
    }

    fn server_cert(
        &self,
        names: Vec<String>,
        validity: Duration,
        now: SystemTime,
    ) -> Result<(String, String), CaError> {
        let key = KeyPair::generate()?;
        let mut params = CertificateParams::new(names)?;
        params.distinguished_name = name("shoal server", None, &self.cluster);
        // Strict verifiers, such as Python's, require it (RFC 5280, section 4.2.1.1).
        params.use_authority_key_identifier_extension = true;
        params.key_usages = vec![KeyUsagePurpose::DigitalSignature];
        params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ServerAuth];
        set_validity(&mut params, now, validity);
        Ok((params.signed_by(&key, &self.issuer)?.pem(), key.serialize_pem()))
    }

    /// Issues a node certificate from a PEM-encoded PKCS #10 request. Only the request's public key
    /// is used.
    ///
    /// # Errors
    ///
    /// Returns an error if the request is malformed or its signature is invalid.
    pub fn sign(
        &self,
        request: &str,
        node: NodeId,
        role: NodeRole,
        validity: Duration,
        now: SystemTime,
    ) -> Result<String, CaError> {
        let mut request = CertificateSigningRequestParams::from_pem(request)?;
        request.params = self.params(node, role, validity, now)?;
        Ok(request.signed_by(&self.issuer)?.pem())
    }

    /// Returns the parameters of a node certificate, whose names carry the node's ID and role.
    fn params(
        &self,
        node: NodeId,
        role: NodeRole,
        validity: Duration,
        now: SystemTime,
    ) -> Result<CertificateParams, CaError> {
        let dns = match role {
            NodeRole::Manager => MANAGER_NAME,
            NodeRole::Worker => WORKER_NAME,
        };
        let mut params = CertificateParams::new(vec![dns.to_owned(), node_name(node)])?;
        params.distinguished_name = name(&node.to_string(), Some(role), &self.cluster);
        params.key_usages = vec![KeyUsagePurpose::DigitalSignature];
        params.extended_key_usages =
            vec![ExtendedKeyUsagePurpose::ServerAuth, ExtendedKeyUsagePurpose::ClientAuth];
        set_validity(&mut params, now, validity);
        Ok(params)
    }

    /// Returns the issuing root certificate as PEM. Join tokens pin this certificate.
    #[must_use]
    pub fn root_pem(&self) -> &str {
        &self.root.cert_pem
    }

    /// Returns all trusted roots as PEM, with the issuing root last.
    #[must_use]
    pub fn roots_pem(&self) -> &str {
        &self.roots_pem
    }

    /// Returns the issuing root's certificate and key.
    #[must_use]
    pub fn root(&self) -> &RootCa {
        &self.root
    }

    /// Returns the cluster ID.
    #[must_use]
    pub fn cluster(&self) -> &str {
        &self.cluster
    }
}

fn bundle(first: &str, last: &str) -> String {
    format!("{}\n{}\n", first.trim(), last.trim())
}

fn name(common: &str, role: Option<NodeRole>, cluster: &str) -> DistinguishedName {
    let mut name = DistinguishedName::new();
    name.push(DnType::CommonName, common);
    if let Some(role) = role {
        name.push(DnType::OrganizationalUnitName, role.to_string());
    }
    name.push(DnType::OrganizationName, cluster);
    name
}

fn set_validity(params: &mut CertificateParams, now: SystemTime, validity: Duration) {
    // Backdate the certificate so that it stays valid if the signer's clock was ahead and is later
    // corrected.
    params.not_before = OffsetDateTime::from(now - validity.max(CLOCK_SKEW));
    params.not_after = OffsetDateTime::from(now + validity);
}
