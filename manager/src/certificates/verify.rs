//! Checks a certificate before it replaces the one that the nodes serve.

use std::time::SystemTime;

use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::sign::CertifiedKey;
use shoal_core::ingress::certificates::IssuedCertificate;
use shoal_proto::v1::KeyPairPem;
use x509_parser::extensions::GeneralName;

/// Maximum size of a chain or key. Every node holds a copy per host.
const MAX_PEM_BYTES: usize = 32 << 10;
const MAX_ISSUER_CHARS: usize = 64;

#[derive(Debug, PartialEq, thiserror::Error)]
pub(super) enum VerifyError {
    #[error("it is larger than 32 KiB")]
    TooLarge,
    #[error("it has no valid certificate in PEM format")]
    NoCertificate,
    #[error("it has no unencrypted private key in PEM format")]
    NoKey,
    #[error("the private key is unsupported or does not belong to the first certificate")]
    WrongKey,
    #[error("the certificate's subject alternative names do not include {0}")]
    WrongHost(String),
    #[error("the certificate has expired")]
    Expired,
    #[error(
        "the certificate is also valid for the dashboard's domain, so workers must not hold it"
    )]
    CoversDashboard,
}

pub(super) fn verify(
    pem: KeyPairPem,
    host: &str,
    now: SystemTime,
) -> Result<IssuedCertificate, VerifyError> {
    if pem.chain.len().max(pem.key.len()) > MAX_PEM_BYTES {
        return Err(VerifyError::TooLarge);
    }

    let chain = CertificateDer::pem_slice_iter(pem.chain.as_bytes()).collect::<Result<Vec<_>, _>>();
    let chain = chain.unwrap_or_default();
    let leaf = chain.first().and_then(|der| x509_parser::parse_x509_certificate(der).ok());
    let (_, leaf) = leaf.ok_or(VerifyError::NoCertificate)?;
    let key = PrivateKeyDer::from_pem_slice(pem.key.as_bytes()).map_err(|_| VerifyError::NoKey)?;
    CertifiedKey::from_der(chain.clone(), key, &rustls::crypto::ring::default_provider())
        .map_err(|_| VerifyError::WrongKey)?;

    let names = leaf.subject_alternative_name().ok().flatten();
    let mut names = names.iter().flat_map(|names| &names.value.general_names);
    if !names.any(|name| matches!(name, GeneralName::DNSName(name) if covers(name, host))) {
        return Err(VerifyError::WrongHost(host.to_owned()));
    }
    let not_after = SystemTime::from(leaf.validity().not_after.to_datetime());
    if not_after <= now {
        return Err(VerifyError::Expired);
    }

    let issuer = leaf.issuer().iter_common_name().find_map(|name| name.as_str().ok());
    let issuer = issuer.unwrap_or_default().chars().filter(|c| !c.is_control());
    Ok(IssuedCertificate {
        issuer: issuer.take(MAX_ISSUER_CHARS).collect(),
        pem,
        not_after,
        dns_provider: None,
    })
}

/// Returns whether a name in a certificate is valid for `host` (RFC 9525, section 6.3).
fn covers(name: &str, host: &str) -> bool {
    match (name.strip_prefix("*."), host.split_once('.')) {
        (Some(domain), Some((_, parent))) => domain.eq_ignore_ascii_case(parent),
        _ => name.eq_ignore_ascii_case(host),
    }
}

#[cfg(test)]
mod tests {
    use super::super::internal_ca::{create_root, issue};
    use super::*;

    #[test]
    fn accepts_only_a_current_certificate_for_the_host_with_its_key() {
        let now = SystemTime::now();
        let root = create_root("test", now).unwrap();
        let pem = issue(&root, "*.shop.lan", now).unwrap();
        let issued = verify(pem.clone(), "a.shop.lan", now).unwrap();
        assert_eq!(issued.issuer, "Shoal internal CA test");
        let error = |chain: &str, key: &str, host, at| {
            verify(KeyPairPem { chain: chain.to_owned(), key: key.to_owned() }, host, at).err()
        };
        let (both, host) = (format!("{}{}", pem.key, pem.chain), "*.shop.lan");
        assert_eq!(error(&both, &both, host, now), None);
        assert_eq!(error(&both, &both, host, issued.not_after), Some(VerifyError::Expired));
        assert_eq!(error(&both, &root.key, host, now), Some(VerifyError::WrongKey));
        assert_eq!(error(&both, &pem.chain, host, now), Some(VerifyError::NoKey));
        assert_eq!(error(&pem.key, &both, host, now), Some(VerifyError::NoCertificate));
        for other in ["shop.lan", "a.b.shop.lan"] {
            assert_eq!(error(&both, &both, other, now), Some(VerifyError::WrongHost(other.into())));
        }
    }
}
