//! Encryption at rest for the Raft log and snapshots, using XChaCha20-Poly1305
//! (draft-irtf-cfrg-xchacha). Each ciphertext is prefixed with a random nonce; at 192 bits, no
//! counter is needed.
//!
//! Associated data binds each ciphertext to its location, so ciphertexts cannot be swapped.
//!
//! This is a separate crate so that debug builds can optimize it: the cipher is generic and is
//! compiled in the crate that uses it. Unoptimized, it blocks the manager for one second per three
//! megabytes of log.

use std::fmt;

use chacha20poly1305::aead::{Aead, AeadCore, OsRng, Payload};
use chacha20poly1305::{Key, KeyInit, XChaCha20Poly1305, XNonce};

const NONCE_LEN: usize = 24;

/// A 256-bit data encryption key.
#[derive(Clone)]
pub struct DataKey(XChaCha20Poly1305, [u8; 32]);

/// Error returned when decryption fails because of a wrong key, wrong associated data or
/// corruption.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("decryption failed: wrong key or corrupt data")]
pub struct SealError;

impl DataKey {
    /// Generates a random key.
    #[must_use]
    pub fn generate() -> Self {
        Self::from_bytes(XChaCha20Poly1305::generate_key(&mut OsRng).into())
    }

    /// Creates a key from raw bytes.
    #[must_use]
    pub fn from_bytes(bytes: [u8; 32]) -> Self {
        Self(XChaCha20Poly1305::new(Key::from_slice(&bytes)), bytes)
    }

    /// Returns the raw key bytes.
    #[must_use]
    pub fn bytes(&self) -> &[u8; 32] {
        &self.1
    }

    /// Encrypts `plain` with `aad` as associated data.
    #[must_use]
    pub fn seal(&self, aad: &[u8], plain: &[u8]) -> Vec<u8> {
        let nonce = XChaCha20Poly1305::generate_nonce(&mut OsRng);
        let payload = Payload { msg: plain, aad };
        let cipher = self.0.encrypt(&nonce, payload);
        let cipher = cipher.expect("encryption cannot fail for inputs below 256 GiB");
        [nonce.as_slice(), &cipher].concat()
    }

    /// Decrypts the output of [`Self::seal`].
    ///
    /// # Errors
    ///
    /// Returns an error if the key or associated data differs, or the ciphertext is corrupt.
    pub fn open(&self, aad: &[u8], sealed: &[u8]) -> Result<Vec<u8>, SealError> {
        let (nonce, cipher) = sealed.split_at_checked(NONCE_LEN).ok_or(SealError)?;
        let payload = Payload { msg: cipher, aad };
        self.0.decrypt(XNonce::from_slice(nonce), payload).map_err(|_| SealError)
    }
}

impl fmt::Debug for DataKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("DataKey(…)")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn decryption_requires_same_key_and_associated_data() {
        let key = DataKey::generate();
        let sealed = key.seal(b"entry 1", b"secret");
        assert!(!sealed.windows(6).any(|part| part == b"secret"));
        assert_eq!(key.open(b"entry 1", &sealed).unwrap(), b"secret");
        assert_eq!(key.open(b"entry 2", &sealed), Err(SealError));
        assert_eq!(DataKey::generate().open(b"entry 1", &sealed), Err(SealError));
        let mut damaged = sealed.clone();
        *damaged.last_mut().unwrap() ^= 1;
        assert_eq!(key.open(b"entry 1", &damaged), Err(SealError));
        assert_eq!(key.open(b"entry 1", &sealed[..10]), Err(SealError));
    }
}
