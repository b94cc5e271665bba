//! Verifies the certificates of tasks.

use std::collections::BTreeMap;
use std::sync::{Arc, OnceLock, Weak};

use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::client::{verify_server_cert_signed_by_trust_anchor, verify_server_name};
use rustls::crypto::{self, WebPkiSupportedAlgorithms};
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::server::ParsedCertificate;
use rustls::{CertificateError, DigitallySignedStruct, Error, RootCertStore, SignatureScheme};
use shoal_lock::{Mutex, RwLock};

/// The CAs of the operating system. The proxy cannot open files, so the agent sends them.
static SYSTEM_ROOTS: RwLock<RootCertStore> = RwLock::new(RootCertStore { roots: Vec::new() });

/// Returns the CAs of the operating system in DER format. The first call reads and trusts them.
pub(crate) fn load_system_roots() -> &'static [Vec<u8>] {
    static LOADED: OnceLock<Vec<Vec<u8>>> = OnceLock::new();
    let roots: &Vec<Vec<u8>> = LOADED.get_or_init(|| {
        let found = rustls_native_certs::load_native_certs().certs;
        let roots = Vec::from_iter(found.iter().map(|root| root.to_vec()));
        set_system_roots(&roots);
        roots
    });
    roots
}

/// Replaces the CAs of the operating system, unless `roots` is empty.
pub(crate) fn set_system_roots(roots: &[Vec<u8>]) {
    if !roots.is_empty() {
        let mut store = RootCertStore::empty();
        store.add_parsable_certificates(roots.iter().map(|der| CertificateDer::from(&der[..])));
        *SYSTEM_ROOTS.write() = store;
    }
}

#[derive(Debug)]
pub(super) enum Verifier {
    /// Does not even parse the certificate, so that X.509 version 1 and short keys work.
    Unverified,
    System,
    /// Trusts the certificates of a file as CAs and, like curl, as the server's own.
    File {
        roots: RootCertStore,
        certificates: Vec<CertificateDer<'static>>,
    },
}

impl Verifier {
    /// Returns the verifier for a CA file. All routes with that file share it.
    pub(super) fn from_pem(pem: &str) -> Arc<Self> {
        static PARSED: Mutex<BTreeMap<String, Weak<Verifier>>> = Mutex::new(BTreeMap::new());
        let mut parsed = PARSED.lock();
        if let Some(verifier) = parsed.get(pem).and_then(Weak::upgrade) {
            return verifier;
        }
        let certificates: Vec<CertificateDer<'static>> =
            CertificateDer::pem_slice_iter(pem.as_bytes()).map_while(Result::ok).collect();
        let mut roots = RootCertStore::empty();
        roots.add_parsable_certificates(certificates.iter().cloned());
        let verifier = Arc::new(Self::File { roots, certificates });
        parsed.retain(|_, other| other.strong_count() > 0);
        parsed.insert(pem.to_owned(), Arc::downgrade(&verifier));
        verifier
    }
}

fn algorithms() -> WebPkiSupportedAlgorithms {
    crypto::ring::default_provider().signature_verification_algorithms
}

impl ServerCertVerifier for Verifier {
    fn verify_server_cert(
        &self,
        leaf: &CertificateDer<'_>,
        chain: &[CertificateDer<'_>],
        name: &ServerName<'_>,
        _ocsp_response: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        let system = SYSTEM_ROOTS.read();
        let (roots, is_pinned) = match self {
            Self::Unverified => return Ok(ServerCertVerified::assertion()),
            Self::System => (&*system, false),
            Self::File { roots, certificates } => {
                (roots, certificates.iter().any(|pinned| **pinned == **leaf))
            }
        };

        let leaf = ParsedCertificate::try_from(leaf)?;
        match verify_server_cert_signed_by_trust_anchor(&leaf, roots, chain, now, algorithms().all)
        {
            // `Other` covers the CA certificates of `openssl req -x509`. webpki checks the validity
            // period first.
            Err(Error::InvalidCertificate(
                CertificateError::UnknownIssuer | CertificateError::Other(_),
            )) if is_pinned => {}
            result => result?,
        }
        verify_server_name(&leaf, name)?;
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        match self {
            Self::Unverified => Ok(HandshakeSignatureValid::assertion()),
            _ => crypto::verify_tls12_signature(message, certificate, signature, &algorithms()),
        }
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        match self {
            Self::Unverified => Ok(HandshakeSignatureValid::assertion()),
            _ => crypto::verify_tls13_signature(message, certificate, signature, &algorithms()),
        }
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        algorithms().supported_schemes()
    }
}
