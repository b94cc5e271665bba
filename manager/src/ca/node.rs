//! A node's own certificate: TLS configuration, on-disk storage and renewal timing.

use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use rcgen::{CertificateParams, KeyPair};
use rustls::pki_types::UnixTime;
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::server::WebPkiClientVerifier;
use rustls::server::danger::ClientCertVerifier;
use rustls::{RootCertStore, ServerConfig};
use shoal_files::atomic;
use shoal_proto::v1::NodeRole;
use shoal_rpc::identity::NodeIdentity;
use tonic::transport::{Certificate, ClientTlsConfig, Identity};

use super::inspect;
use super::token::ca_digests;
use super::{CLOCK_SKEW, CaError, MANAGER_NAME};
use crate::keys::{is_sealed, open_line, seal_line};
use crate::raft::DataKey;

/// File that holds the key, certificate and roots together, so that a crash cannot leave them
/// mismatched.
const FILE: &str = "node.pem";
/// Associated data for the encrypted private key.
const KEY_AAD: &[u8] = b"node key";
/// Fraction of a certificate's lifetime in which it is renewed.
const RENEWAL: std::ops::Range<f64> = 0.5..0.8;

/// A node's private key, certificate and trusted roots.
#[derive(Clone)]
pub struct NodeCertificate {
    pub(super) cert_pem: String,
    pub(super) key_pem: String,
    /// PEM bundle of all trusted roots. The last root signed the certificate.
    pub(super) roots_pem: String,
    pub(super) identity: NodeIdentity,
    pub(super) issued_at: SystemTime,
    pub(super) expires_at: SystemTime,
}

/// Returns the TLS configuration for connecting to a manager before this host has a certificate.
#[must_use]
pub fn manager_client(root_pem: &str) -> ClientTlsConfig {
    ClientTlsConfig::new().ca_certificate(Certificate::from_pem(root_pem)).domain_name(MANAGER_NAME)
}

/// A newly generated node key and its certificate signing request.
pub struct NodeKey {
    key: KeyPair,
    request_pem: String,
}

impl NodeKey {
    /// Generates a key and a certificate signing request.
    ///
    /// # Errors
    ///
    /// Returns an error if key generation fails.
    pub fn generate() -> Result<Self, CaError> {
        let key = KeyPair::generate()?;
        let request_pem = CertificateParams::new(Vec::new())?.serialize_request(&key)?.pem()?;
        Ok(Self { key, request_pem })
    }

    /// Returns the PEM-encoded PKCS #10 request.
    #[must_use]
    pub fn request_pem(&self) -> &str {
        &self.request_pem
    }

    /// Combines the key with the certificate issued by a manager.
    ///
    /// # Errors
    ///
    /// Returns an error if the certificate does not match the key or `cluster`.
    pub fn with_certificate(
        self,
        cert_pem: &str,
        roots_pem: &str,
        cluster: &str,
    ) -> Result<NodeCertificate, CaError> {
        let (identity, validity) =
            inspect::check_node(Path::new("the new certificate"), cert_pem, &self.key, cluster)
                .map_err(|error| CaError::InvalidResponse(error.to_string()))?;
        Ok(NodeCertificate {
            cert_pem: cert_pem.to_owned(),
            key_pem: self.key.serialize_pem(),
            roots_pem: roots_pem.to_owned(),
            identity,
            issued_at: validity.issued_at(),
            expires_at: validity.until,
        })
    }
}

impl NodeCertificate {
    /// Builds a TLS server configuration that presents this certificate and verifies client
    /// certificates against the cluster's roots.
    ///
    /// # Errors
    ///
    /// Returns an error if the certificate, key or roots are invalid.
    pub fn server_config(&self) -> Result<ServerConfig, CaError> {
        let tls = |error: String| CaError::Tls(error);
        let chain = CertificateDer::pem_slice_iter(self.cert_pem.as_bytes());
        let chain = chain.collect::<Result<Vec<_>, _>>().map_err(|error| tls(error.to_string()))?;
        let key = PrivateKeyDer::from_pem_slice(self.key_pem.as_bytes())
            .map_err(|error| tls(error.to_string()))?;
        let config = ServerConfig::builder()
            .with_client_cert_verifier(self.verifier()?)
            .with_single_cert(chain, key);
        let mut config = config.map_err(|error| tls(error.to_string()))?;
        config.alpn_protocols = vec![b"h2".to_vec()];
        Ok(config)
    }

    fn verifier(&self) -> Result<Arc<dyn ClientCertVerifier>, CaError> {
        let tls = |error: String| CaError::Tls(error);
        let mut roots = RootCertStore::empty();
        for root in CertificateDer::pem_slice_iter(self.roots_pem.as_bytes()) {
            let root = root.map_err(|error| tls(error.to_string()))?;
            roots.add(root).map_err(|error| tls(error.to_string()))?;
        }
        // A joining host has no certificate yet. Every service except joining requires one.
        let verifier = WebPkiClientVerifier::builder(Arc::new(roots)).allow_unauthenticated();
        verifier.build().map_err(|error| tls(error.to_string()))
    }

    /// Returns whether a client certificate chain, leaf first, would be accepted now.
    #[must_use]
    pub fn accepts_client(&self, chain: &[CertificateDer<'_>]) -> bool {
        let (Some((leaf, rest)), Ok(verifier)) = (chain.split_first(), self.verifier()) else {
            return false;
        };
        verifier.verify_client_cert(leaf, rest, UnixTime::now()).is_ok()
    }

    /// Returns the mutual TLS configuration for connecting to a manager.
    #[must_use]
    pub fn client_config(&self) -> ClientTlsConfig {
        ClientTlsConfig::new()
            .identity(Identity::from_pem(&self.cert_pem, &self.key_pem))
            .ca_certificate(Certificate::from_pem(&self.roots_pem))
            .domain_name(MANAGER_NAME)
    }

    /// Returns all trusted roots as PEM.
    #[must_use]
    pub fn roots_pem(&self) -> &str {
        &self.roots_pem
    }

    /// Returns the digests of the trusted roots; see [`ca_digests`].
    #[must_use]
    pub fn trusted_roots(&self) -> Vec<String> {
        ca_digests(&self.roots_pem)
    }

    /// Returns the identity in the certificate.
    #[must_use]
    pub fn identity(&self) -> &NodeIdentity {
        &self.identity
    }

    /// Returns whether the certificate is within its validity period at `now`.
    #[must_use]
    pub fn is_valid(&self, now: SystemTime) -> bool {
        let life = self.expires_at.duration_since(self.issued_at).unwrap_or_default();
        // Certificates are backdated by their lifetime, and at least by `CLOCK_SKEW`.
        self.issued_at - life.max(CLOCK_SKEW) <= now && now < self.expires_at
    }

    /// Returns whether this is a worker's certificate that is not valid at `now`. Managers can
    /// issue their own.
    #[must_use]
    pub fn needs_readmission(&self, now: SystemTime) -> bool {
        self.identity.role == NodeRole::Worker && !self.is_valid(now)
    }

    /// Returns the time until renewal; see [`Self::renew_at`] for `jitter`. Returns zero if the
    /// certificate was issued by a clock that was ahead, which would otherwise delay its renewal.
    #[must_use]
    pub fn renew_in(&self, jitter: u32, now: SystemTime) -> Duration {
        match self.issued_at > now + CLOCK_SKEW {
            true => Duration::ZERO,
            false => self.renew_at(jitter).duration_since(now).unwrap_or_default(),
        }
    }

    /// Returns the expiry time.
    #[must_use]
    pub fn expires_at(&self) -> SystemTime {
        self.expires_at
    }

    /// Returns the renewal time, at 50 to 80% of the certificate's lifetime. `jitter`, from 0 to
    /// `u32::MAX`, selects the point in that range so that nodes do not all renew at once.
    #[must_use]
    pub fn renew_at(&self, jitter: u32) -> SystemTime {
        let fraction = f64::from(jitter) / f64::from(u32::MAX);
        let share = RENEWAL.start + (RENEWAL.end - RENEWAL.start) * fraction;
        let life = self.expires_at.duration_since(self.issued_at).unwrap_or_default();
        self.issued_at + life.mul_f64(share)
    }

    /// Writes the certificate to `dir`, replacing any previous certificate. The private key is
    /// encrypted if `data_key` is given.
    ///
    /// # Errors
    ///
    /// Returns an error if the file cannot be written.
    pub fn store(&self, dir: &Path, data_key: Option<&DataKey>) -> Result<(), CaError> {
        let key = match data_key {
            None => self.key_pem.clone(),
            Some(data_key) => seal_line(data_key, KEY_AAD, &self.key_pem),
        };
        let parts = [&key, &self.cert_pem, &self.roots_pem];
        let text: String = parts.iter().map(|part| format!("{}\n", part.trim())).collect();
        Ok(atomic::write(&dir.join(FILE), text)?)
    }

    /// Loads the certificate written by [`Self::store`], or returns `None` if there is none. An
    /// expired certificate is still returned so that the caller can renew it.
    ///
    /// # Errors
    ///
    /// Returns an error if the file is unreadable, its key and certificate do not match, it belongs
    /// to another cluster, or it cannot be decrypted with `data_key`.
    pub fn load(
        dir: &Path,
        cluster: &str,
        data_key: Option<&DataKey>,
    ) -> Result<Option<Self>, CaError> {
        let path = dir.join(FILE);
        let Some(mut text) = atomic::read(&path)? else { return Ok(None) };
        if is_sealed(&text) {
            let (key, rest) = text.split_once('\n').unwrap_or((&text, ""));
            let key = data_key.and_then(|data_key| open_line(data_key, KEY_AAD, key));
            let Some(key) = key else {
                let what = "its key is encrypted with another data key".to_owned();
                return Err(CaError::Damaged { path, what });
            };
            text = key + "\n" + rest;
        }
        let Some([key_pem, cert_pem, roots_pem]) = blocks(&text) else {
            let what = "it must contain a key, a certificate and a root CA".to_owned();
            return Err(CaError::Damaged { path, what });
        };
        let key = KeyPair::from_pem(key_pem)
            .map_err(|source| CaError::Unreadable { path: path.clone(), source })?;
        let (identity, validity) = inspect::check_node(&path, cert_pem, &key, cluster)?;
        Ok(Some(Self {
            cert_pem: cert_pem.to_owned(),
            key_pem: key_pem.to_owned(),
            roots_pem: roots_pem.to_owned(),
            identity,
            issued_at: validity.issued_at(),
            expires_at: validity.until,
        }))
    }
}

/// Splits concatenated PEM blocks into the key, the certificate and the roots.
fn blocks(text: &str) -> Option<[&str; 3]> {
    let begins: Vec<usize> = text.match_indices("-----BEGIN ").map(|(at, _)| at).collect();
    let [key, cert, roots, ..] = begins[..] else { return None };
    Some([&text[key..cert], &text[cert..roots], &text[roots..]])
}
