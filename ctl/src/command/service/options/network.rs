//! Parses a service's `--network` flag.

use shoal_proto::v1::NetworkAttachmentSpec;

/// Parses a network name or ID, or `name=NETWORK,alias=NAME,…`.
///
/// # Errors
///
/// Returns an error if a field is unknown or the name is missing.
pub(super) fn parse(text: &str) -> Result<NetworkAttachmentSpec, String> {
    let mut attached = NetworkAttachmentSpec::default();
    if !text.contains('=') {
        text.clone_into(&mut attached.network_id);
    } else {
        for part in text.split(',') {
            match part.split_once('=') {
                Some(("name", name)) => name.clone_into(&mut attached.network_id),
                Some(("alias", alias)) if !alias.is_empty() => {
                    attached.aliases.push(alias.to_owned());
                }
                _ => return Err(format!("{part:?} is neither name=NETWORK nor alias=NAME")),
            }
        }
    }
    match attached.network_id.as_str() {
        "" => Err("a network name is required".to_owned()),
        _ => Ok(attached),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_name_and_optional_aliases() {
        assert_eq!(parse("front").unwrap().network_id, "front");
        let long = parse("name=front,alias=web,alias=www").unwrap();
        assert_eq!((long.network_id.as_str(), long.aliases.len()), ("front", 2));
        for wrong in ["", "alias=web", "name=", "name=a,alias=", "name=a,driver-opt=x=y"] {
            assert!(parse(wrong).is_err(), "{wrong}");
        }
    }
}
