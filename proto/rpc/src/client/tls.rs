//! Authenticates a manager's API port, before the client sends its token.

use std::io;
use std::path::Path;
use std::sync::Arc;

use ring::digest::{SHA256, digest};
use tokio_rustls::TlsConnector;
use tokio_rustls::rustls::client::danger::{
    HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier,
};
use tokio_rustls::rustls::client::{verify_server_cert_signed_by_trust_anchor, verify_server_name};
use tokio_rustls::rustls::crypto::{self, WebPkiSupportedAlgorithms};
use tokio_rustls::rustls::pki_types::pem::PemObject as _;
use tokio_rustls::rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use tokio_rustls::rustls::server::ParsedCertificate;
use tokio_rustls::rustls::{
    CertificateError, ClientConfig, DigitallySignedStruct, Error, RootCertStore, SignatureScheme,
};

use super::ConnectError;

/// DNS name in the certificate for clients that pin the cluster CA. Only managers can obtain it.
pub const API_SERVER_NAME: &str = "api.shoal.internal";
const PIN_PREFIX: &str = "shoal-ca/";

/// Returns the ALPN entry with which a client requests a certificate signed by `root`. The entry is
/// never negotiated. Unlike a special server name, it leaves routing by SNI intact.
#[must_use]
pub fn pin_protocol(root: &CertificateDer<'_>) -> Vec<u8> {
    format!("{PIN_PREFIX}{}", hex::encode(digest(&SHA256, root))).into_bytes()
}

/// Trusts the CAs in `ca_file` for the host's name or, by default, only the root CA whose SHA-256
/// digest in hexadecimal is `ca_digest`.
pub(super) fn connector(
    ca_digest: &str,
    ca_file: Option<&Path>,
) -> Result<TlsConnector, ConnectError> {
    let provider = Arc::new(crypto::ring::default_provider());
    let algorithms = provider.signature_verification_algorithms;
    let builder = ClientConfig::builder_with_provider(provider);
    let builder = builder.with_safe_default_protocol_versions().map_err(ConnectError::Tls)?;
    let mut protocols = vec![b"h2".to_vec()];
    let builder = match ca_file {
        Some(path) => builder.with_root_certificates(
            read_roots(path).map_err(|cause| ConnectError::CaFile { path: path.into(), cause })?,
        ),
        None => {
            let pin = format!("{PIN_PREFIX}{ca_digest}").into_bytes();
            protocols.push(pin.clone());
            let verifier = Arc::new(PinnedRoot { pin, algorithms });
            builder.dangerous().with_custom_certificate_verifier(verifier)
        }
    };
    let mut config = builder.with_no_client_auth();
    config.alpn_protocols = protocols;
    Ok(Arc::new(config).into())
}

fn read_roots(path: &Path) -> io::Result<RootCertStore> {
    let (mut roots, pem) = (RootCertStore::empty(), std::fs::read(path)?);
    roots.add_parsable_certificates(CertificateDer::pem_slice_iter(&pem).map_while(Result::ok));
    if roots.is_empty() {
        return Err(io::Error::other("the file contains no PEM certificate"));
    }
    Ok(roots)
}

/// Finds the pinned root in the server's chain, and verifies the certificate against it alone.
#[derive(Debug)]
struct PinnedRoot {
    pin: Vec<u8>,
    algorithms: WebPkiSupportedAlgorithms,
}

impl ServerCertVerifier for PinnedRoot {
    fn verify_server_cert(
        &self,
        certificate: &CertificateDer<'_>,
        chain: &[CertificateDer<'_>],
        _host: &ServerName<'_>,
        _ocsp: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        let root = chain.iter().find(|root| pin_protocol(root) == self.pin);
        let mut roots = RootCertStore::empty();
        roots.add(root.ok_or(CertificateError::UnknownIssuer)?.clone())?;
        let parsed = ParsedCertificate::try_from(certificate)?;
        verify_server_cert_signed_by_trust_anchor(&parsed, &roots, &[], now, self.algorithms.all)?;
        // The same root signs the workers' certificates.
        let name = ServerName::try_from(API_SERVER_NAME).expect("the name is a valid DNS name");
        verify_server_name(&parsed, &name)?;
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        crypto::verify_tls12_signature(message, certificate, signature, &self.algorithms)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        crypto::verify_tls13_signature(message, certificate, signature, &self.algorithms)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.algorithms.supported_schemes()
    }
}
