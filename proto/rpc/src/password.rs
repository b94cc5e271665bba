//! Passwords as they are kept: hashed by PBKDF2 (RFC 8018, 5.2), in a text that says how:
//! `$pbkdf2-sha256$i=600000$SALT$HASH`.

use std::num::NonZeroU32;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD_NO_PAD as BASE64;
use ring::pbkdf2::{self, PBKDF2_HMAC_SHA256};

const KIND: &str = "$pbkdf2-sha256$i=";
/// As OWASP's "Password Storage Cheat Sheet" has it for this hash: a tenth of a second.
const ROUNDS: NonZeroU32 = NonZeroU32::new(600_000).expect("it is more");
/// Whoever checks a password is not to be kept busy by the text.
const MOST_ROUNDS: u32 = 10_000_000;

/// A password as it is kept. The salt is random, and of this one alone.
#[must_use]
pub fn hash(password: &str, salt: [u8; 16]) -> String {
    let mut hash = [0; 32];
    pbkdf2::derive(PBKDF2_HMAC_SHA256, ROUNDS, &salt, password.as_bytes(), &mut hash);
    format!("{KIND}{ROUNDS}${}${}", BASE64.encode(salt), BASE64.encode(hash))
}

/// Whether a password is the one that is kept so. Takes as long as making the text did, also when it is not.
#[must_use]
pub fn is(password: &str, kept: &str) -> bool {
    let Some((rounds, salt, hash)) = read(kept) else { return false };
    pbkdf2::verify(PBKDF2_HMAC_SHA256, rounds, &salt, password.as_bytes(), &hash).is_ok()
}

/// Rounds, salt and hash.
fn read(kept: &str) -> Option<(NonZeroU32, Vec<u8>, Vec<u8>)> {
    let mut parts = kept.strip_prefix(KIND)?.split('$');
    let rounds =
        parts.next()?.parse().ok().filter(|rounds: &NonZeroU32| rounds.get() <= MOST_ROUNDS);
    let (salt, hash) = (BASE64.decode(parts.next()?).ok()?, BASE64.decode(parts.next()?).ok()?);
    (parts.next().is_none() && hash.len() == 32).then_some((rounds?, salt, hash))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_password_is_known_again_and_no_other() {
        let kept = hash("s3cret", [7; 16]);
        assert!(is("s3cret", &kept) && !is("s3cre", &kept) && !is("", &kept));
        assert_ne!(kept, hash("s3cret", [8; 16]));
    }

    #[test]
    fn a_text_that_is_none_is_no_password() {
        let kept = hash("", [7; 16]);
        for wrong in ["", "$pbkdf2-sha256$i=1$$", &kept[..kept.len() - 2], &format!("{kept}$")] {
            assert!(!is("", wrong), "{wrong}");
        }
        let slow = kept.replace("600000", "4000000000");
        assert!(!is("", &slow));
    }
}
