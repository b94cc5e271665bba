//! The signature policy: cosign public keys, and the repositories whose images each must sign.

use std::str::FromStr;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD as BASE64;
pub use shoal_proto::public_key::{KeyError, PublicKey};
use shoal_proto::spec::image_name::{CLUSTER, DOCKER_HUB, split_registry};

use super::reference::{Reference, ReferenceError};

/// Returns whether `signature`, in Base64 as cosign stores it, is the signature of `message` by `key`.
pub(crate) fn has_signed(key: &PublicKey, message: &[u8], signature: &str) -> bool {
    BASE64.decode(signature).is_ok_and(|signature| key.has_signed(message, &signature))
}

/// The scope of a signature policy: a repository (`nginx`), a namespace (`registry.lan/team`) or a
/// registry (`registry.lan`).
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Scope {
    registry: String,
    /// The repository or namespace. Empty for the whole registry.
    name: String,
}

impl FromStr for Scope {
    type Err = ReferenceError;

    fn from_str(text: &str) -> Result<Self, ReferenceError> {
        let is_registry = !text.contains('/')
            && (text.contains(['.', ':']) || [CLUSTER, "localhost"].contains(&text));
        // A registry alone is not a reference, so add a placeholder repository.
        let whole = if is_registry { format!("{text}/all") } else { text.to_owned() };
        let reference: Reference = whole.parse()?;
        // `docker.io/team` means the `team` namespace, not `library/team`.
        let (registry, name) = split_registry(&whole);
        let is_hub_namespace = registry == DOCKER_HUB && text.contains('/') && !name.contains('/');
        let name = if is_registry {
            String::new()
        } else if is_hub_namespace {
            name.to_owned()
        } else {
            reference.repository().to_owned()
        };
        Ok(Self { registry: reference.registry().to_owned(), name })
    }
}

impl Scope {
    fn contains(&self, image: &Reference) -> bool {
        let below = image.repository().strip_prefix(&self.name);
        let is_below = below
            .is_some_and(|rest| self.name.is_empty() || rest.is_empty() || rest.starts_with('/'));
        image.registry() == self.registry && is_below
    }
}

/// Trusted signing keys by scope. The most specific scope applies, and an empty key list means that
/// no signature is required.
pub type Signers = Vec<(Scope, Vec<PublicKey>)>;

/// Returns the keys of which one must have signed `image`. Empty if no signature is required.
pub(crate) fn keys<'a>(signers: &'a Signers, image: &Reference) -> &'a [PublicKey] {
    let fit = signers.iter().filter(|(scope, _)| scope.contains(image));
    fit.max_by_key(|(scope, _)| scope.name.len()).map_or(&[], |(_, keys)| keys)
}
