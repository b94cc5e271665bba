//! Signs the parts of a log, and selects those that a restore may replay
//! (docs/internals/continuous-backups.md#signatures).

use ring::rand::{SystemRandom, generate};
use ring::signature::{
    ED25519, ED25519_PUBLIC_KEY_LEN, Ed25519KeyPair, KeyPair as _, UnparsedPublicKey,
};

use super::Part;
use crate::api::time::system_time;
use crate::v1::WalSigner;

/// The key of one run of a continuous backup. It exists only in the memory of the volume's node.
#[derive(Debug)]
pub struct SigningKey(Ed25519KeyPair);

impl SigningKey {
    /// Creates a random key. Returns `None` if the system has no random numbers.
    #[must_use]
    pub fn generate() -> Option<Self> {
        Some(Self::from_seed(generate(&SystemRandom::new()).ok()?.expose()))
    }

    /// Creates the key that `seed` determines.
    #[must_use]
    pub fn from_seed(seed: [u8; 32]) -> Self {
        Self(Ed25519KeyPair::from_seed_unchecked(&seed).expect("any 32 bytes are a seed"))
    }

    /// Returns the public key in hex.
    #[must_use]
    pub fn public_key(&self) -> String {
        hex::encode(self.0.public_key())
    }

    /// Returns `part` with its signer and signature.
    #[must_use]
    pub fn sign(&self, part: Part) -> Part {
        let signature = hex::encode(self.0.sign(signed_text(&part).as_bytes()));
        Part { signer: self.public_key(), signature, ..part }
    }
}

/// Returns whether `text` has the form of a public key.
#[must_use]
pub fn is_public_key(text: &str) -> bool {
    hex::decode(text).is_ok_and(|key| key.len() == ED25519_PUBLIC_KEY_LEN)
}

/// Joins the fields that a signature covers. A comma separates restic's tags, so no field has one.
fn signed_text(part: &Part) -> String {
    let Part { chain, start, end, service, revisions, digest, .. } = part;
    format!("{chain},{start},{end},{},{service},{revisions},{digest}", part.until_millis())
}

fn has_valid_signature(part: &Part) -> bool {
    let (Ok(key), Ok(signature)) = (hex::decode(&part.signer), hex::decode(&part.signature)) else {
        return false;
    };
    UnparsedPublicKey::new(&ED25519, key).verify(signed_text(part).as_bytes(), &signature).is_ok()
}

/// Returns the `parts` that one of the `signers` of their chain has signed, cut at that signer's
/// limit. A chain without signers is another cluster's, and is trusted like the base that names it.
#[must_use]
pub fn trusted_parts(parts: &[Part], signers: &[WalSigner]) -> Vec<Part> {
    parts.iter().filter_map(|part| trusted_part(part, signers)).collect()
}

fn trusted_part(part: &Part, signers: &[WalSigner]) -> Option<Part> {
    let of_chain = || signers.iter().filter(|signer| signer.chain == part.chain);
    if of_chain().next().is_none() {
        return Some(part.clone());
    }

    let own = of_chain().find(|signer| signer.key == part.signer && has_valid_signature(part));
    let signer = own.or_else(|| of_chain().find(|signer| signer.key.is_empty()))?;
    let Some(limit) = signer.limit else { return Some(part.clone()) };

    let end = part.end.min(limit.end);
    let until = part.until.min(system_time(&limit.until.unwrap_or_default()));
    (part.start < end).then(|| Part { end, until, ..part.clone() })
}

#[cfg(test)]
mod tests {
    use std::time::{Duration, UNIX_EPOCH};

    use super::super::tests::part;
    use super::*;
    use crate::api::time::timestamp;
    use crate::v1::WalLimit;

    fn key(number: u8) -> SigningKey {
        SigningKey::from_seed([number; 32])
    }

    fn signer(key: String, end: Option<u64>) -> WalSigner {
        let until = |end| Some(timestamp(UNIX_EPOCH + Duration::from_millis(end)));
        let limit = end.map(|end| WalLimit { end, until: until(end) });
        WalSigner { chain: "a".to_owned(), key, limit }
    }

    #[test]
    fn part_is_trusted_as_far_as_its_signer() {
        let signers = [
            signer(String::new(), Some(10)),
            signer(key(1).public_key(), Some(30)),
            signer(key(2).public_key(), None),
        ];
        for (number, chain, start, end, trusted_end) in [
            (2, "a", 30, 50, Some(50)),
            (1, "a", 10, 20, Some(20)),
            (1, "a", 20, 50, Some(30)),
            (1, "a", 30, 50, None),
            (3, "a", 10, 50, None),
            (3, "a", 0, 50, Some(10)),
            (3, "b", 10, 50, Some(50)),
        ] {
            let trusted = trusted_part(&key(number).sign(part(chain, start, end)), &signers);
            let expected = trusted_end.map(|end| (end, part(chain, start, end).until));
            let found = trusted.map(|part| (part.end, part.until));
            assert_eq!(found, expected, "key {number}, {chain} from {start} to {end}");
        }
    }

    #[test]
    fn signature_covers_every_tag() {
        let edits: [fn(&mut Part); 8] = [
            |part| part.chain.push('b'),
            |part| part.start += 1,
            |part| part.end += 1,
            |part| part.until += Duration::from_millis(1),
            |part| part.service.clear(),
            |part| part.revisions.clear(),
            |part| part.digest.clear(),
            |part| part.signer = key(2).public_key(),
        ];
        let signed = key(1).sign(part("a", 10, 20));
        assert!(has_valid_signature(&signed));
        for edit in edits {
            let mut edited = signed.clone();
            edit(&mut edited);
            assert!(!has_valid_signature(&edited), "{edited:?}");
        }
    }
}
