//! The cryptography of a readmission: a worker whose certificate is not valid signs its request for
//! another with the key of its last session. `shoal_core::node` decides whether that key counts.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD as BASE64;
use rcgen::{KeyPair, SigningKey as _};
use ring::signature::{ECDSA_P256_SHA256_ASN1, UnparsedPublicKey};
use shoal_proto::Timestamp;
use shoal_proto::v1::{ReadmissionProof, SessionCertificate};
use x509_parser::time::ASN1Time;

use super::{CaError, NodeCertificate, NodeKey};

/// Size of an uncompressed P-256 public key. A node chooses its key, so others are not stored.
const PUBLIC_KEY_BYTES: usize = 65;

impl NodeCertificate {
    /// Signs the request for `new_key` with this certificate's key.
    ///
    /// # Errors
    ///
    /// Returns an error if this certificate's key cannot be parsed or cannot sign.
    pub fn readmission_proof(&self, new_key: &NodeKey) -> Result<ReadmissionProof, CaError> {
        let message = signed_text(new_key.request_pem());
        let signature = KeyPair::from_pem(&self.key_pem)?.sign(message.as_bytes())?;
        Ok(ReadmissionProof { node_id: self.identity.node.to_string(), signature })
    }
}

/// Returns whether the holder of the Base64 `public_key` has signed the request `csr_pem`.
pub(crate) fn is_signed_by(public_key: &str, csr_pem: &str, proof: &ReadmissionProof) -> bool {
    let Ok(public_key) = BASE64.decode(public_key) else { return false };
    let public_key = UnparsedPublicKey::new(&ECDSA_P256_SHA256_ASN1, public_key);
    public_key.verify(signed_text(csr_pem).as_bytes(), &proof.signature).is_ok()
}

/// Describes a DER certificate that a TLS handshake has verified.
pub(crate) fn session_certificate(der: &[u8]) -> Option<SessionCertificate> {
    let (_, certificate) = x509_parser::parse_x509_certificate(der).ok()?;
    let public_key: &[u8] = &certificate.public_key().subject_public_key.data;
    if public_key.len() != PUBLIC_KEY_BYTES {
        return None;
    }

    let stamp = |time: ASN1Time| Timestamp { seconds: time.timestamp(), nanos: 0 };
    Some(SessionCertificate {
        not_before: Some(stamp(certificate.validity().not_before)),
        not_after: Some(stamp(certificate.validity().not_after)),
        public_key: BASE64.encode(public_key),
        readmitted_at: None,
    })
}

/// The prefix keeps a signature from a TLS handshake from serving as a proof.
fn signed_text(csr_pem: &str) -> String {
    format!("shoal readmission\n{csr_pem}")
}
