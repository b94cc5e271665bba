//! The signature policy: cosign public keys, and the repositories whose images each must sign.

use std::fmt;
use std::str::FromStr;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD as BASE64;
use ring::signature::{ECDSA_P256_SHA256_ASN1, UnparsedPublicKey};
use rustls_pki_types::SubjectPublicKeyInfoDer;
use rustls_pki_types::pem::PemObject as _;
use shoal_proto::spec::image_name::{CLUSTER, DOCKER_HUB, split_registry};

use super::reference::{Reference, ReferenceError};

/// What an ECDSA key of the curve P-256 begins with (RFC 5480, 2); the point follows.
const P256: [u8; 26] = [
    0x30, 0x59, 0x30, 0x13, 0x06, 0x07, 0x2a, 0x86, 0x48, 0xce, 0x3d, 0x02, 0x01, 0x06, 0x08, 0x2a,
    0x86, 0x48, 0xce, 0x3d, 0x03, 0x01, 0x07, 0x03, 0x42, 0x00,
];

/// A key that cosign makes: `cosign.pub`.
#[derive(Clone, PartialEq, Eq)]
pub struct PublicKey(Vec<u8>);

/// Not such a key.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("it is no public key as cosign makes it: PEM, of the curve P-256")]
pub struct KeyError;

impl PublicKey {
    /// Reads one, as PEM.
    ///
    /// # Errors
    ///
    /// When it is none, or of another kind.
    pub fn read(pem: &[u8]) -> Result<Self, KeyError> {
        let key = SubjectPublicKeyInfoDer::from_pem_slice(pem).map_err(|_| KeyError)?;
        let point = key.as_ref().strip_prefix(&P256).ok_or(KeyError)?;
        Ok(Self(point.to_vec()))
    }

    pub(crate) fn has_signed(&self, message: &[u8], signature: &str) -> bool {
        let key = UnparsedPublicKey::new(&ECDSA_P256_SHA256_ASN1, &self.0);
        BASE64.decode(signature).is_ok_and(|signature| key.verify(message, &signature).is_ok())
    }
}

impl fmt::Debug for PublicKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("PublicKey")
    }
}

/// A repository, all below a name, or a whole registry: `nginx`, `registry.lan/team`, `registry.lan`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Scope {
    registry: String,
    /// Empty: everything there.
    name: String,
}

impl FromStr for Scope {
    type Err = ReferenceError;

    fn from_str(text: &str) -> Result<Self, ReferenceError> {
        let is_registry = !text.contains('/')
            && (text.contains(['.', ':']) || [CLUSTER, "localhost"].contains(&text));
        let whole = if is_registry { format!("{text}/all") } else { text.to_owned() };
        let reference: Reference = whole.parse()?;
        // `docker.io/team` stands for all of the team's.
        let (registry, name) = split_registry(&whole);
        let is_top = registry == DOCKER_HUB && text.contains('/') && !name.contains('/');
        let name = if is_top { name.to_owned() } else { reference.repository().to_owned() };
        let name = if is_registry { String::new() } else { name };
        Ok(Self { registry: reference.registry().to_owned(), name })
    }
}

impl Scope {
    fn has(&self, image: &Reference) -> bool {
        let below = image.repository().strip_prefix(&self.name);
        let is_below = below
            .is_some_and(|rest| self.name.is_empty() || rest.is_empty() || rest.starts_with('/'));
        image.registry() == self.registry && is_below
    }
}

/// Whose signatures images need: the narrowest scope counts, and without keys there nobody's.
pub type Signers = Vec<(Scope, Vec<PublicKey>)>;

/// The keys one of which has to have signed an image; none when it needs no signature.
pub(crate) fn keys<'a>(signers: &'a Signers, image: &Reference) -> &'a [PublicKey] {
    let fit = signers.iter().filter(|(scope, _)| scope.has(image));
    fit.max_by_key(|(scope, _)| scope.name.len()).map_or(&[], |(_, keys)| keys)
}
