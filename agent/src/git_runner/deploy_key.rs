//! Generates Ed25519 keys in the format of OpenSSH's PROTOCOL.key. `ssh-keygen` would write the
//! private key to a file.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use ring::error::Unspecified;
use ring::rand::SystemRandom;
use ring::signature::{Ed25519KeyPair, KeyPair as _};
use shoal_manager::git::DeployKey;

const KEY_TYPE: &str = "ssh-ed25519";
const PEM_LABEL: &str = "OPENSSH PRIVATE KEY";
/// The block size to which an unencrypted key is padded.
const BLOCK_BYTES: usize = 8;

pub(super) fn generate(comment: &str) -> Result<DeployKey, Unspecified> {
    let seed: [u8; 32] = ring::rand::generate(&SystemRandom::new())?.expose();
    let pair = Ed25519KeyPair::from_seed_unchecked(&seed)?;
    let point = pair.public_key().as_ref();
    let public = strings(&[KEY_TYPE.as_bytes(), point]);
    // Two equal check integers precede the key.
    let mut private = vec![0; 8];
    private.extend(&public);
    private.extend(strings(&[&[&seed[..], point].concat(), comment.as_bytes()]));
    let padding = private.len().next_multiple_of(BLOCK_BYTES) - private.len();
    private.extend((1_u8..).take(padding));
    // The header has the cipher, the key derivation with its options, and the number of keys.
    let mut file = b"openssh-key-v1\0".to_vec();
    file.extend(strings(&[b"none", b"none", b""]));
    file.extend(1_u32.to_be_bytes());
    file.extend(strings(&[&public, &private]));
    let (file, public) = (STANDARD.encode(file), STANDARD.encode(public));
    Ok(DeployKey {
        private: format!("-----BEGIN {PEM_LABEL}-----\n{file}\n-----END {PEM_LABEL}-----\n"),
        public: format!("{KEY_TYPE} {public} {comment}"),
    })
}

/// Encodes each value with its length (RFC 4251, section 5).
fn strings(values: &[&[u8]]) -> Vec<u8> {
    values
        .iter()
        .flat_map(|&value| [&(value.len() as u32).to_be_bytes()[..], value].concat())
        .collect()
}
