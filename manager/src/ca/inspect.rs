//! Parses certificates and checks them against their keys.

use std::path::Path;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use rcgen::KeyPair;
use shoal_rpc::identity::{IdentityError, NodeIdentity};
use x509_parser::certificate::X509Certificate;
use x509_parser::pem::parse_x509_pem;
use x509_parser::x509::AttributeTypeAndValue;

use super::{CLOCK_SKEW, CaError, ROOT_NAME};

/// An invalid certificate subject. Callers prefix the message with "the certificate".
#[derive(Debug, thiserror::Error)]
enum SubjectError {
    #[error("has no {0} in its subject")]
    Missing(&'static str),
    #[error(transparent)]
    Identity(#[from] IdentityError),
}

fn cluster(certificate: &X509Certificate<'_>) -> Result<String, SubjectError> {
    text(certificate.subject().iter_organization().next(), "cluster")
}

fn text(
    attribute: Option<&AttributeTypeAndValue<'_>>,
    what: &'static str,
) -> Result<String, SubjectError> {
    attribute
        .and_then(|attribute| attribute.as_str().ok())
        .map(str::to_owned)
        .ok_or(SubjectError::Missing(what))
}

/// Checks that a stored root certificate matches its key and cluster.
pub(super) fn check_root(
    path: &Path,
    pem: &str,
    key: &KeyPair,
    cluster_id: &str,
) -> Result<(), CaError> {
    let found = parse(path, pem, key, |certificate| {
        let name = text(certificate.subject().iter_common_name().next(), "root");
        // A root supplied by the operator contains no cluster ID.
        Ok(match name.as_deref() {
            Ok(ROOT_NAME) => Some(cluster(certificate)?),
            _ => None,
        })
    })?;
    found.map_or(Ok(()), |found| check_cluster(path, found, cluster_id))
}

/// Checks that an operator-supplied root matches its key, is a CA and has not expired.
pub(super) fn check_authority(pem: &str, key: &KeyPair, now: SystemTime) -> Result<(), CaError> {
    let (_, block) = parse_x509_pem(pem.as_bytes())
        .map_err(|error| CaError::Root(format!("cannot be read: {error}")))?;
    let certificate =
        block.parse_x509().map_err(|error| CaError::Root(format!("cannot be read: {error}")))?;
    let refuse = |what: &str| Err(CaError::Root(what.to_owned()));
    if *certificate.public_key().subject_public_key.data != *key.public_key_raw() {
        return refuse("does not match its private key");
    }
    if !certificate.is_ca() {
        return refuse("is not a certificate authority: its basic constraints lack CA:TRUE");
    }
    if system_time(certificate.validity().not_after.timestamp()) <= now {
        return refuse("has expired");
    }
    Ok(())
}

/// Checks that a node certificate matches its key and cluster, and returns its identity and
/// validity.
pub(super) fn check_node(
    path: &Path,
    pem: &str,
    key: &KeyPair,
    cluster_id: &str,
) -> Result<(NodeIdentity, Validity), CaError> {
    let (identity, validity) = parse(path, pem, key, |certificate| {
        let validity = certificate.validity();
        let from = system_time(validity.not_before.timestamp());
        let until = system_time(validity.not_after.timestamp());
        Ok((NodeIdentity::from_certificate(certificate)?, Validity { from, until }))
    })?;
    check_cluster(path, identity.cluster.clone(), cluster_id)?;
    Ok((identity, validity))
}

/// A certificate's validity period.
pub(super) struct Validity {
    pub(super) from: SystemTime,
    pub(super) until: SystemTime,
}

impl Validity {
    /// Returns the signing time by undoing the backdating in `set_validity`.
    pub(super) fn issued_at(&self) -> SystemTime {
        let life = self.until.duration_since(self.from).unwrap_or_default();
        self.from + (life / 2).max(CLOCK_SKEW)
    }
}

fn parse<T>(
    path: &Path,
    pem: &str,
    key: &KeyPair,
    extract: impl FnOnce(&X509Certificate<'_>) -> Result<T, SubjectError>,
) -> Result<T, CaError> {
    let damaged = |what: String| CaError::Damaged { path: path.to_owned(), what };
    let (_, block) = parse_x509_pem(pem.as_bytes()).map_err(|error| damaged(error.to_string()))?;
    let certificate = block.parse_x509().map_err(|error| damaged(error.to_string()))?;
    if *certificate.public_key().subject_public_key.data != *key.public_key_raw() {
        return Err(CaError::KeyMismatch { path: path.to_owned() });
    }
    extract(&certificate).map_err(|what| damaged(format!("the certificate {what}")))
}

fn check_cluster(path: &Path, found: String, wanted: &str) -> Result<(), CaError> {
    if found == wanted {
        return Ok(());
    }
    Err(CaError::OtherCluster { path: path.to_owned(), found, wanted: wanted.to_owned() })
}

/// Converts a Unix timestamp, clamping negative values to the epoch.
fn system_time(seconds: i64) -> SystemTime {
    UNIX_EPOCH + Duration::from_secs(u64::try_from(seconds).unwrap_or(0))
}
