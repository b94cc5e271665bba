//! Parsing and formatting of unicast MAC addresses.

/// The input is not a unicast MAC address.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("invalid MAC address {input:?}: expected a unicast address such as 02:42:0a:01:02:03")]
pub struct MacError {
    input: String,
}

/// Parses a MAC address such as `02:42:0a:01:02:03`. `-` is also accepted as the separator.
///
/// # Errors
///
/// Returns an error if the address is malformed, all zeros or multicast (IEEE 802, "I/G bit").
pub fn parse(text: &str) -> Result<[u8; 6], MacError> {
    let octet = |part: &str| match part.len() {
        1 | 2 => u8::from_str_radix(part, 16).ok(),
        _ => None,
    };
    let octets: Option<Vec<u8>> = text.split([':', '-']).map(octet).collect();
    match octets.and_then(|octets| <[u8; 6]>::try_from(octets).ok()) {
        Some(octets) if octets[0] & 1 == 0 && octets != [0; 6] => Ok(octets),
        _ => Err(MacError { input: text.to_owned() }),
    }
}

/// Formats a MAC address as colon-separated lowercase hex.
#[must_use]
pub fn format(octets: [u8; 6]) -> String {
    octets.map(|octet| format!("{octet:02x}")).join(":")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn accepts_only_unicast_addresses() {
        assert_eq!(parse("02-42-AC-11-00-2").map(format).as_deref(), Ok("02:42:ac:11:00:02"));
        for wrong in [
            "",
            "0:0:0:0:0:0",
            "02:42",
            "01:00:5e:00:00:01",
            "02:42:ac:11:00:02:03",
            "x2:42:ac:11:0:2",
        ] {
            assert!(parse(wrong).is_err(), "{wrong}");
        }
    }
}
