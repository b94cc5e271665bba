//! The certificate of a routed host. See [`crate::ingress::certificates`].

use std::collections::BTreeMap;
use std::sync::Arc;

use shoal_proto::CertificateId;
use shoal_proto::v1::{CertificateStatus, DnsChallenge, HostCertificate, KeyPairPem, ObjectKind};

use super::{ConvertError, Key, Meta, Store};

/// A host's certificate and the state of its renewal.
#[derive(Debug, Clone, PartialEq)]
pub struct Certificate {
    /// The record's ID.
    pub id: CertificateId,
    /// Version and timestamps.
    pub meta: Meta,
    /// The state that users may see.
    pub status: CertificateStatus,
    /// The current certificate and its key. A failed attempt leaves them in place.
    pub pem: Option<KeyPairPem>,
    /// Identifies the ACME directory or the secret versions to obtain the certificate from.
    pub source: String,
    /// Key authorizations of pending HTTP-01 challenges, by token.
    pub challenges: BTreeMap<String, String>,
    /// The TXT records of DNS-01 challenges that may still exist.
    pub dns_challenges: Vec<DnsChallenge>,
    /// Number of attempts that the CA has rejected since the last success.
    pub rejections: u32,
    /// Whether the host has no route at present, or uses a shared wildcard certificate.
    pub unused: bool,
}

impl Store {
    /// Returns the certificates of all hosts.
    pub fn certificates(&self) -> impl Iterator<Item = &Arc<Certificate>> {
        self.tables.certificates.values()
    }

    /// Returns the certificate with the given ID.
    #[must_use]
    pub fn certificate(&self, id: CertificateId) -> Option<&Arc<Certificate>> {
        self.tables.certificates.get(&id)
    }

    /// Returns the certificate of a host name or wildcard.
    #[must_use]
    pub fn certificate_by_host(&self, host: &str) -> Option<&Arc<Certificate>> {
        match self.claims.name(ObjectKind::Certificate, host)? {
            Key::Certificate(id) => self.certificate(id),
            _ => None,
        }
    }
}

impl From<&Certificate> for HostCertificate {
    fn from(certificate: &Certificate) -> Self {
        Self {
            id: certificate.id.to_string(),
            meta: Some((&certificate.meta).into()),
            status: Some(certificate.status.clone()),
            pem: certificate.pem.clone(),
            source: certificate.source.clone(),
            challenges: certificate.challenges.clone(),
            dns_challenges: certificate.dns_challenges.clone(),
            rejections: certificate.rejections,
            unused: certificate.unused,
        }
    }
}

impl TryFrom<HostCertificate> for Certificate {
    type Error = ConvertError;

    fn try_from(certificate: HostCertificate) -> Result<Self, ConvertError> {
        Ok(Self {
            id: certificate.id.parse()?,
            meta: certificate.meta.into(),
            status: certificate.status.unwrap_or_default(),
            pem: certificate.pem,
            source: certificate.source,
            challenges: certificate.challenges,
            dns_challenges: certificate.dns_challenges,
            rejections: certificate.rejections,
            unused: certificate.unused,
        })
    }
}
