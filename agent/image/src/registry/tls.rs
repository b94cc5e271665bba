//! TLS configuration that trusts the system CAs and the certificates configured for a registry.

use std::path::Path;
use std::sync::Arc;

use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::client::{WebPkiServerVerifier, verify_server_name};
use rustls::crypto::CryptoProvider;
use rustls::server::ParsedCertificate;
use rustls::{
    CertificateError, ClientConfig, DigitallySignedStruct, Error, RootCertStore, SignatureScheme,
};
use rustls_pki_types::pem::PemObject;
use rustls_pki_types::{CertificateDer, PrivateKeyDer, ServerName, UnixTime};

use super::RegistryError;
use super::config::{ClientCertificate, TlsFiles};

/// Builds a TLS config with the system and configured CAs, and the client certificate if there is
/// one.
///
/// # Errors
///
/// Fails if a file cannot be read or is not valid PEM.
pub fn config(trust: &TlsFiles) -> Result<ClientConfig, RegistryError> {
    let mut roots = RootCertStore::empty();
    let (added, _) =
        roots.add_parsable_certificates(rustls_native_certs::load_native_certs().certs);
    if added == 0 {
        // A host without ca-certificates can still reach public registries.
        roots.extend(webpki_roots::TLS_SERVER_ROOTS.iter().cloned());
    }
    let pinned = add_authorities(&mut roots, trust)?;

    let provider = Arc::new(rustls::crypto::ring::default_provider());
    let verifier = Verifier::new(roots, pinned, &provider);
    let builder = ClientConfig::builder_with_provider(provider)
        .with_safe_default_protocol_versions()
        .expect("ring's provider has the default versions")
        .dangerous()
        .with_custom_certificate_verifier(Arc::new(verifier));

    let mut tls = match &trust.client_cert {
        None => builder.with_no_client_auth(),
        Some(ClientCertificate { certificate, key }) => {
            let chain = CertificateDer::pem_file_iter(certificate)
                .and_then(Iterator::collect::<Result<Vec<_>, _>>)
                .map_err(|error| cert_file_error(certificate, error.to_string()))?;
            let private_key = PrivateKeyDer::from_pem_file(key);
            let private_key =
                private_key.map_err(|error| cert_file_error(key, error.to_string()))?;
            let built = builder.with_client_auth_cert(chain, private_key);
            built.map_err(|error| cert_file_error(certificate, error.to_string()))?
        }
    };

    // Use HTTP/1.1 so that each layer has its own connection and flow control window.
    tls.alpn_protocols = vec![b"http/1.1".to_vec()];
    Ok(tls)
}

/// Adds the configured CA certificates to `roots` and returns them.
fn add_authorities(
    roots: &mut RootCertStore,
    trust: &TlsFiles,
) -> Result<Vec<CertificateDer<'static>>, RegistryError> {
    let mut pinned = Vec::new();
    for path in &trust.authorities {
        let invalid = |reason: String| cert_file_error(path, reason);
        let before = pinned.len();
        for certificate in
            CertificateDer::pem_file_iter(path).map_err(|e| invalid(e.to_string()))?
        {
            let certificate = certificate.map_err(|e| invalid(e.to_string()))?;
            roots.add(certificate.clone()).map_err(|e| invalid(e.to_string()))?;
            pinned.push(certificate);
        }
        if pinned.len() == before {
            return Err(invalid("no PEM certificate found".to_owned()));
        }
    }
    Ok(pinned)
}

fn cert_file_error(path: &Path, reason: String) -> RegistryError {
    RegistryError::CaFile { path: path.to_owned(), reason }
}

/// Returns whether the server presented a CA certificate, as created by `openssl req -x509`. The
/// error kind is not exposed, but its message is stable.
pub(super) fn is_authority(error: &CertificateError) -> bool {
    matches!(error, CertificateError::Other(other) if other.to_string() == "CaUsedAsEndEntity")
}

/// A verifier that accepts CA-signed certificates and, like curl, a server certificate that is
/// configured directly.
#[derive(Debug)]
struct Verifier {
    authorities: Arc<WebPkiServerVerifier>,
    pinned: Vec<CertificateDer<'static>>,
}

impl Verifier {
    fn new(
        authorities: RootCertStore,
        pinned: Vec<CertificateDer<'static>>,
        provider: &Arc<CryptoProvider>,
    ) -> Self {
        let provider = Arc::clone(provider);
        let built =
            WebPkiServerVerifier::builder_with_provider(Arc::new(authorities), provider).build();
        Self {
            authorities: built.expect("the root store is not empty and there are no CRLs"),
            pinned,
        }
    }
}

impl ServerCertVerifier for Verifier {
    fn verify_server_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        server_name: &ServerName<'_>,
        ocsp_response: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        let verified = self.authorities.verify_server_cert(
            end_entity,
            intermediates,
            server_name,
            ocsp_response,
            now,
        );

        let lacks_issuer = |error: &CertificateError| {
            matches!(error, CertificateError::UnknownIssuer) || is_authority(error)
        };
        match &verified {
            // webpki checks the validity period before the issuer, so only the name remains to be
            // verified.
            Err(Error::InvalidCertificate(error))
                if lacks_issuer(error)
                    && self.pinned.iter().any(|pinned| **pinned == **end_entity) =>
            {
                verify_server_name(&ParsedCertificate::try_from(end_entity)?, server_name)?;
                Ok(ServerCertVerified::assertion())
            }
            _ => verified,
        }
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        cert: &CertificateDer<'_>,
        dss: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.authorities.verify_tls12_signature(message, cert, dss)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        cert: &CertificateDer<'_>,
        dss: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.authorities.verify_tls13_signature(message, cert, dss)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.authorities.supported_verify_schemes()
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use rcgen::{BasicConstraints, CertificateParams, IsCa, KeyPair};

    use super::*;

    /// Generates a self-signed CA certificate like `openssl req -x509`.
    fn self_signed() -> CertificateDer<'static> {
        let mut params = CertificateParams::new(vec!["10.0.0.1".to_owned()]).unwrap();
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        params.not_after = rcgen::date_time_ymd(2030, 1, 1);
        params.self_signed(&KeyPair::generate().unwrap()).unwrap().der().clone()
    }

    #[test]
    fn pinned_certificate_is_checked_for_name_and_expiry() {
        let (own, other) = (self_signed(), self_signed());
        let mut roots = RootCertStore::empty();
        roots.add(own.clone()).unwrap();
        let provider = Arc::new(rustls::crypto::ring::default_provider());
        let verifier = Verifier::new(roots, vec![own.clone()], &provider);
        let verify = |presented: &CertificateDer<'static>, name: &'static str, year: u64| {
            let name = ServerName::try_from(name).unwrap();
            let now = Duration::from_secs((year - 1970) * 31_557_600);
            let now = UnixTime::since_unix_epoch(now);
            verifier.verify_server_cert(presented, &[], &name, &[], now)
        };
        verify(&own, "10.0.0.1", 2026).unwrap();
        for (presented, name, year) in
            [(&own, "10.0.0.2", 2026), (&own, "10.0.0.1", 2032), (&other, "10.0.0.1", 2026)]
        {
            assert!(verify(presented, name, year).is_err(), "{name} {year}");
        }
    }
}
