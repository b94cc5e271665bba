//! Selects a certificate by the server name that the client requests.

use std::collections::HashMap;
use std::sync::Arc;

use rustls::ServerConfig;
use rustls::crypto::ring::{Ticketer, default_provider};
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::server::{ClientHello, ResolvesServerCert};
use rustls::sign::CertifiedKey;
use shoal_lock::RwLock;
use tokio_rustls::TlsAcceptor;

use super::route_table::find_host;
use super::{CertificatePem, ConfigError};

const FALLBACK_SUBJECT: &str = "Shoal ingress fallback certificate";

#[derive(Debug)]
pub(super) struct Certificates {
    hosts: RwLock<HashMap<String, Arc<CertifiedKey>>>,
    /// Serves clients that verify nothing, such as health checks and redirected ACME challenges.
    /// It is self-signed and valid for no real host, so every other client rejects it.
    fallback: Arc<CertifiedKey>,
}

impl Certificates {
    pub(super) fn new() -> Result<Self, rustls::Error> {
        let (certificate, key) =
            self_signed().map_err(|error| rustls::Error::General(error.to_string()))?;
        let fallback = CertifiedKey::from_der(vec![certificate], key, &default_provider())?;
        Ok(Self { hosts: RwLock::default(), fallback: Arc::new(fallback) })
    }

    pub(super) fn set(
        &self,
        host: String,
        pem: Option<&CertificatePem>,
    ) -> Result<(), ConfigError> {
        let Some(pem) = pem else {
            self.hosts.write().remove(&host);
            return Ok(());
        };
        let chain =
            CertificateDer::pem_slice_iter(pem.chain.as_bytes()).collect::<Result<_, _>>()?;
        let key = PrivateKeyDer::from_pem_slice(pem.key.as_bytes())?;
        let certified = CertifiedKey::from_der(chain, key, &default_provider())?;
        self.hosts.write().insert(host, Arc::new(certified));
        Ok(())
    }
}

impl ResolvesServerCert for Certificates {
    fn resolve(&self, hello: ClientHello<'_>) -> Option<Arc<CertifiedKey>> {
        let certificates = self.hosts.read();
        let named = hello.server_name().and_then(|name| find_host(&certificates, name));
        Some(named.unwrap_or(&self.fallback).clone())
    }
}

fn self_signed() -> Result<(CertificateDer<'static>, PrivateKeyDer<'static>), rcgen::Error> {
    let key = rcgen::KeyPair::generate()?;
    let mut params = rcgen::CertificateParams::new(vec!["fallback.invalid".to_owned()])?;
    params.distinguished_name.push(rcgen::DnType::CommonName, FALLBACK_SUBJECT);
    Ok((params.self_signed(&key)?.der().clone(), PrivateKeyDer::Pkcs8(key.serialize_der().into())))
}

pub(super) fn acceptor(certificates: Arc<Certificates>) -> Result<TlsAcceptor, rustls::Error> {
    let mut config = ServerConfig::builder_with_provider(Arc::new(default_provider()))
        .with_safe_default_protocol_versions()?
        .with_no_client_auth()
        .with_cert_resolver(certificates);
    config.alpn_protocols = vec![b"h2".to_vec(), b"http/1.1".to_vec(), b"http/1.0".to_vec()];
    config.ticketer = Ticketer::new()?;
    Ok(Arc::new(config).into())
}
