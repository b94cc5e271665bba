//! IDs of cluster objects: 25 base-36 characters, as in Swarm. Generated IDs have 99 random bits
//! and use only hexadecimal digits, so that a container's ID is a prefix of its [`docker_id`].

use std::fmt;
use std::str::FromStr;

/// Length of an encoded ID. 25 base-36 digits hold 128 bits.
pub const ID_LENGTH: usize = 25;

const DIGITS: &[u8; 36] = b"0123456789abcdefghijklmnopqrstuvwxyz";
/// The number of digits that fit in 64 bits, whose division is much faster than that of 128 bits.
const WORD_DIGITS: usize = 12;
const WORD_BASE: u128 = 36_u128.pow(WORD_DIGITS as u32);

/// Error returned when a string is not a valid ID.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("invalid ID {text:?}: expected {ID_LENGTH} characters from 0-9 and a-z")]
pub struct IdError {
    /// The invalid input.
    pub text: String,
}

fn format(mut value: u128, f: &mut fmt::Formatter<'_>) -> fmt::Result {
    let mut text = [b'0'; ID_LENGTH];
    for word in text.rchunks_mut(WORD_DIGITS) {
        let mut rest = (value % WORD_BASE) as u64;
        value /= WORD_BASE;
        for digit in word.iter_mut().rev() {
            *digit = DIGITS[(rest % 36) as usize];
            rest /= 36;
        }
    }
    f.pad(std::str::from_utf8(&text).map_err(|_| fmt::Error)?)
}

fn parse(text: &str) -> Result<u128, IdError> {
    let error = || IdError { text: text.to_owned() };
    if text.len() != ID_LENGTH {
        return Err(error());
    }
    text.bytes().try_fold(0u128, |value, byte| {
        let digit = match byte {
            b'0'..=b'9' => byte - b'0',
            b'a'..=b'z' => byte - b'a' + 10,
            _ => return Err(error()),
        };
        value.checked_mul(36).and_then(|v| v.checked_add(u128::from(digit))).ok_or_else(error)
    })
}

/// Folds random bits into the value of an ID whose digits are all hexadecimal, the first below 8.
const fn with_hex_digits(bits: u128) -> u128 {
    const SURPLUS_BITS: usize = 128 - 4 * ID_LENGTH;
    // Clear the top bit, so that the first digit is below 8. Keep 4 bits for each digit, and mix
    // the surplus low bits back in.
    let high_bits = (bits & (u128::MAX >> 1)) >> SURPLUS_BITS;
    let low_bits = bits % (1 << SURPLUS_BITS);
    let folded = high_bits ^ low_bits;

    // Each group of 4 bits becomes one base-36 digit.
    let mut value = 0;
    let mut position = ID_LENGTH;
    while position > 0 {
        position -= 1;
        value = value * 36 + ((folded >> (4 * position)) & 0xf);
    }
    value
}

/// Returns the 64-digit form of a container ID that Docker's clients expect: the ID, repeated.
#[must_use]
pub fn docker_id(id: &str) -> String {
    id.chars().cycle().take(64).collect()
}

/// Returns the container ID for a [`docker_id`] or a long prefix of it. Other text is unchanged.
#[must_use]
pub fn native_id(text: &str) -> &str {
    let is_hex = text.bytes().all(|byte| byte.is_ascii_hexdigit());
    text.get(..ID_LENGTH).filter(|id| is_hex && docker_id(id).starts_with(text)).unwrap_or(text)
}

macro_rules! ids {
    ($($(#[$doc:meta])* $name:ident)*) => {$(
        $(#[$doc])*
        #[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
        pub struct $name(u128);

        impl $name {
            /// Creates an ID from random bits. The ID always starts with a digit, so a name such as
            /// `db` never matches it as a prefix. Otherwise a crash-looping task would eventually
            /// get such an ID and receive commands meant for a missing container.
            #[must_use]
            pub const fn from_random(bits: u128) -> Self {
                Self(with_hex_digits(bits))
            }

            /// Creates an ID from its raw bits.
            #[must_use]
            pub const fn from_bits(bits: u128) -> Self {
                Self(bits)
            }

            /// Returns the raw bits of the ID.
            #[must_use]
            pub const fn bits(self) -> u128 {
                self.0
            }
        }

        impl fmt::Display for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                format(self.0, f)
            }
        }

        impl fmt::Debug for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                format(self.0, f)
            }
        }

        impl FromStr for $name {
            type Err = IdError;

            fn from_str(text: &str) -> Result<Self, IdError> {
                parse(text).map(Self)
            }
        }
    )*};
}

ids! {
    /// ID of a node. Also appears in the node's certificate.
    NodeId
    /// ID of a service.
    ServiceId
    /// ID of a task: one attempt to run one container.
    TaskId
    /// ID of a network.
    NetworkId
    /// ID of the certificate of a routed host.
    CertificateId
    /// ID of a stack.
    StackId
    /// ID of an API token.
    TokenId
    /// ID of one occurrence of an alert.
    AlertId
    /// ID of a backup of the cluster or a stack.
    BackupId
    /// ID of the Git source of a stack.
    GitSourceId
    /// ID of a destination for alerts.
    NotifierId
    /// ID of one version of a payload, such as a secret or config.
    PayloadId
    /// ID of a standalone container.
    ContainerId
    /// ID of the record of a named volume or a writable host path.
    VolumeId
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ids_round_trip_through_strings() {
        for bits in [0, 1, 35, 36, u128::from(u64::MAX), u128::MAX] {
            let id = TaskId::from_bits(bits);
            let text = id.to_string();
            assert_eq!(text.len(), ID_LENGTH);
            assert_eq!(text.parse(), Ok(id));
        }
    }

    #[test]
    fn random_ids_start_with_digit() {
        assert!(TaskId::from_random(u128::MAX).to_string().starts_with('7'));
    }

    #[test]
    fn docker_id_extends_the_container_id() {
        let id = TaskId::from_random(u128::MAX / 7).to_string();
        let long = docker_id(&id);
        assert!(long.len() == 64 && long.bytes().all(|byte| byte.is_ascii_hexdigit()), "{long}");
        assert_eq!([native_id(&long), native_id(&long[..30]), native_id(&id)], [id.as_str(); 3]);
        for other in [&id[..12], "web", format!("{id}f").as_str()] {
            assert_eq!(native_id(other), other);
        }
    }

    #[test]
    fn rejects_invalid_ids() {
        for text in [
            "",
            "abc",
            "ABCDEFGHIJKLMNOPQRSTUVWXY",
            "zzzzzzzzzzzzzzzzzzzzzzzzz",
            "é0000000000000000000000000",
        ] {
            assert!(text.parse::<NodeId>().is_err(), "{text}");
        }
    }
}
