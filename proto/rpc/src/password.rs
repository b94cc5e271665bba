//! Password hashing with PBKDF2 (RFC 8018, 5.2). Hashes are stored as
//! `$pbkdf2-sha256$i=600000$SALT$HASH`.

use std::num::NonZeroU32;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD_NO_PAD as BASE64;
use ring::pbkdf2::{self, PBKDF2_HMAC_SHA256};

const PREFIX: &str = "$pbkdf2-sha256$i=";
/// Iteration count recommended by the OWASP "Password Storage Cheat Sheet". Takes about 100 ms.
const ROUNDS: NonZeroU32 = NonZeroU32::new(600_000).expect("the constant is nonzero");
/// Maximum accepted iteration count, so that a crafted hash cannot cause a denial of service.
const MAX_ROUNDS: u32 = 10_000_000;

/// Hashes a password for storage. `salt` must be random and unique to this password.
#[must_use]
pub fn hash(password: &str, salt: [u8; 16]) -> String {
    let mut hash = [0; 32];
    pbkdf2::derive(PBKDF2_HMAC_SHA256, ROUNDS, &salt, password.as_bytes(), &mut hash);
    format!("{PREFIX}{ROUNDS}${}${}", BASE64.encode(salt), BASE64.encode(hash))
}

/// Verifies a password against a stored hash. Takes as long as hashing, whether or not the password
/// matches.
#[must_use]
pub fn verify(password: &str, stored: &str) -> bool {
    let Some((rounds, salt, hash)) = parse(stored) else { return false };
    pbkdf2::verify(PBKDF2_HMAC_SHA256, rounds, &salt, password.as_bytes(), &hash).is_ok()
}

/// Parses a stored hash into its iteration count, salt and hash bytes.
fn parse(stored: &str) -> Option<(NonZeroU32, Vec<u8>, Vec<u8>)> {
    let mut parts = stored.strip_prefix(PREFIX)?.split('$');
    let rounds =
        parts.next()?.parse().ok().filter(|rounds: &NonZeroU32| rounds.get() <= MAX_ROUNDS);
    let (salt, hash) = (BASE64.decode(parts.next()?).ok()?, BASE64.decode(parts.next()?).ok()?);
    (parts.next().is_none() && hash.len() == 32).then_some((rounds?, salt, hash))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn verifies_only_matching_password() {
        let stored = hash("s3cret", [7; 16]);
        assert!(verify("s3cret", &stored) && !verify("s3cre", &stored) && !verify("", &stored));
        assert_ne!(stored, hash("s3cret", [8; 16]));
    }

    #[test]
    fn malformed_hash_never_verifies() {
        let stored = hash("", [7; 16]);
        for wrong in
            ["", "$pbkdf2-sha256$i=1$$", &stored[..stored.len() - 2], &format!("{stored}$")]
        {
            assert!(!verify("", wrong), "{wrong}");
        }
        let slow = stored.replace("600000", "4000000000");
        assert!(!verify("", &slow));
    }
}
