//! Hardware addresses of single interfaces, as people write them.

/// Reads `02:42:0a:01:02:03`, also with `-`.
///
/// # Errors
/// A text of another form, or an address of a group (IEEE 802, "I/G bit").
pub fn parse(text: &str) -> Result<[u8; 6], String> {
    let octet = |part: &str| match part.len() {
        1 | 2 => u8::from_str_radix(part, 16).ok(),
        _ => None,
    };
    let octets: Option<Vec<u8>> = text.split([':', '-']).map(octet).collect();
    match octets.and_then(|octets| <[u8; 6]>::try_from(octets).ok()) {
        Some(octets) if octets[0] & 1 == 0 && octets != [0; 6] => Ok(octets),
        _ => Err(format!(
            "{text:?} is no hardware address of one interface, as 02:42:0a:01:02:03 is"
        )),
    }
}

/// The usual form.
#[must_use]
pub fn text(octets: [u8; 6]) -> String {
    octets.map(|octet| format!("{octet:02x}")).join(":")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn addresses_are_of_one_interface() {
        assert_eq!(parse("02-42-AC-11-00-2").map(text).as_deref(), Ok("02:42:ac:11:00:02"));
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
